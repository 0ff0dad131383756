//! One machine: a network namespace at a switch, a disk, a boot id, and `difato server run`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::{Process, children_of, runs};
use testing::processes::{path, until, until_ok, wall};

use super::{file, network, shell};
use crate::disk::Disk;

/// Room for the default rings and for snapshots. The image has holes.
const DISK_BYTES: u64 = 4 << 30;
/// Lines of the log that a failure prints.
const LOG_LINES: usize = 60;

/// A child of the guard.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Guest,
    Host,
}

pub(super) struct Machine {
    pub(super) id: usize,
    guard: Option<Process>,
    disk: Disk,
}

impl Machine {
    pub(super) fn install(id: usize, rejuvenate: Option<Duration>) -> Machine {
        let disk = Disk::with_bytes(DISK_BYTES);
        let (dir, machine) = (disk.cluster(), Machine { id, guard: None, disk });
        let dir = path(&dir);
        fs::hard_link(file("difato"), machine.program()).unwrap();
        machine.plug_in();
        shell(&format!(
            "./difato server export --dir c --id {id} |
             ip netns exec m{id} ./difato server install - --dir {dir}"
        ));
        if let Some(seconds) = rejuvenate.map(|period| period.as_secs()) {
            let settings = format!("{dir}/server.toml");
            shell(&format!("echo 'rejuvenate = \"{seconds}s\"' >>{settings}; sync {settings}"));
        }
        machine.unplug();
        machine
    }

    /// The file from which the guard starts its children.
    pub(super) fn program(&self) -> PathBuf {
        file(&format!("difato-{}", self.id))
    }

    pub(super) fn port(&self) -> String {
        format!("m{}", self.id)
    }

    fn plug_in(&self) {
        shell(&format!("cat /proc/sys/kernel/random/uuid >boot-{}", self.id));
        network::plug_in(&self.port(), self.id);
    }

    fn unplug(&self) {
        shell(&format!("ip link delete m{0}; ip netns delete m{0}", self.id));
    }

    pub(super) fn is_on(&self) -> bool {
        self.guard.is_some()
    }

    pub(super) fn boot(&mut self) {
        boot_all([self]);
    }

    pub(super) fn start_server(&mut self) {
        let script = "mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\"";
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.port(), "sh", "-c", script]);
        command.args([file(&format!("boot-{}", self.id)), self.program()]);
        command.args(["server", "run", "--dir"]).arg(self.disk.cluster());
        command.env("LD_PRELOAD", file("slow.so"));
        command.env("SLOW_DISK", file(&format!("slow-{}-", self.id)));
        self.guard = Some(Process::logged(&mut command, &self.log_file()));
    }

    /// Each sync of its host agent takes that much longer.
    pub(super) fn delay_syncs(&self, delay: Duration) {
        for call in ["msync", "fdatasync"] {
            let setting = file(&format!("slow-{}-{call}", self.id));
            fs::write(setting, delay.as_millis().to_string()).unwrap();
        }
    }

    /// Stops the guard and its children, and returns their ids.
    fn freeze(&self) -> Vec<i32> {
        let guard = self.guard.as_ref().unwrap();
        guard.suspend();
        let mut all = Vec::from_iter(children_of(guard.pid()).into_iter().map(|(pid, _)| pid));
        signal(&all, Signal::SIGSTOP);
        all.push(guard.pid());
        all
    }

    pub(super) fn kill_server(&mut self) {
        let all = self.freeze();
        signal(&all, Signal::SIGKILL);
        until("the server's processes end", || !all.iter().any(|pid| runs(*pid)));
        self.guard = None;
    }

    /// Waits until that process runs.
    pub(super) fn pid(&self, part: Part) -> i32 {
        let words = match part {
            Part::Guest => wall::guest_words(),
            Part::Host => "host-agent",
        };
        until_ok(&format!("machine {} runs its {part:?}", self.id), || {
            let all = children_of(self.guard.as_ref().unwrap().pid());
            let found = all.iter().find(|(_, arguments)| arguments.contains(words));
            found.map(|(pid, _)| *pid).ok_or_else(|| format!("{all:?}"))
        })
    }

    /// Whether its guest is the faulty build.
    pub(super) fn has_a_liar(&self) -> bool {
        let mut children = self.guard.iter().flat_map(|guard| children_of(guard.pid()));
        children.any(|(_, arguments)| arguments.starts_with(path(&file("faulty"))))
    }

    /// How often its guest was replaced by the schedule.
    pub(super) fn turns_taken(&self) -> usize {
        self.log().matches("it is its turn").count()
    }

    fn log_file(&self) -> PathBuf {
        file(&format!("log-{}", self.id))
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log_file()).unwrap_or_default()).into_owned()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let lines = Vec::from_iter(log.lines());
            let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            eprintln!("--- machine {}\n{end}", self.id);
        }
    }
}

/// Their servers start at the same moment.
pub(super) fn boot_all<'a>(machines: impl IntoIterator<Item = &'a mut Machine>) {
    let machines = Vec::from_iter(machines);
    machines.iter().for_each(|machine| machine.plug_in());
    machines.into_iter().for_each(Machine::start_server);
}

/// They stop at the same moment, close no connection, and lose what their disks have not got.
pub(super) fn cut_power(machines: &mut [Machine]) {
    machines.iter().for_each(|machine| _ = machine.freeze());
    for machine in machines {
        machine.unplug();
        machine.kill_server();
        machine.disk = machine.disk.after_power_failure();
    }
}

/// A process may have ended meanwhile, since guests are replaced.
pub(super) fn signal(pids: &[i32], signal: Signal) {
    pids.iter().for_each(|pid| _ = kill(Pid::from_raw(*pid), signal));
}
