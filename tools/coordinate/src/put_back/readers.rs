//! Refuses a plan that would show an entry to somebody who could not read it in the backup.
//!
//! An entry keeps its own readers. But the space's right `read` and etcd's users guard it too, and
//! those are not put back: a space that was created again may admit others, and has no users.
//!
//! An earlier revision needs no such check, because the history is open to the present readers.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use cluster_folder::shell::quote_path;
use cluster_folder::state::saved_space::SpaceContents;
use cluster_tools::error::bad_input;
use cluster_tools::units::{list_clients, name_clients};
use coordination_client::Space;
use coordination_client::admin::Who;
use coordination_etcd::moving::users_in;
use etcd_snapshot::{Auth, Permission, User};
use shared_registers::cluster::Paths;

use super::plan::Write;
use crate::keys;

const OR_ALLOW: &str = "or give --allow-new-readers";
/// This role of etcd may read everything, without any permission.
const ROOT_ROLE: &str = "root";
/// The kind of a permission that does not allow reading.
const ONLY_WRITE: i32 = 1;

/// Compares the backup's space with the rights that the space has at this moment.
pub(super) async fn check(
    space: &Space,
    then: &SpaceContents,
    writes: &[Write],
    dir: &Path,
) -> Result<()> {
    check_clients(space, &then.readers, writes, dir).await?;
    let parse = |policy: &[u8]| users_in(policy).map_err(|why| bad_input(why.to_string()));
    let earlier = parse(&then.policy)?;
    if !earlier.is_enabled {
        return Ok(());
    }
    let policy = space.policy().await?.map(|(policy, _)| policy).unwrap_or_default();
    check_users(&earlier, &parse(&policy)?, writes)
}

async fn check_clients(space: &Space, then: &Who, writes: &[Write], dir: &Path) -> Result<()> {
    let Who::Only(then) = then else { return Ok(()) };
    let now = space.info().await?.options.read;
    let revoked = client::directory::load(&Paths::new(dir))?.revoked;
    let is_new =
        |client: &u32| now.includes(*client) && !then.contains(client) && !revoked.contains(client);
    let mut new: BTreeSet<u32> = BTreeSet::new();
    for write in writes {
        match (&write.content.readers, &now) {
            (Some(readers), _) => {
                let owner = space.coordination().client_id();
                new.extend(readers.iter().copied().chain([owner]).filter(is_new));
            }
            (None, Who::Only(clients)) => new.extend(clients.iter().copied().filter(is_new)),
            (None, Who::All) => return Err(refusal("all clients", space, then.clone(), dir)),
        }
    }
    if new.is_empty() {
        return Ok(());
    }
    let staying = then.iter().copied().filter(|client| now.includes(*client)).collect();
    Err(refusal(&name_clients(&new), space, staying, dir))
}

/// `staying` are the clients that had the right `read`, and still have it.
fn refusal(new_readers: &str, space: &Space, staying: BTreeSet<u32>, dir: &Path) -> anyhow::Error {
    let name = space.name();
    let remedy = if staying.is_empty() {
        "grant that right only to clients that had it".to_owned()
    } else {
        let (dir, clients) = (quote_path(dir), list_clients(&staying));
        format!("run `difato space change {name} --dir {dir} --client 0 --read {clients}`")
    };
    bad_input(format!(
        "nothing was changed, because {new_readers} could then read these entries, but space \
         {name} had fewer readers in the backup; {remedy}, {OR_ALLOW}"
    ))
}

/// `then` has authentication on.
fn check_users(then: &Auth, now: &Auth, writes: &[Write]) -> Result<()> {
    for write in writes {
        // The etcd API shows no other keys.
        let Some(key) = write.key.only_bytes() else { continue };
        if !now.is_enabled {
            return Err(bad_input(format!(
                "nothing was changed, because the backup has users of etcd, and the space asks for \
                 no login, so anybody could read these keys; switch authentication on, or bring \
                 the users back with `difato etcd export` and `difato etcd import`, {OR_ALLOW}"
            )));
        }
        let could_read = |name: &str| {
            then.users.iter().any(|user| user.name == name && may_read(then, user, &key))
        };
        let is_new = |user: &&User| may_read(now, user, &key) && !could_read(&user.name);
        if let Some(user) = now.users.iter().find(is_new) {
            return Err(bad_input(format!(
                "nothing was changed, because etcd's user {:?} could then read {}, unlike in the \
                 backup; revoke that permission, {OR_ALLOW}",
                user.name,
                keys::to_text(&write.key)
            )));
        }
    }
    Ok(())
}

fn may_read(auth: &Auth, user: &User, key: &[u8]) -> bool {
    let roles = auth.roles.iter().filter(|role| user.roles.contains(&role.name));
    let mut permissions = roles.flat_map(|role| &role.permissions);
    user.roles.iter().any(|role| role == ROOT_ROLE)
        || permissions.any(|permission| permission.kind != ONLY_WRITE && covers(permission, key))
}

/// As in etcd's requests, no end stands for one key, and the end `\0` for all later keys.
fn covers(permission: &Permission, key: &[u8]) -> bool {
    match &permission.range_end[..] {
        [] => permission.key == key,
        [0] => permission.key[..] <= *key,
        end => permission.key[..] <= *key && key < end,
    }
}

#[cfg(test)]
mod tests {
    use etcd_snapshot::Role;

    use super::*;

    #[test]
    fn a_user_reads_what_a_role_of_its_own_covers() {
        let reads = |roles: &[&str], (kind, first, end): (i32, &'static str, &'static str)| {
            let permissions = vec![Permission { kind, key: first.into(), range_end: end.into() }];
            let auth =
                Auth { roles: vec![Role { name: "r".into(), permissions }], ..Auth::default() };
            let roles = roles.iter().map(ToString::to_string).collect();
            may_read(&auth, &User { name: "ann".into(), hash: None, roles }, b"b")
        };
        for permission in [(0, "b", ""), (2, "a", "c"), (0, "b", "\0")] {
            assert!(reads(&["r"], permission) && !reads(&["other"], permission), "{permission:?}");
        }
        for permission in [(1, "b", ""), (0, "a", ""), (0, "a", "b"), (0, "c", "\0")] {
            assert!(!reads(&["r"], permission) && reads(&["root"], permission), "{permission:?}");
        }
    }
}
