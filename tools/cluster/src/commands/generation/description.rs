//! Tells the operator what a plan will do.

use cluster_folder::admin::Admin;
use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::plan_file::PlanFile;
use protocol::generation::Origin;
use shared_registers::cluster::Durability;

use super::offer::Offer;
use super::{new_settings, program};
use crate::health::warnings;
use crate::local::settings_wish::describe_changes;
use crate::remote::ssh;
use crate::units::mebibytes;

/// The pause on an idle machine and on a busy one: seconds in any case, and for each 100 MiB. Every
/// guest restarts, and loads the whole state. See docs/reference/performance.md.
const PAUSES: [(f64, f64); 2] = [(0.5, 0.4), (2.0, 1.5)];
/// The seconds for each 100 MiB that a new server fetches, at 1 Gbit/s.
const FETCH: f64 = 0.85;
/// After so many seconds without an answer, the holder of a lock with the default lease may give
/// up.
const LOCK_LASTS: f64 = 4.0;

/// The least and the most seconds that requests will probably wait.
fn pause(state_bytes: u64, must_fetch: bool) -> [f64; 2] {
    let (size, fetch) =
        (state_bytes as f64 / f64::from(100 << 20), if must_fetch { FETCH } else { 0.0 });
    PAUSES.map(|(always, load)| (always + (load + fetch) * size).ceil())
}

fn describe_pause(file: &PlanFile, has_machines: bool) -> String {
    let (bytes, staying) =
        (file.attachment.state_bytes, file.attachment.stays.iter().filter(|it| **it));
    let [least, most] = pause(bytes, staying.count() <= file.new.f);
    let locks = match has_machines || most > LOCK_LASTS {
        _ if file.new.application != coordination::NAME => String::new(),
        true => format!(
            "\nLocks may be lost: with the default lease, a holder gives up after \
             {LOCK_LASTS} s. Choose \
             a quiet time."
        ),
        false => " Locks with the default lease should outlast that.".to_owned(),
    };
    let state = match bytes >> 20 {
        0 => String::new(),
        mib => format!(", for {mib} MiB of state"),
    };
    let boot = if has_machines { ", plus the boot of the virtual machines" } else { "" };
    format!("Requests will pause for about {least} to {most} s{state}{boot}.{locks}")
}

/// A sentence for each setting that the plan changes.
pub(super) fn describe_settings(file: &PlanFile, admin: &Admin) -> Vec<String> {
    describe_changes(PlannedSettings::of(&admin.cluster), PlannedSettings::of(&file.new))
}

/// What the plan does to the present generation. A plan of an earlier run comes without offers.
pub(super) fn describe(file: &PlanFile, admin: &Admin, offers: &[Offer]) -> String {
    let present = &admin.cluster;
    let (n, f) = (file.new.n(), file.new.f);
    let (data, others) = match file.plan().origin {
        Origin::Seal { .. } => ("The data stays, and running clients follow.", "is new"),
        Origin::Backup(_) => ("The backup replaces all data.", "gets the backup"),
        Origin::Nothing => ("The cluster has never run, and starts empty.", "is new"),
    };
    let servers = if n == 1 { "server" } else { "servers" };
    let mut text = format!("Plan: {n} {servers} with new host keys. {data}");
    for server in &file.new.servers {
        let fate = if file.stays(server) { "stays" } else { others };
        text += &format!("\n  {} {fate}", ssh::name(server));
    }
    for server in file.leaving(present).iter().filter(|_| file.plan().origin != Origin::Nothing) {
        text += &format!("\n  the present {} leaves", ssh::name(server));
    }
    if let Some(sentence) = program::describe(program::present(admin, offers), file) {
        text += &format!("\n{sentence}");
    }
    for sentence in describe_settings(file, admin) {
        text += &format!("\n{sentence}");
    }
    let is_quick =
        file.new.limits.durability == Durability::Disk && !file.attachment.always_sync_first;
    if is_quick
        && file.attachment.server_settings.is_none()
        && file.attachment.stays.contains(&false)
    {
        text += "\nNew machines get `always_sync_first = false`, as in this folder.";
    }
    if file.attachment.stays.contains(&false) {
        let wall = if file.attachment.server_settings.is_some() { "vm" } else { "sandbox" };
        text += &format!("\nNew machines get `wall = \"{wall}\"`.");
    }
    if let Some(first) = file.first_settings().filter(|_| file.plan().origin == Origin::Nothing) {
        let why = if first.automatic { ", chosen for these machines" } else { "" };
        text += &format!("\nIts capacity is {}{why}.", mebibytes(first.capacity));
    }
    if file.needs_seal() {
        let has_machines = file.attachment.server_settings.is_some()
            || matches!(new_settings::choose(admin, offers, None), Ok(Some(_)));
        text += &format!("\n{}", describe_pause(file, has_machines));
    }
    if f == 0 {
        text += &format!("\n{}", warnings::alone());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_endangers_locks_and_more_so_if_a_new_server_is_needed() {
        assert_eq!(pause(0, true), [1.0, 2.0]);
        assert!(pause(100 << 20, false)[1] <= LOCK_LASTS && pause(100 << 20, true)[1] > LOCK_LASTS);
        assert_eq!(pause(300 << 20, false), [2.0, 7.0]);
    }
}
