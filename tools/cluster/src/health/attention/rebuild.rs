//! The steps that bring back the servers with another history (R12). Each server's files move into
//! a folder of their own, because they may hold the only copy of answered writes.

use std::path::Path;
use std::time::SystemTime;

use guest_replica::OR_MAJORITY_LIES;
use shared_registers::cluster::ServerAddresses;

use super::{Item, Machine, Runner, Step};
use crate::health::finding::{self, inflect};
use crate::health::snapshot::Snapshot;
use crate::health::walls::WallKind;
use crate::health::{Cause, Problem, histories};
use crate::remote::unit;

/// The cluster's folder on a host whose guest the scripts in `vm/` run.
const SCRIPTS_DIR: &str = "/var/lib/difato";

const START_OTHERS: &str = "start the servers that are down, and run this command again, because \
    they may change the steps; only if one is gone for good, retire it and go on: ";
const REBUILD: &str = "these steps keep the files of <servers>, and give <it|them> the history of \
    the rest; to read the missing writes, or to choose the other history, see \
    docs/tasks/disk-snapshots.md";

/// One item for all servers with another history, if there are any.
pub(crate) fn other_histories(
    now: &Snapshot,
    dir: &Path,
    servers: &[ServerAddresses],
) -> Option<Item> {
    let odd = Vec::from_iter(now.problems.iter().filter(|it| it.cause == Cause::OtherHistory));
    let ids = Vec::from_iter(odd.iter().map(|problem| problem.server));
    let machines =
        Vec::from_iter(ids.iter().map(|id| Machine::new(now, *id, dir, &servers[id.index()])));
    let runner = machines.first()?.runner;
    let what = finding::line(odd.iter().map(|problem| &problem.why));
    // An absent host may have either history, and a recovery would wait for it.
    let is_down = |it: &Problem| matches!(it.cause, Cause::Silent | Cause::HostStopped);
    let first = if now.problems.iter().any(is_down) { START_OTHERS } else { "" };
    let how = match runner {
        Runner::ClusterUp => "first stop `difato cluster up`; ",
        Runner::ByHand => "first stop <servers>; ",
        Runner::Unit => "",
        Runner::VirtualMachine => "type this as root on <its host|the host that it concerns>; ",
    };
    // All must be empty before one starts, or it could fetch the odd history again.
    let mut commands = Vec::from_iter(machines.iter().filter_map(stop));
    commands.extend(machines.iter().flat_map(|machine| move_files(machine, now)));
    commands.extend(machines.iter().filter_map(|machine| machine.command(Step::Restart)));
    if runner == Runner::ClusterUp {
        commands.push(format!("difato cluster up {}", machines[0].dir));
    }
    let mut advice = inflect(&format!("{first}{how}{REBUILD}"), &ids);
    // Hosts find the difference, but only the other servers' guests have reported it.
    if ids.iter().any(|id| histories::named_by(*id, &now.reports).is_empty()) {
        advice += &format!("; {OR_MAJORITY_LIES}");
    }
    Some(Item { what, advice, commands })
}

fn stop(machine: &Machine) -> Option<String> {
    let units = match machine.runner {
        Runner::Unit => "difato-server".to_owned(),
        Runner::VirtualMachine => format!("difato-guest@{0} difato-host-agent@{0}", machine.id),
        Runner::ClusterUp | Runner::ByHand => return None,
    };
    Some(machine.on_host(format!("systemctl stop {units}")))
}

fn move_files(machine: &Machine, now: &Snapshot) -> [String; 3] {
    let id = machine.id;
    let dir = match machine.runner {
        Runner::Unit => unit::DIR,
        Runner::VirtualMachine => SCRIPTS_DIR,
        Runner::ClusterUp | Runner::ByHand => &machine.dir,
    };
    // A server that is stopped already does not tell its wall, so it is taken to be like another.
    let mut walls = [&now.walls[id.index()]].into_iter().chain(&now.walls).map(|wall| wall.kind);
    let has_folder = walls.find(|kind| *kind != WallKind::Unknown) == Some(WallKind::None);
    let disk = if has_folder { "" } else { ".disk" };
    let time = humantime::format_rfc3339(SystemTime::now()).to_string();
    // A finer time would change on the dashboard, between one command and the next.
    let date = &time[.."2000-01-01".len()];
    let kept = format!("{dir}/kept-{id}-{date}");
    let commands = [
        format!("mkdir -p -m 700 {kept} {kept}/registers {kept}/snapshots"),
        format!("mv --backup=t {dir}/registers/{id} {kept}/registers/"),
        format!("mv --backup=t {dir}/snapshots/{id}{disk} {kept}/snapshots/"),
    ];
    commands.map(|command| machine.on_host(command))
}
