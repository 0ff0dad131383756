//! Takes a new generation to the listed client machines. A restore needs the operator's word first
//! (G9, A11).

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::machines::{FrontEnd, Machines};
use cluster_folder::plan_file::PlanFile;
use shared_registers::cluster::Paths;

use super::say;
use crate::commands::generation::args::ChangeArgs;
use crate::final_check::{FinalCheck, HostSsh};
use crate::remote::client::Start;
use crate::remote::machines::{self, RESTORE_CONDITIONS, Visit};

/// The lines that the question of a restore gets. They are empty if there is nothing to confirm.
pub(super) fn question(args: &ChangeArgs) -> Result<String> {
    let listed = Machines::load(&Paths::new(&args.dir))?;
    if args.backup.is_none() || args.yes || listed.is_empty() {
        return Ok(String::new());
    }
    let serving = listed.active().filter(|it| it.front_end == Some(FrontEnd::Serving));
    let serving = Vec::from_iter(serving.map(|it| it.name.as_str())).join(", ");
    let front_ends = match serving.is_empty() {
        true => String::new(),
        false => format!(
            "\nThese front ends will serve again: {serving}.\n\
             If one has no rights in the backup, it gets full access to its space."
        ),
    };
    Ok(format!(
        "\nThen these client machines get the restored cluster: {}.{front_ends}\n\
         With yes, you confirm that {RESTORE_CONDITIONS}.",
        machines::names(&listed)
    ))
}

/// Whether this run takes a restore to listed machines, once its plan is accepted.
pub(super) fn follow_restore(args: &ChangeArgs) -> Result<bool> {
    let is_confirmed = !args.yes || args.confirm_restore;
    Ok(args.backup.is_some() && is_confirmed && machines::are_listed(&args.dir)?)
}

/// Call it before the switch. Before a restore, no machine can show what it reads.
pub(super) fn begin_check(args: &ChangeArgs) -> FinalCheck {
    let mut check = FinalCheck::new(&args.dir, HostSsh::Required);
    if args.backup.is_none() && !args.is_a_step {
        return check.note_access();
    }
    if args.yes && !args.confirm_restore {
        check.skip_machines("the restore is not confirmed for them");
    }
    check
}

/// Fails if a machine cannot work, because a confirmed restore has missed it.
pub(super) fn reach(args: &ChangeArgs) -> Result<()> {
    if args.backup.is_none() {
        // Running clients follow by themselves, but the others' addresses may be outdated.
        Visit::default().make(&args.dir, |_| true)?.warn("the new cluster.toml");
        return Ok(());
    }
    // A script with --yes may be older than the question.
    if args.yes && !args.confirm_restore {
        machines::after_restore(&args.dir).iter().for_each(|text| say(text));
        return machines::handed_back::close_spaces(&args.dir);
    }
    let visit =
        Visit { restart: Some(Start::IfEnabled), restore_is_confirmed: true, ..Visit::default() };
    visit.make(&args.dir, |_| true)?.check("the servers are restored, but the restore")
}

/// A restore that has failed on one server may serve all the same.
pub(super) fn name_waiting(args: &ChangeArgs, file: &PlanFile) {
    let serves = Folder::open(&args.dir).is_ok_and(|it| it.cluster.id() == file.new.id());
    if args.backup.is_some() && serves {
        machines::after_restore(&args.dir).iter().for_each(|text| say(text));
    }
}
