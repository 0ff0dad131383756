//! Lets the front end of a listed machine use the space `etcd`, which may be closed to others.

use std::path::Path;

use anyhow::{Result, bail};
use cluster_folder::machines::{FrontEnd, Machine};
use cluster_folder::shell::quote_path;
use coordination_client::{Coordination, ETCD_SPACE, Error, Refusal, Space, SpaceOptions, Who};

use crate::error::bad_input;
use crate::{output, session};

/// Whether the machine is meant to serve that space.
pub(crate) fn is_needed(machine: &Machine) -> bool {
    machine.front_end == Some(FrontEnd::Serving)
        && machine.front_end_spaces.iter().any(|space| space == ETCD_SPACE)
}

/// Fails if no front end may be admitted.
pub(crate) fn check(dir: &Path) -> Result<()> {
    with_space(dir, async |space| options(space, dir).await.map(drop))
}

/// Gives the client the rights that it lacks.
pub(crate) fn admit(dir: &Path, id: u32) -> Result<()> {
    with_space(dir, async |space| {
        let Some(mut options) = options(space, dir).await? else { return Ok(()) };
        let mut has_changed = false;
        for right in [&mut options.read, &mut options.add, &mut options.take] {
            if let Who::Only(ids) = right {
                has_changed |= ids.insert(id);
            }
        }
        if has_changed {
            space.set_options(options).await?;
            output::eprint(&format!("the space {ETCD_SPACE} now admits client {id}"));
        }
        Ok(())
    })
}

fn with_space(dir: &Path, work: impl AsyncFnOnce(&Space) -> Result<()>) -> Result<()> {
    session::runtime()?.block_on(async {
        let service = Coordination::connect(dir, Some(0))?;
        let result = work(&service.space_unchecked(ETCD_SPACE)).await;
        service.close().await;
        result
    })
}

/// `None` if there is no such space. The unit's settings may name another.
async fn options(space: &Space, dir: &Path) -> Result<Option<SpaceOptions>> {
    let options = match space.info().await {
        Err(Error::Refused(Refusal::NoSpace(_))) => return Ok(None),
        Err(Error::SpaceKey { .. }) => bail!(
            "this folder's key does not open the space {ETCD_SPACE}; see \"After a restore\" in \
             docs/encryption.md"
        ),
        info => info?.options,
    };
    // etcd and a front end must never both take writes.
    if options.add == Who::NOBODY && options.take == Who::NOBODY {
        return Err(bad_input(format!(
            "nobody may write to the space {ETCD_SPACE}, as during a take-over or after the way \
             back; if no etcd serves its data, first open it with `difato space change \
             {ETCD_SPACE} --dir {} --client 0 --users 0`",
            quote_path(dir)
        )));
    }
    Ok(Some(options))
}
