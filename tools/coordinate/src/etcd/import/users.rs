//! The users and roles of a snapshot go in, and the policy for the space comes out (A10).

use anyhow::Result;
use cluster_tools::output;
use coordination_client::Space;
use coordination_client::limits::MAX_POLICY_BYTES;
use coordination_client::raw::Guard;
use coordination_etcd::{UsersError, imported_policy};
use etcd_snapshot::Summary;

use super::Input;
use crate::etcd::reset_root::explain;
use crate::print::counted;

/// The space to import into, and its new policy. Without one, it keeps its own.
pub(super) async fn prepare(
    input: &Input,
    space: Space,
    ignore_users: bool,
) -> Result<(Space, Option<Vec<u8>>)> {
    let Summary { users, roles, .. } = *input.snapshot.summary();
    if users + roles == 0 {
        return Ok((space, None));
    }
    let fact = format!("has {} and {}", counted(users, "user"), counted(roles, "role"));
    if ignore_users {
        output::eprint(&format!("{} {fact}, which are left out", input.path.display()));
        return Ok((space, None));
    }
    let Some((present, stamp)) = space.policy().await? else {
        return Err(input.refuse(format!(
            "{fact}, which need an encrypted space; first run `difato space encrypt {} --client \
             0`, or give --ignore-users to let whoever can connect use all keys",
            space.name()
        )));
    };
    let auth = input.snapshot.auth(MAX_POLICY_BYTES).map_err(|why| input.refuse(why))?;
    let policy = imported_policy(auth, &present).map_err(|error| match error {
        UsersError::Invalid(why) => {
            input.refuse(format!("has users that cannot be imported: {why}"))
        }
        other => explain(other),
    })?;
    Ok((space.guarded(Guard::new(stamp, None)), Some(policy)))
}
