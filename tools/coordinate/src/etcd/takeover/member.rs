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
//! | `launch`, `trial` | run etcd's unit on throwaway data before a hand-back |
//! | `replay` | applies the log of an etcd that has failed to a copy of its database |
//! | `journal` | the end of a log, for an error |
//! | `probe` | asks whoever answers at the member's address |
//! | `guard` | keeps a front end from serving beside etcd |
//! | `system` | runs programs, and changes files durably |

mod certificates;
mod effective;
mod folders;
mod front_end;
mod guard;
mod initial_check;
mod journal;
mod launch;
mod placement;
mod probe;
pub(super) mod process;
mod replay;
pub(super) mod system;
#[cfg(test)]
mod tests;
mod tool;
mod trial;
mod unit;
mod variables;

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cluster_tools::error::bad_input;
use serde::{Deserialize, Serialize};

pub(crate) use self::certificates::copy_certificates;
use self::effective::Effective;
use self::folders::Folders;
pub(crate) use self::folders::check_room;
pub(crate) use self::front_end::{
    is_held, start as start_front_end, start_held as try_front_end, stop as stop_front_end,
};
pub(crate) use self::guard::check_machine;
use self::guard::note_stop;
pub(crate) use self::initial_check::starts_in_turn;
pub(crate) use self::probe::{check_v2, probe};
use self::process::Process;
pub(crate) use self::replay::replay;
use self::system::Properties;
use self::tool::Tool;
pub(crate) use self::trial::{Trial, remove_trial};
use super::kubeadm;
use super::record::Side;
use super::types::{Found, FrontEnd, NewEtcd, Seen, Starter};

/// etcd's default for `--election-timeout`, and the most that it accepts.
const DEFAULT_ELECTION_MS: u64 = 1000;
const MAX_ELECTION_MS: u64 = 50_000;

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
pub(crate) fn inspect(allows_plain_http: bool) -> Result<Found> {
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
    warnings.extend(variables::check(&settings, allows_plain_http)?);
    front_end::check_unused()?;
    let mut access = settings.access()?;
    access.identities.extend(process.etcdctl_identity());
    let found = Found {
        starter,
        name: settings.name().into(),
        data_dir,
        client_urls: settings.urls("advertise-client-urls"),
        access,
        settings: settings.into_pairs(),
        warnings,
        installed,
    };
    check_v2(&found).map(|()| found)
}

/// How long the members wait before they elect a leader, at the least.
pub(crate) fn election_timeout(found: &Found) -> Duration {
    let given =
        Effective::recorded(found).get("election-timeout").and_then(|it| it.trim().parse().ok());
    Duration::from_millis(given.unwrap_or(DEFAULT_ELECTION_MS).min(MAX_ELECTION_MS))
}

/// Does all that can be done while etcd serves. The front end stays stopped and disabled.
pub(crate) fn prepare(found: &Found, front_end: &FrontEnd) -> Result<()> {
    if let Starter::StaticPod(_) = found.starter {
        let process = Process::find()?;
        Tool::for_running(&process, &found.starter, found.installed.owner)?.keep()?;
        tool::keep_etcd(&process)?;
    }
    front_end::set_up(found, front_end)
}

/// The same after a hand-back, whose etcd need not run. The first take-over has kept its tools.
pub(crate) fn prepare_again(found: &Found, front_end: &FrontEnd) -> Result<()> {
    front_end::set_up(found, front_end)
}

/// Whether an etcd has a database open here, whichever that is.
pub(crate) fn runs_etcd() -> bool {
    placement::open_database().is_some()
}

/// Whether the member has served other machines without TLS.
pub(crate) fn has_plain_http(found: &Found) -> bool {
    variables::has_plain_http(&Effective::recorded(found))
}

/// The member's URLs beyond loopback at which it has asked programs for no certificate.
pub(crate) fn unguarded_urls(found: &Found) -> Vec<String> {
    variables::unguarded_urls(&Effective::recorded(found))
}

/// Fails if etcd has ended since its latest start. The error has the end of its log.
pub(crate) fn check_not_failed(found: &Found) -> Result<()> {
    match &found.starter {
        Starter::Unit(name) => unit::check_not_failed(name, &Properties::of(name)?),
        Starter::StaticPod(pod) => match pod.latest_log() {
            Some(log) if Process::find().is_err() && journal::has_cause(&log) => {
                bail!("etcd's pod has failed; its log ends with:{}", journal::excerpt(&log))
            }
            _ => Ok(()),
        },
    }
}

/// The front ends get the recorded settings, and must not admit clients that a running etcd
/// refuses.
fn check_same_access(found: &Found) -> Result<()> {
    let running = Process::find().and_then(|process| Effective::of(&process, &mut Vec::new()));
    let changed = running.ok().and_then(|now| now.changed_access(&Effective::recorded(found)));
    let Some(name) = changed else { return Ok(()) };
    Err(bad_input(format!(
        "etcd's --{name} has changed since the take-over; run `difato etcd hand-back` until etcd \
         serves, and then take it over as usual"
    )))
}

/// Fails unless etcd's folders are those that this way back has restored. A folder that etcd has
/// left since would lack its later writes.
pub(crate) fn check_restored_in_place(found: &Found, new: &NewEtcd) -> Result<()> {
    placement::check_no_other_data(found)?;
    check_same_access(found)?;
    if let Starter::Unit(name) = &found.starter {
        placement::check_unchanged(name, found)?;
    }
    for (fresh, live) in Folders::new(found, new)?.moves() {
        ensure!(!fresh.exists(), "{} has not replaced {}", fresh.display(), live.display());
    }
    Ok(())
}

/// Returns when the member has ended, and nothing can start it again.
pub(crate) fn stop_etcd(found: &Found) -> Result<()> {
    match &found.starter {
        Starter::Unit(name) => unit::stop(name, &found.installed)?,
        Starter::StaticPod(pod) => pod.stop()?,
    }
    note_stop()
}

/// Undoes [`stop_etcd`] and [`prepare`]. The member starts on its old data.
pub(crate) fn resume_etcd(found: &Found) -> Result<()> {
    front_end::stop_if_running()?;
    replay::remove_copy(found)?;
    match &found.starter {
        Starter::Unit(name) => {
            // etcd would begin an empty store, and take writes.
            let member = found.data_dir.join("member");
            ensure!(member.is_dir(), "etcd's data is missing from {}", member.display());
            unit::start(name, &found.installed)?;
        }
        Starter::StaticPod(pod) => pod.resume()?,
    }
    front_end::remove()?;
    initial_check::await_end(found);
    Ok(())
}

/// Returns whether a front end was held, and serves now.
pub(crate) fn release_front_end(found: &Found) -> Result<bool> {
    if !is_held() {
        return Ok(false);
    }
    front_end::release()?;
    Ok(probe(found)? == Seen::Healthy(Side::FrontEnds))
}

/// Checks that a snapshot of this size can be restored and served. Changes nothing.
pub(crate) fn check_way_back(found: &Found, bytes: u64) -> Result<()> {
    remove_trial()?;
    match &found.starter {
        Starter::Unit(name) => {
            launch::stop(name)?;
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
    check_room(&found.data_dir, bytes)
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

/// Starts the member on the restored data, and undoes [`prepare`]. A unit has the time `patience`
/// to open that data.
pub(crate) fn start_restored(found: &Found, new: &NewEtcd, patience: Duration) -> Result<()> {
    let folders = Folders::new(found, new)?;
    front_end::stop_if_running()?;
    match &found.starter {
        Starter::Unit(name) => {
            folders.move_into_place()?;
            unit::start(name, &found.installed)?;
            placement::check_started(name, found, patience)?;
        }
        Starter::StaticPod(pod) => pod.start_on(&folders.fresh_member(), &new.token)?,
    }
    folders.discard()?;
    front_end::remove()?;
    initial_check::await_end(found);
    Ok(())
}
