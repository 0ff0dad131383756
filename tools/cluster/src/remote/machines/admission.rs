//! Lets the front end of a listed machine use its space, which may be closed to others.

use std::path::Path;

use anyhow::{Result, bail};
use cluster_folder::machines::{FrontEnd, Machine};
use cluster_folder::shell::quote_path;
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::{Coordination, Error, Refusal, Space};

use crate::error::bad_input;
use crate::{output, session};

/// Fails if no front end may be admitted.
pub(crate) fn check(dir: &Path, machine: &Machine) -> Result<()> {
    with_space(dir, machine, async |space| options(space, dir).await.map(drop))
}

/// Fails unless the cluster has the machine's space.
pub(crate) fn check_exists(dir: &Path, machine: &Machine) -> Result<()> {
    with_space(dir, machine, async |space| match options(space, dir).await? {
        Some(_) => Ok(()),
        None => Err(bad_input(format!(
            "there is no space {:?}; first make it with `difato space create`",
            space.name()
        ))),
    })
}

/// Gives the client its rights, unless the operator has chosen some for it.
pub(crate) fn admit(dir: &Path, machine: &Machine) -> Result<()> {
    let id = machine.client;
    with_space(dir, machine, async |space| {
        let Some(mut options) = options(space, dir).await? else { return Ok(()) };
        let names_it = |right: &Who| matches!(right, Who::Only(ids) if ids.contains(&id));
        if [&options.read, &options.add, &options.take].into_iter().any(names_it) {
            return Ok(());
        }
        let mut has_changed = false;
        for right in [&mut options.read, &mut options.add, &mut options.take] {
            if let Who::Only(ids) = right {
                has_changed |= ids.insert(id);
            }
        }
        if has_changed {
            space.set_options(options).await?;
            output::eprint(&format!("the space {} now admits client {id}", space.name()));
        }
        Ok(())
    })
}

/// Does nothing unless the machine is meant to serve.
fn with_space(
    dir: &Path,
    machine: &Machine,
    work: impl AsyncFnOnce(&Space) -> Result<()>,
) -> Result<()> {
    let serves = machine.front_end == Some(FrontEnd::Serving);
    let Some(name) = machine.front_end_spaces.first().filter(|_| serves) else { return Ok(()) };
    session::runtime()?.block_on(async {
        let service = Coordination::connect(dir, Some(0))?;
        let result = work(&service.space_unchecked(name)).await;
        service.close().await;
        result
    })
}

/// `None` if there is no such space. The unit's settings may name another.
async fn options(space: &Space, dir: &Path) -> Result<Option<SpaceOptions>> {
    let name = space.name();
    let options = match space.info().await {
        Err(Error::Refused(Refusal::NoSpace(_))) => return Ok(None),
        Err(Error::SpaceKey { .. }) => bail!(
            "this folder's key does not open the space {name}; first run the command that `difato \
             status` prints for that space, or see \"After a restore\" in docs/tasks/encryption.md"
        ),
        info => info?.options,
    };
    // etcd and a front end must never both take writes.
    if [Who::NOBODY, Who::only([0])].contains(&options.add) && options.take == Who::NOBODY {
        return Err(bad_input(format!(
            "nobody may write to the space {name}, as during a take-over or after a hand-back; if \
             no etcd serves its data, first open it with `difato space change {name} --dir {} \
             --client 0 --users 0`",
            quote_path(dir)
        )));
    }
    Ok(Some(options))
}
