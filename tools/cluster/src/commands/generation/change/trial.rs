//! `difato cluster change` for a trial cluster, whose servers share one folder on this machine.
//!
//! Such a cluster cannot move to a new generation, but it needs none for other settings: `cluster
//! up` stops all servers cleanly, and starts them again with the new `cluster.toml`. To clients,
//! that is the same pause as the one after a seal.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::server_settings::with_wall_vm;
use cluster_folder::{Folder, restart};
use guest_replica::sizing::Retention;
use shared_registers::cluster::Limits;
use shared_registers::ids::ServerId;

use super::say;
use crate::addresses::{is_local, is_trial};
use crate::commands::generation::args::ChangeArgs;
use crate::commands::generation::sealing::query;
use crate::error::bad_input;
use crate::health::access::reported;
use crate::local::room::Room;
use crate::local::settings_wish::describe_changes;
use crate::question::confirm;
use crate::session::Operator;
use crate::{health, output};

/// A `cluster up` of this release takes a request well within this time.
const TAKE_PATIENCE: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The folder, if all servers run in it, and the command asks for other settings.
pub(super) fn folder_to_change(args: &ChangeArgs) -> Option<Folder> {
    if args.settings.is_empty() || args.machines.is_some() || args.backup.is_some() {
        return None;
    }
    let folder = Folder::open(&args.dir).ok()?;
    let (n, first) = (folder.cluster.n(), folder.cluster.servers[0]);
    let all_have_run_here = ServerId::all(n).all(|id| folder.paths.read_file(id).exists());
    // A lone server on a machine may share its folder with the operator, and is reached over ssh.
    let is_shared = all_have_run_here && (n > 1 || is_local(&first.trusted));
    (is_shared || (is_trial(&folder) && folder.servers().count() == n)).then_some(folder)
}

pub(super) fn run(folder: &Folder, args: &ChangeArgs) -> Result<()> {
    if args.program.names_program() {
        return Err(bad_input("a trial cluster cannot change its program; leave out --guest"));
    }
    folder.check_owner()?;
    let wanted = args.settings.applied_to(&folder.cluster)?;
    let (operator, runs) = (Operator::load(&args.dir)?, Folder::any_server_runs(&folder.paths));
    // The file may have been edited since the servers have read it.
    let in_force = if runs { reported::planned_settings(&query(&operator)?) } else { None };
    let written = PlannedSettings::of(&folder.cluster);
    let mut changes = describe_changes(in_force.unwrap_or(written), wanted);
    if changes.is_empty() {
        changes = describe_changes(written, wanted);
    }
    if changes.is_empty() && (in_force.is_some() || !runs) {
        return output::print("The cluster has these settings already.");
    }
    warn_of_retention(folder, wanted)?;
    let what = if runs { "restart with these settings" } else { "get these settings" };
    changes.insert(0, format!("Plan: the servers of this trial cluster {what}. The data stays."));
    output::print(&changes.join("\n"))?;
    if !args.yes {
        confirm()?;
    }
    if write_if_stopped(args, wanted)? {
        return output::print("The change is done. The servers use it from their next start.");
    }
    hand_to_cluster_up(folder, wanted)?;
    await_in_force(&operator, wanted, args.timeout)?;
    say("The change is done. The cluster serves with its new settings.");
    Ok(())
}

fn warn_of_retention(folder: &Folder, wanted: PlannedSettings) -> Result<()> {
    let PlannedSettings { retain_messages, retain_bytes, .. } = wanted;
    let limits = Limits { retain_messages, retain_bytes, ..folder.cluster.limits };
    let room = Room::here(folder.paths.dir(), folder.cluster.n());
    let memory = room.guest_memory_in_trial(with_wall_vm(&folder.paths)?.is_some());
    for warning in Retention::of(&limits).warnings("a guest on this machine", memory) {
        output::eprint(&warning);
    }
    Ok(())
}

/// Returns whether no server runs, so that the settings could be written at once.
fn write_if_stopped(args: &ChangeArgs, wanted: PlannedSettings) -> Result<bool> {
    let mut folder = Folder::lock(&args.dir)?;
    // This lock keeps `cluster up` from starting with the file that is about to be replaced.
    let Ok(_no_start) = Folder::lock_processes(&folder.paths) else { return Ok(false) };
    if Folder::any_server_runs(&folder.paths) {
        return Ok(false);
    }
    // The request of an interrupted command would undo this change at the next start.
    folder.take_restart()?;
    folder.edit(|text| text.set_planned(wanted))?;
    Ok(true)
}

/// Returns when `cluster up` has taken the request for a restart.
fn hand_to_cluster_up(folder: &Folder, wanted: PlannedSettings) -> Result<()> {
    let (dir, began) = (folder.paths.dir(), Instant::now());
    Folder::lock(dir)?.request_restart(wanted)?;
    while restart::is_requested(&folder.paths) {
        if began.elapsed() > TAKE_PATIENCE && Folder::lock(dir)?.take_restart()?.is_some() {
            return Err(bad_input(
                "the cluster was not changed, because no `difato cluster up` of this release runs \
                 its servers; stop them, run this command again, and start them",
            ));
        }
        std::thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

fn await_in_force(operator: &Operator, wanted: PlannedSettings, patience: Duration) -> Result<()> {
    let began = Instant::now();
    loop {
        let reports = query(operator)?;
        let can_order = health::can_order(operator.cluster.f, &reports).is_ok();
        if can_order && reported::planned_settings(&reports) == Some(wanted) {
            return Ok(());
        }
        if began.elapsed() > patience {
            bail!(
                "the cluster does not serve with its new settings after {}; see what `difato \
                 cluster up` says",
                humantime::format_duration(patience)
            );
        }
        std::thread::sleep(LOOK_EVERY);
    }
}
