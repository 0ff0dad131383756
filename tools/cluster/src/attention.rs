//! What is wrong with a cluster, and what to type. A [`Snapshot`] goes in, and [`Item`]s come out,
//! the most urgent first. `difato status` and the dashboard both show them.

use std::path::Path;

use serde::Serialize;
use shared_registers::cluster::{Paths, ServerAddresses};
use shared_registers::ids::ServerId;

use crate::addresses;
use crate::health::{Cause, Problem};
use crate::liars::Lie;
use crate::shell::{quote, quote_path};
use crate::snapshot::Snapshot;
use crate::walls::{Source, WallKind};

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
    fn new(what: &str, advice: &str, commands: impl IntoIterator<Item = Option<String>>) -> Item {
        let commands = commands.into_iter().flatten().collect();
        Item { what: what.to_owned(), advice: advice.to_owned(), commands }
    }
}

/// Everything that needs attention. `dir` is the cluster's folder.
pub(crate) fn find(
    now: &Snapshot,
    lies: &[Lie],
    dir: &Path,
    servers: &[ServerAddresses],
) -> Vec<Item> {
    let machine = |id: ServerId| Machine::new(now, id, dir, &servers[id.index()]);
    let mut all = Vec::from_iter(nothing_runs_here(now, dir, servers));
    if all.is_empty() {
        all.extend(now.problems.iter().map(|problem| remedy(problem, &machine(problem.server))));
    }
    if let Err(trouble) = &now.orders
        && now.healthy() > now.f()
    {
        let advice = "if this lasts, read the logs, and restart the servers one at a time";
        all.push(Item::new(&trouble.to_string(), advice, [machine(ServerId(0)).log()]));
    }
    for lie in lies.iter().filter(|lie| lie.is_recent) {
        let advice = "assume a break-in: save its log, replace the guest unless that has happened \
                      since, and find out how the attacker got in";
        let machine = machine(lie.server);
        all.push(Item::new(&lie.what, advice, [machine.log(), machine.restart()]));
    }
    let advice = "compare the data with what your clients know; durability `disk` prevents this";
    all.extend(now.loss().map(|what| Item::new(&what, advice, [])));
    all.extend(without_wall(now));
    all.extend(now.warnings.iter().map(|warning| Item::new(&warning.what, &warning.advice, [])));
    all
}

/// A trial cluster that is not started needs one command, not one for each server.
fn nothing_runs_here(now: &Snapshot, dir: &Path, servers: &[ServerAddresses]) -> Option<Item> {
    let is_off = |(id, _): (ServerId, _)| {
        addresses::is_local(&servers[id.index()].trusted)
            && now.walls[id.index()].source != Source::Guard
            && now.problem(id).is_some_and(|problem| problem.cause == Cause::Silent)
    };
    let start = format!("difato cluster up {}", quote_path(dir));
    now.servers()
        .all(is_off)
        .then(|| Item::new("no server answers", "start the cluster", [Some(start)]))
}

fn remedy(problem: &Problem, machine: &Machine) -> Item {
    let (log, restart) = (machine.log(), machine.restart());
    let (advice, commands) = match problem.cause {
        Cause::Silent if matches!(machine.runner, Runner::Units(_)) => (
            "read its log, and start it again; if it runs, check the firewall; if the machine is \
             gone, see \"Replace a dead machine\" in docs/operations.md",
            vec![log, restart],
        ),
        Cause::Silent | Cause::HostStopped => {
            ("read its log, and start it again", vec![log, restart])
        }
        Cause::WrongKey => {
            ("use this cluster's current cluster.toml and keys/operator.key", vec![])
        }
        Cause::HostStalled | Cause::DiskHangs => (
            "look for disk errors, and for a suspended process",
            vec![machine.run("dmesg -l err"), log],
        ),
        Cause::Recovering => ("it goes on by itself once all other hosts run", vec![]),
        Cause::CatchingUp => ("wait; `difato status --verbose` shows the progress", vec![]),
        Cause::CutOff => ("check the network and the firewall between the hosts", vec![log]),
        Cause::NoSnapshots => {
            ("free disk space, or raise `disk` in its server.toml", vec![machine.run("df -h"), log])
        }
        Cause::NotVoting => {
            ("restart the server that leads, or this one if its log shows a fault", vec![log])
        }
        Cause::Retired => ("", vec![]),
    };
    Item::new(&problem.why, advice, commands)
}

fn without_wall(now: &Snapshot) -> Option<Item> {
    let who = crate::walls::without_wall(&now.walls)?;
    Some(Item::new(&format!("{who} no wall"), crate::walls::SET_WALL, []))
}

/// How a server seems to be run.
enum Runner {
    /// `difato cluster up` on this machine, which writes log files.
    ClusterUp,
    /// `difato server run` on this machine, which logs to its terminal.
    ByHand,
    /// These systemd units on another machine.
    Units(Vec<String>),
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
        let machines = now.walls.iter().filter(|wall| wall.kind == WallKind::VirtualMachine);
        let is_virtual = 2 * machines.count() > now.reports.iter().flatten().count();
        let runner = match addresses::is_local(&server.trusted) {
            true if Paths::new(dir).logs().is_dir() => Runner::ClusterUp,
            true => Runner::ByHand,
            false if is_virtual => {
                Runner::Units(vec![format!("difato-host-agent@{id}"), format!("difato-guest@{id}")])
            }
            false => Runner::Units(vec!["difato-server".to_owned()]),
        };
        Machine {
            id,
            runner,
            host: quote(addresses::machine(&server.trusted)),
            dir: quote_path(dir),
        }
    }

    fn run(&self, command: &str) -> Option<String> {
        Some(match self.runner {
            Runner::Units(_) => format!("ssh {} sudo {command}", self.host),
            _ => command.to_owned(),
        })
    }

    fn log(&self) -> Option<String> {
        match &self.runner {
            Runner::ClusterUp => self.run(&format!("tail {}/logs/*-{}.log", self.dir, self.id)),
            Runner::ByHand => None,
            Runner::Units(units) => {
                self.run(&format!("journalctl -n 30 -u {}", units.join(" -u ")))
            }
        }
    }

    fn restart(&self) -> Option<String> {
        let Machine { id, dir, .. } = self;
        self.run(&match &self.runner {
            Runner::ClusterUp => format!("difato cluster up {dir}    # stop it first if it runs"),
            Runner::ByHand => format!("difato server run --dir {dir} --id {id}"),
            Runner::Units(units) => format!("systemctl restart {}", units.join(" ")),
        })
    }
}

#[cfg(test)]
mod tests {
    use client::StatusError;

    use super::*;
    use crate::health::{StatusReport, can_order};
    use crate::walls::tests::reporting;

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
        let restart =
            |walls: [u64; 2]| commands("10.0.0", [up(walls[0]), down(), up(walls[1])])[1].clone();
        assert_eq!(restart([1, 2]), "ssh 10.0.0.2 sudo systemctl restart difato-server");
        assert!(restart([2, 2]).ends_with(" restart difato-host-agent@1 difato-guest@1"));
    }
}
