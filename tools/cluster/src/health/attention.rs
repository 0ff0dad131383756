//! What is wrong with a cluster, and what to type. A [`Snapshot`] goes in, and [`Item`]s come out,
//! the most urgent first. `difato status` and the dashboard both show them.

use std::path::Path;

use cluster_folder::Folder;
use cluster_folder::shell::{quote, quote_path};
use serde::Serialize;
use shared_registers::cluster::{Paths, ServerAddresses};
use shared_registers::ids::ServerId;

use crate::addresses;
use crate::health::liars::Lie;
use crate::health::snapshot::Snapshot;
use crate::health::walls::{SET_WALL, Source, WallKind, has_wall_vm, without_wall};
use crate::health::warnings::Warning;
use crate::health::{Cause, Problem, SEALED};
use crate::remote::next_steps;

/// One thing that needs the operator.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Item {
    /// A clause.
    pub(crate) what: String,
    /// What to do, or empty if `what` says it. Words to type stand in backticks.
    pub(crate) advice: String,
    /// Lines to paste into a shell on this machine.
    pub(crate) commands: Vec<String>,
}

impl Item {
    fn without_commands(what: &str, advice: &str) -> Item {
        Item { what: what.to_owned(), advice: advice.to_owned(), commands: Vec::new() }
    }
}

impl From<&Warning> for Item {
    fn from(warning: &Warning) -> Item {
        Item::without_commands(&warning.what, &warning.advice)
    }
}

/// Everything that needs attention. `dir` is the cluster's folder.
pub(crate) fn find(
    now: &Snapshot,
    lies: &[Lie],
    dir: &Path,
    servers: &[ServerAddresses],
) -> Vec<Item> {
    if let Some(outdated) = &now.outdated {
        return vec![Item::from(outdated)];
    }
    let machine = |id: ServerId| Machine::new(now, id, dir, &servers[id.index()]);
    let mut all =
        Vec::from_iter(nothing_runs_here(now, dir, servers).or_else(|| not_set_up(now, dir)));
    if all.is_empty() {
        all.extend(
            now.problems.iter().map(|problem| remedy(now, problem, &machine(problem.server))),
        );
        all.extend(
            too_many_to_replace(now, dir).filter(|_| !addresses::is_local(&servers[0].trusted)),
        );
    }
    if now.is_sealed() {
        all.push(Item::without_commands(SEALED, ""));
    } else if let Err(trouble) = &now.orders
        && now.healthy() > now.f()
    {
        let advice = "if this lasts, read the logs, and restart the servers one at a time";
        let leader = machine(now.sequencer().unwrap_or_default());
        all.push(leader.item(&trouble.to_string(), advice, [Step::Log]));
    }
    for lie in lies.iter().filter(|lie| lie.is_recent()) {
        let advice = "assume a break-in: read its log, and find out how the attacker got in; \
                      unless the guest was replaced since, restart it while the others are healthy";
        let is_safe = now.problems.iter().all(|problem| problem.server == lie.server);
        let steps = [Step::Log].into_iter().chain(is_safe.then_some(Step::Restart));
        all.push(machine(lie.server).item(&lie.to_string(), advice, steps));
    }
    let advice = "compare the data with what your clients know; durability `disk` prevents this";
    all.extend(now.loss().map(|what| Item::without_commands(&what, advice)));
    let open = without_wall(&now.walls).map(|who| format!("{who} no wall"));
    all.extend(open.map(|what| Item::without_commands(&what, SET_WALL)));
    all.extend(now.warnings.iter().map(Item::from));
    all
}

/// A trial cluster that is not started needs one command, not one for each server.
fn nothing_runs_here(now: &Snapshot, dir: &Path, servers: &[ServerAddresses]) -> Option<Item> {
    let is_off = |(id, _): (ServerId, _)| {
        addresses::is_local(&servers[id.index()].trusted)
            && now.walls[id.index()].source != Source::Guard
            && now.problem(id).is_some_and(|problem| problem.cause == Cause::Silent)
    };
    let commands = vec![format!("difato cluster up {}", quote_path(dir))];
    let item =
        Item { commands, ..Item::without_commands("no server answers", "start the cluster") };
    now.servers().all(is_off).then_some(item)
}

/// A cluster that has never run has had no disaster.
fn not_set_up(now: &Snapshot, dir: &Path) -> Option<Item> {
    let is_silent = silent_servers(now) == now.reports.len();
    let folder = is_silent.then(|| Folder::open(dir).ok()).flatten()?;
    (folder.has_never_run() && folder.cluster.admin_key().is_some()).then(|| Item {
        commands: vec![next_steps::start_servers(dir)],
        ..Item::without_commands("this cluster is not set up yet", "install and start its servers")
    })
}

fn silent_servers(now: &Snapshot) -> usize {
    now.problems.iter().filter(|problem| problem.cause == Cause::Silent).count()
}

fn too_many_to_replace(now: &Snapshot, dir: &Path) -> Option<Item> {
    let what = "too many servers are down to replace their machines safely";
    let advice = "if their disks are lost, save what the others have, and see \"Restore a backup\" \
                  in docs/tasks/operations.md";
    let save = format!("difato backup --dir {} --ssh --allow-stale last.backup", quote_path(dir));
    let item = Item { commands: vec![save], ..Item::without_commands(what, advice) };
    (silent_servers(now) > now.f()).then_some(item)
}

fn remedy(now: &Snapshot, problem: &Problem, machine: &Machine) -> Item {
    use Step::{Log, Restart, Run};
    let (advice, steps): (_, &[Step]) = match problem.cause {
        Cause::Silent if machine.runner == Runner::Unit && silent_servers(now) <= now.f() => (
            "a guest that ends or hangs is replaced within a minute; if this lasts, read its log, \
             and start it again; if it runs, check the firewall; if the machine is gone, see \
             \"Change the servers\" in docs/tasks/new-keys.md",
            &[Log, Restart],
        ),
        Cause::Silent | Cause::HostStopped => (
            "a running server restarts its processes by itself; if this lasts over a minute, read \
             its log, and start it again",
            &[Log, Restart],
        ),
        Cause::Crashes => ("its guests keep crashing; its log shows how", &[Log]),
        Cause::WrongKey => ("use this cluster's current cluster.toml and keys/operator.key", &[]),
        Cause::HostStalled if machine.runner != Runner::VirtualMachine => (
            "its server restarts a host agent that hangs for 30 s; if this lasts, look for disk \
             errors",
            &[Run("dmesg -l err"), Log],
        ),
        Cause::HostStalled | Cause::DiskHangs => {
            ("look for disk errors, and for a suspended process", &[Run("dmesg -l err"), Log])
        }
        Cause::Recovering => ("it goes on by itself once all other hosts run", &[]),
        Cause::CatchingUp => ("wait; `difato status --verbose` shows the progress", &[]),
        Cause::Incomplete => {
            ("no correct guest leaves that out; read its log, and restart it", &[Log, Restart])
        }
        Cause::CutOff => ("check the network and the firewall between the hosts", &[Log]),
        Cause::NoSnapshots => {
            ("free disk space, or raise `disk` in its server.toml", &[Run("df -h"), Log])
        }
        Cause::NotVoting if now.orders.is_err() => ("it waits for the others", &[]),
        Cause::NotVoting => (
            "it comes back by itself, normally within 40 s; if this lasts over 10 minutes, read \
             its log",
            &[Log],
        ),
        Cause::Retired => ("", &[]),
    };
    machine.item(&problem.why, advice, steps.iter().copied())
}

/// Something to do on a server's machine.
#[derive(Clone, Copy)]
enum Step {
    Log,
    Restart,
    Run(&'static str),
}

/// How a server seems to be run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runner {
    /// `difato cluster up` on this machine, which writes log files.
    ClusterUp,
    /// `difato server run` on this machine, which logs to its terminal.
    ByHand,
    /// The unit `difato-server` on another machine.
    Unit,
    /// The units of a host with a virtual machine. Only other hosts reach its address.
    VirtualMachine,
}

/// Makes the commands for one server.
struct Machine {
    id: ServerId,
    runner: Runner,
    host: String,
    dir: String,
}

impl Machine {
    fn new(now: &Snapshot, id: ServerId, dir: &Path, server: &ServerAddresses) -> Machine {
        // A silent server does not tell its wall, so it is taken to be like most others.
        let machines = now.servers().filter(|(id, status)| {
            now.walls[id.index()].kind == WallKind::VirtualMachine
                && !status.is_some_and(has_wall_vm)
        });
        let is_virtual = 2 * machines.count() > now.reports.iter().flatten().count();
        let runner = match addresses::is_local(&server.trusted) {
            true if Paths::new(dir).logs().is_dir() => Runner::ClusterUp,
            true => Runner::ByHand,
            false if is_virtual => Runner::VirtualMachine,
            false => Runner::Unit,
        };
        Machine {
            id,
            runner,
            host: quote(addresses::machine(&server.trusted)),
            dir: quote_path(dir),
        }
    }

    fn item(&self, what: &str, advice: &str, steps: impl IntoIterator<Item = Step>) -> Item {
        let commands = Vec::from_iter(steps.into_iter().filter_map(|step| self.command(step)));
        let place = match self.runner {
            Runner::VirtualMachine if !commands.is_empty() => "; type this as root on its host",
            _ => "",
        };
        Item { commands, ..Item::without_commands(what, &format!("{advice}{place}")) }
    }

    fn command(&self, step: Step) -> Option<String> {
        let Machine { id, runner, host, dir } = self;
        let command = match (step, runner) {
            (Step::Run(command), _) => command.to_owned(),
            (Step::Log, Runner::ClusterUp) => format!("tail {dir}/logs/*-{id}.log"),
            (Step::Log, Runner::Unit) => "journalctl -n 30 -u difato-server".to_owned(),
            (Step::Log, Runner::VirtualMachine) => "journalctl -n 30 -u 'difato-*'".to_owned(),
            (Step::Restart, Runner::ByHand) => format!("difato server run --dir {dir} --id {id}"),
            (Step::Restart, Runner::Unit) => "systemctl restart difato-server".to_owned(),
            (Step::Restart, Runner::VirtualMachine) => {
                format!("systemctl restart difato-host-agent@{id} difato-guest@{id}")
            }
            // `cluster up` restarts its processes by itself.
            (Step::Log, Runner::ByHand) | (Step::Restart, Runner::ClusterUp) => return None,
        };
        Some(if *runner == Runner::Unit { format!("ssh {host} sudo {command}") } else { command })
    }
}

#[cfg(test)]
mod tests {
    use client::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;
    use crate::health::{StatusReport, can_order};

    fn commands(network: &str, reports: [StatusReport; 3]) -> Vec<String> {
        let servers = [0, 1, 2].map(|id| {
            let address = format!("{network}.{}:7000", id + 1).parse().unwrap();
            ServerAddresses { id, trusted: address, payload: address }
        });
        let orders = can_order(1, &reports);
        let now = Snapshot::new(reports.to_vec(), orders, vec![false; 3], &[], false);
        let items = find(&now, &[], Path::new("my c"), &servers);
        items.into_iter().flat_map(|item| item.commands).collect()
    }

    #[test]
    fn the_commands_fit_the_way_in_which_servers_run() {
        let (down, up) = (|| Err(StatusError::TimedOut), |wall| Ok(reporting(&[("wall", wall)])));
        assert_eq!(commands("10.0.0", [up(1), up(1), up(1)]), [""; 0]);
        assert_eq!(commands("127.0.1", [down(), down(), down()]), ["difato cluster up 'my c'"]);
        assert_eq!(
            commands("127.0.1", [up(1), down(), up(1)]),
            ["difato server run --dir 'my c' --id 1"]
        );
        let lost = commands("10.0.0", [up(1), down(), down()]);
        assert_eq!(lost[4], "difato backup --dir 'my c' --ssh --allow-stale last.backup");
        let restart =
            |walls: [u64; 2]| commands("10.0.0", [up(walls[0]), down(), up(walls[1])])[1].clone();
        assert_eq!(restart([1, 2]), "ssh 10.0.0.2 sudo systemctl restart difato-server");
        assert!(restart([2, 2]).ends_with(" restart difato-host-agent@1 difato-guest@1"));
    }
}
