//! Lets a front end use its space, which may be closed to others.

use std::path::Path;

use anyhow::{Result, bail};
use cluster_folder::machines::{FrontEnd, Machine};
use cluster_folder::shell::quote_path;
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::{Coordination, Error, Refusal, Space};

use crate::error::bad_input;
use crate::{output, session};

/// The space of a machine's front end, if that is meant to serve.
fn served_space(machine: &Machine) -> Option<&str> {
    let serves = machine.front_end == Some(FrontEnd::Serving);
    machine.front_end_spaces.first().filter(|_| serves).map(String::as_str)
}

/// Fails if no front end may be admitted.
pub(crate) fn check(dir: &Path, machine: &Machine) -> Result<()> {
    let Some(name) = served_space(machine) else { return Ok(()) };
    with_space(dir, name, async |space| options(space, dir).await.map(drop))
}

/// Fails unless the cluster has this space, and a front end may be admitted to it.
pub(crate) fn check_exists(dir: &Path, name: &str) -> Result<()> {
    with_space(dir, name, async |space| match options(space, dir).await? {
        Some(_) => Ok(()),
        None => Err(bad_input(format!(
            "there is no space {name:?}; first make it with `difato space create`"
        ))),
    })
}

/// [`admit_front_end`] for a listed machine. It does nothing unless the machine is meant to serve.
pub(crate) fn admit(dir: &Path, machine: &Machine) -> Result<()> {
    served_space(machine).map_or(Ok(()), |name| admit_front_end(dir, machine.client, name))
}

/// Lets the client read, add and take in the space, unless the operator has chosen rights for it.
pub fn admit_front_end(dir: &Path, client: u32, name: &str) -> Result<()> {
    with_space(dir, name, async |space| {
        let Some(options) = options(space, dir).await? else { return Ok(()) };
        let rights = [&options.read, &options.add, &options.take];
        let names_client = |right: &Who| matches!(right, Who::Only(ids) if ids.contains(&client));
        if rights.into_iter().any(names_client) || rights == [&Who::All; 3] {
            return Ok(());
        }
        space.admit(client).await?;
        output::eprint(&format!("the space {name} now admits client {client}"));
        Ok(())
    })
}

fn with_space(dir: &Path, name: &str, work: impl AsyncFnOnce(&Space) -> Result<()>) -> Result<()> {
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
