//! The steps of a take-over and of the way back that root runs on the machine of one member of
//! etcd. Each can be repeated, and its changes are on the disk when it returns.
//!
//! | module | purpose |
//! |---|---|
//! | `process` | finds the running etcd |
//! | `effective` | the settings that it runs with |
//! | `unit` | stops and fences its systemd unit, and undoes that |
//! | `variables` | turns its settings into those of a front end, and checks them |
//! | `front_end` | sets up, starts and stops the unit `difato-etcd` |
//! | `certificates` | keeps copies of the files for TLS that the front end can read |
//! | `tool`, `folders` | restore a snapshot beside the old data |
//! | `initial_check` | keeps starting members from waiting for each other |
//! | `placement` | checks that the unit starts etcd on that data |
//! | `system` | runs programs, and changes files durably |

mod certificates;
mod effective;
mod folders;
mod front_end;
mod initial_check;
mod placement;
pub(super) mod process;
pub(super) mod system;
#[cfg(test)]
mod tests;
mod tool;
mod unit;
mod variables;

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

pub(crate) use self::certificates::copy_certificates;
use self::effective::Effective;
use self::folders::Folders;
pub(crate) use self::initial_check::starts_in_turn;
use self::process::Process;
use self::tool::Tool;
use super::kubeadm;
use super::types::{Found, FrontEnd, NewEtcd, Starter};

/// What later steps must know of a member that no longer runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Installed {
    /// etcd's program. For a static pod, this is a path in its container.
    program: PathBuf,
    /// The user and the group that own the data.
    owner: (u32, u32),
    /// Whether the take-over disables the unit, and the way back enables it.
    was_enabled: bool,
    /// The services that start after etcd, and so after the front end.
    later_units: Vec<String>,
    /// What the unit's settings say about etcd's folders and addresses.
    placement: Vec<String>,
}

/// Describes the running member, or refuses it. Changes nothing.
pub(crate) fn inspect() -> Result<Found> {
    let process = Process::find()?;
    let mut warnings = Vec::new();
    let settings = Effective::of(&process, &mut warnings)?;
    let data_dir = settings.data_dir();
    let database = process.open_database(&data_dir)?;
    let mut installed = Installed {
        program: process.program()?,
        owner: (database.uid(), database.gid()),
        ..Installed::default()
    };
    let starter = match kubeadm::recognise(process.id, &data_dir)? {
        Some(pod) => {
            installed.later_units.push("kubelet.service".into());
            Starter::StaticPod(pod)
        }
        None => Starter::Unit(unit::recognise(&process, &mut installed, &mut warnings)?),
    };
    if let Starter::Unit(name) = &starter {
        installed.placement = placement::of(name, &settings)?;
    }
    Tool::for_running(&process, &starter, installed.owner)?;
    folders::check_layout(&settings)?;
    warnings.extend(variables::check(&settings)?);
    front_end::check_unused()?;
    Ok(Found {
        starter,
        name: settings.name().into(),
        data_dir,
        client_urls: settings.urls("advertise-client-urls"),
        access: settings.access()?,
        settings: settings.into_pairs(),
        warnings,
        installed,
    })
}

/// Does all that can be done while etcd serves. The front end stays stopped and disabled.
pub(crate) fn prepare(found: &Found, front_end: &FrontEnd) -> Result<()> {
    if let Starter::StaticPod(_) = found.starter {
        Tool::for_running(&Process::find()?, &found.starter, found.installed.owner)?.keep()?;
    }
    front_end::set_up(found, front_end)
}

/// Returns when the member has ended, and nothing can start it again.
pub(crate) fn stop_etcd(found: &Found) -> Result<()> {
    match &found.starter {
        Starter::Unit(name) => unit::stop(name, &found.installed),
        Starter::StaticPod(pod) => pod.stop(),
    }
}

/// Undoes [`stop_etcd`] and [`prepare`]. The member starts on its old data.
pub(crate) fn resume_etcd(found: &Found) -> Result<()> {
    match &found.starter {
        Starter::Unit(name) => unit::start(name, &found.installed)?,
        Starter::StaticPod(pod) => pod.resume()?,
    }
    front_end::remove()?;
    initial_check::await_end(found);
    Ok(())
}

/// Returns when the front end serves, and is enabled.
pub(crate) fn start_front_end(_: &Found) -> Result<()> {
    front_end::start()
}

/// Returns when the front end has ended, and is disabled.
pub(crate) fn stop_front_end(_: &Found) -> Result<()> {
    front_end::stop()
}

/// Checks that a snapshot of this size can be restored and served. Changes nothing.
pub(crate) fn check_way_back(found: &Found, bytes: u64) -> Result<()> {
    match &found.starter {
        Starter::Unit(name) => {
            unit::check_can_start(name)?;
            placement::check_unchanged(name, found)?;
        }
        Starter::StaticPod(_) => ensure!(
            !found.data_dir.join("member").is_dir(),
            "somebody has put etcd's data back into {}; see docs/tasks/moving-from-etcd.md#go-back",
            found.data_dir.display()
        ),
    }
    Tool::for_stopped(found)?;
    Effective::recorded(found).check_files_exist()?;
    certificates::check_not_expired(&Effective::recorded(found))?;
    folders::check_room(&found.data_dir, bytes)
}

/// Restores the snapshot into a fresh folder. The member stays fenced.
pub(crate) fn restore(found: &Found, new: &NewEtcd, snapshot: &mut dyn Read) -> Result<()> {
    Folders::new(found, new)?.restore(&Tool::for_stopped(found)?, snapshot)
}

/// Undoes [`restore`].
pub(crate) fn discard_restored(found: &Found, new: &NewEtcd) -> Result<()> {
    Folders::new(found, new)?.discard()?;
    match &found.starter {
        Starter::Unit(_) => Ok(()),
        Starter::StaticPod(pod) => pod.cancel_start(),
    }
}

/// Starts the member on the restored data, and undoes [`prepare`].
pub(crate) fn start_restored(found: &Found, new: &NewEtcd) -> Result<()> {
    let folders = Folders::new(found, new)?;
    match &found.starter {
        Starter::Unit(name) => {
            folders.move_into_place()?;
            unit::start(name, &found.installed)?;
            placement::check_started(name, found)?;
        }
        Starter::StaticPod(pod) => pod.start_on(&folders.fresh_member(), &new.token)?,
    }
    folders.discard()?;
    front_end::remove()?;
    initial_check::await_end(found);
    Ok(())
}
