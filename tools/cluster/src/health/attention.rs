//! What is wrong with a cluster, and what to type. A [`Snapshot`] goes in, and [`Item`]s come out,
//! the most urgent first. `difato status` and the dashboard both show them.

mod rebuild;

use std::path::Path;

use cluster_folder::Folder;
use cluster_folder::shell::{quote, quote_path};
use guest_replica::OR_MAJORITY_LIES;
use serde::Serialize;
use shared_registers::cluster::{Paths, ServerAddresses};
use shared_registers::ids::ServerId;

pub(crate) use self::rebuild::other_histories;
use crate::addresses;
use crate::health::finding::{self, group_by, inflect};
use crate::health::liars::{self, Lie};
use crate::health::snapshot::Snapshot;
use crate::health::walls::{SET_WALL, Source, has_script, without_wall};
use crate::health::warnings::Warning;
use crate::health::{Cause, SEALED, differing};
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

    /// An item with the commands for each of these machines. `advice` is a template.
    fn on_machines(what: &str, advice: &str, machines: &[Machine], steps: &[Step]) -> Item {
        let mut commands = Vec::new();
        for machine in machines {
            for command in steps.iter().filter_map(|step| machine.command(*step)) {
                if !commands.contains(&command) {
                    commands.push(command);
                }
            }
        }
        let mut advice = advice.to_owned();
        if !commands.is_empty() && machines.iter().any(|it| it.runner == Runner::VirtualMachine) {
            advice += "; type this as root on <its host|the host that it concerns>";
        }
        let ids = Vec::from_iter(machines.iter().map(|machine| machine.id));
        Item { what: what.to_owned(), advice: inflect(&advice, &ids), commands }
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
        all.extend(other_histories(now, dir, servers));
        all.extend(panics(now, dir, servers));
        let has_own_item = |cause| matches!(cause, Cause::OtherHistory | Cause::Panicked);
        let others = now.problems.iter().filter(|problem| !has_own_item(problem.cause));
        for alike in group_by(others, |problem| (problem.cause, problem.why.kind())) {
            let machines = Vec::from_iter(alike.iter().map(|problem| machine(problem.server)));
            let what = finding::line(alike.iter().map(|problem| &problem.why));
            let (advice, steps) = remedy(now, alike[0].cause, machines[0].runner);
            all.push(Item::on_machines(&what, advice, &machines, steps));
        }
        all.extend(
            too_many_to_replace(now, dir).filter(|_| !addresses::is_local(&servers[0].trusted)),
        );
    }
    if now.is_sealed() {
        all.push(Item::without_commands(SEALED, ""));
    } else if let Err(trouble) = &now.orders
        && now.healthy() > now.f()
        && !differing::snapshots_differ(&now.reports)
    {
        let advice = "if this lasts, read the logs, and restart the servers one at a time";
        let leader = machine(now.sequencer().unwrap_or_default());
        all.push(Item::on_machines(&trouble.to_string(), advice, &[leader], &[Step::Log]));
    }
    let recent = lies.iter().filter(|lie| lie.is_recent());
    for alike in group_by(recent, |lie| lie.finding().kind()) {
        let mut advice = "assume a break-in: read <its log|their logs>, and find out how the \
                          attacker got in; unless the guest was replaced since, restart <it|one at \
                          a time> while the others are healthy"
            .to_owned();
        if alike[0].is_by_majority() {
            advice += &format!("; {OR_MAJORITY_LIES}");
        }
        let machines = Vec::from_iter(alike.iter().map(|lie| machine(lie.server)));
        let others_are_healthy = now.problems.iter().all(|it| it.server == alike[0].server);
        let steps: &[Step] = match alike.len() == 1 && others_are_healthy {
            true => &[Step::Log, Step::Restart],
            false => &[Step::Log],
        };
        let what = liars::describe(alike).join("; ");
        all.push(Item::on_machines(&what, &advice, &machines, steps));
    }
    let advice = "compare the data with what your clients know; `difato cluster change \
                  --durability disk` prevents this";
    all.extend(now.loss().map(|what| Item::without_commands(&what, advice)));
    let open = without_wall(&now.walls).map(|who| format!("{who} no wall"));
    all.extend(open.map(|what| Item::without_commands(&what, SET_WALL)));
    all.extend(now.warnings.iter().map(Item::from));
    all
}

/// Where to read the message of the application's panic. A warning names the call and the remedy.
pub(crate) fn panics(now: &Snapshot, dir: &Path, servers: &[ServerAddresses]) -> Option<Item> {
    let panicked: Vec<_> = now.problems.iter().filter(|it| it.cause == Cause::Panicked).collect();
    let machine = |id: ServerId| Machine::new(now, id, dir, &servers[id.index()]);
    let machines: Vec<_> = panicked.iter().map(|problem| machine(problem.server)).collect();
    let advice = match machines.first()?.runner {
        // This folder does not show how the servers of this machine were started.
        Runner::ByHand => {
            "read the panic's message after `panicked at`, in the output of `difato server run`, \
             or in logs/guest-*.log in the folder of `difato cluster up`"
        }
        _ => "read the panic's message",
    };
    let what = finding::line(panicked.iter().map(|problem| &problem.why));
    Some(Item::on_machines(&what, advice, &machines, &[Step::Panic]))
}

/// A trial cluster that is not started needs one command, not one for each server.
fn nothing_runs_here(now: &Snapshot, dir: &Path, servers: &[ServerAddresses]) -> Option<Item> {
    let is_off = |(id, _): (ServerId, _)| {
        addresses::is_local(&servers[id.index()].trusted)
            && now.walls[id.index()].source != Source::Guard
            && now.problem(id).is_some_and(|problem| problem.cause == Cause::Silent)
    };
    let commands = vec![format!("difato cluster up {}", quote_path(dir))];
    let advice = "start the cluster; if it runs already, its logs show why its guests end";
    let item = Item { commands, ..Item::without_commands("no server answers", advice) };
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
    let what = "you need a restore only if the servers that are down cannot be started again";
    let advice = "in that case, save what the others have, and see \"Restore a backup\" in \
                  docs/tasks/restore.md; if their logs say that the guests keep ending, take the \
                  steps that the logs name instead";
    let save = format!("difato backup --dir {} --ssh --allow-stale last.backup", quote_path(dir));
    let item = Item { commands: vec![save], ..Item::without_commands(what, advice) };
    (silent_servers(now) > now.f()).then_some(item)
}

/// A template of the advice, and the steps for each machine.
fn remedy(now: &Snapshot, cause: Cause, runner: Runner) -> (&'static str, &'static [Step]) {
    use Step::{Log, Restart, Run};
    match cause {
        Cause::Silent if runner == Runner::Unit && silent_servers(now) <= now.f() => (
            "read <the|each> server's log, and restart the server unless it is back within a \
             minute; if it runs but does not answer, check the firewall; to replace a lost \
             machine, see \"Change the servers\" in docs/tasks/new-keys.md",
            &[Log, Restart],
        ),
        Cause::Silent | Cause::HostStopped => (
            "read <the|each> server's log, and start the server unless it is back within a minute",
            &[Log, Restart],
        ),
        Cause::Crashes => ("<its|their> guests keep crashing; the log shows how", &[Log]),
        Cause::WrongKey => ("use this cluster's current cluster.toml and keys/operator.key", &[]),
        Cause::HostStalled if runner != Runner::VirtualMachine => (
            "a server restarts a host agent that hangs for 30 s; if this lasts, look for disk \
             errors",
            &[Run("dmesg -l err"), Log],
        ),
        Cause::HostStalled | Cause::DiskHangs => {
            ("look for disk errors, and for a suspended process", &[Run("dmesg -l err"), Log])
        }
        Cause::Recovering => ("the recovery goes on by itself once all other hosts run", &[]),
        Cause::CatchingUp => ("wait; `difato status --verbose` shows the progress", &[]),
        Cause::Incomplete => (
            "a correct guest always reports that counter; read <the|each> server's log, and \
             restart it",
            &[Log, Restart],
        ),
        Cause::CutOff => ("check the network and the firewall between the hosts", &[Log]),
        Cause::NoSnapshots => {
            ("free disk space, or raise `disk` in <its|their> server.toml", &[Run("df -h"), Log])
        }
        Cause::NotVoting if now.orders.is_err() => ("<it waits|they wait> for the others", &[]),
        Cause::NotVoting => (
            "<it|each> comes back by itself, normally within 40 s; if this lasts over 10 minutes, \
             read its log",
            &[Log],
        ),
        Cause::Stuck => (
            "read <the|each> server's log, and check its processor and its network; if a restart \
             does not help, see \"A server is stuck\" in docs/tasks/disk-snapshots.md",
            &[Log, Restart],
        ),
        Cause::Retired | Cause::OtherHistory | Cause::Panicked => ("", &[]),
    }
}

/// Something to do on a server's machine.
#[derive(Clone, Copy)]
enum Step {
    Log,
    /// Prints the last panic in the guest's log.
    Panic,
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
            status.is_some_and(|status| has_script(now.walls[id.index()], status))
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

    fn command(&self, step: Step) -> Option<String> {
        let Machine { id, runner, dir, .. } = self;
        // Rust prints the place, and then the message, which has three lines after `assert_eq!`.
        let (find, last) = ("grep -a -A 3 'panicked at'", "tail -n 4");
        let command = match (step, runner) {
            (Step::Panic, Runner::ClusterUp) => {
                format!("{find} {dir}/logs/guest-{id}.log | {last}")
            }
            (Step::Panic, Runner::Unit) => {
                format!("journalctl -n 1000 -u difato-server | {find} | {last}")
            }
            (Step::Panic, Runner::VirtualMachine) => {
                format!("cat -v /var/log/difato/guest-{id}.log | {find} | {last}")
            }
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
            (Step::Log | Step::Panic, Runner::ByHand) | (Step::Restart, Runner::ClusterUp) => {
                return None;
            }
        };
        Some(self.on_host(command))
    }

    fn on_host(&self, command: String) -> String {
        match self.runner {
            Runner::Unit => format!("ssh {} sudo {command}", self.host),
            _ => command,
        }
    }
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;
    use crate::health::{StatusReport, can_order};

    fn items(network: &str, reports: [StatusReport; 3]) -> Vec<Item> {
        let servers = [0, 1, 2].map(|id| {
            let address = format!("{network}.{}:7000", id + 1).parse().unwrap();
            ServerAddresses { id, trusted: address, payload: address }
        });
        let orders = can_order(1, &reports);
        let now = Snapshot::new(reports.to_vec(), orders, vec![false; 3], &[]);
        find(&now, &[], Path::new("my c"), &servers)
    }

    fn commands(network: &str, reports: [StatusReport; 3]) -> Vec<String> {
        items(network, reports).into_iter().flat_map(|item| item.commands).collect()
    }

    #[test]
    fn three_full_disks_make_one_item_with_each_command_once() {
        let full = || Ok(reporting(&[("snapshots_fail", 1)]));
        let all = items("10.0.0", [full(), full(), full()]);
        let [item] = &all[..] else { panic!("{all:?}") };
        assert_eq!(item.what, "servers 0, 1, 2 cannot store snapshots (see their guests' logs)");
        assert_eq!(item.advice, "free disk space, or raise `disk` in their server.toml");
        assert_eq!(item.commands[4], "ssh 10.0.0.3 sudo df -h");
        assert_eq!(commands("127.0.1", [full(), full(), full()]), ["df -h"]);
    }

    #[test]
    fn the_advice_for_silent_servers_begins_with_what_to_do() {
        let (down, up) = (|| Err(StatusError::TimedOut), || Ok(reporting(&[("wall", 1)])));
        let one = items("10.0.0", [up(), down(), up()]);
        assert!(one[0].advice.starts_with("read the server's log, and restart"), "{one:?}");
        let two = items("10.0.0", [up(), down(), down()]);
        assert!(two[0].advice.starts_with("read each server's log, and start"), "{two:?}");
        assert!(two[1].what.starts_with("you need a restore only if"), "{two:?}");
    }

    #[test]
    fn the_steps_for_another_history_keep_its_files_and_begin_with_absent_servers() {
        let naming = |hosts| Ok(reporting(&[("wall", 1), ("host_differs_from", hosts)]));
        let steps = commands("10.0.0", [naming(0b010), naming(0b101), naming(0b010)]);
        let starts = [
            "systemctl stop difato-server",
            "mkdir -p -m 700 /var/lib/difato-server/kept-",
            "mv --backup=t /var/lib/difato-server/registers/1 /var/lib/difato-server/kept-",
            "mv --backup=t /var/lib/difato-server/snapshots/1.disk /var/lib/difato-server/kept-",
            "systemctl restart difato-server",
        ];
        assert_eq!(steps.len(), starts.len());
        for (step, start) in steps.iter().zip(starts) {
            assert!(step.starts_with(&format!("ssh 10.0.0.2 sudo {start}")), "{step}");
        }
        let all = items("10.0.0", [naming(0b010), naming(0b001), Err(StatusError::TimedOut)]);
        assert!(all[0].advice.starts_with("start the servers"), "{all:?}");
    }

    #[test]
    fn a_panic_leads_to_its_message_and_not_to_a_restart() {
        let panicked = || Ok(reporting(&[("wall", 1), ("has_panicked", 1)]));
        let all = items("10.0.0", [panicked(), panicked(), panicked()]);
        assert_eq!(all[0].what, "the application has panicked on servers 0, 1, 2");
        assert_eq!(
            all[0].commands[1],
            "ssh 10.0.0.2 sudo journalctl -n 1000 -u difato-server | grep -a -A 3 'panicked at' \
             | tail -n 4"
        );
        assert_eq!(all.iter().flat_map(|item| &item.commands).count(), 3, "{all:?}");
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
