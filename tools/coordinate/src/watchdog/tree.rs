//! The descendants of this process, by `/proc`. Unlike a process group, they cannot be left.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

/// The pause before we look again whether killed processes are gone.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The processes that this one starts from now on, with their descendants.
pub(super) struct Tree {
    /// Earlier descendants, such as those of a shell that has run this program with `exec`.
    strangers: Vec<Pid>,
}

/// How many processes were signalled.
#[derive(Default)]
pub(super) struct Signalled {
    pub(super) reached: usize,
    /// They belong to another user.
    refused: usize,
}

impl Tree {
    /// Makes this process the parent of every descendant whose own parent exits.
    pub(super) fn adopt_orphans() -> Result<Tree> {
        let this = Pid::this().to_string();
        ensure!(
            fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&this)),
            "/proc does not show this process, so the command could not be stopped; mount /proc"
        );
        prctl::set_child_subreaper(true).context("cannot keep track of child processes")?;
        Ok(Tree { strangers: Tree { strangers: Vec::new() }.running() })
    }

    /// Parents come first, so that a script is stopped before it sees its current step end.
    fn running(&self) -> Vec<Pid> {
        let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        if waitid(Id::All, peek) == Err(Errno::ECHILD) {
            return Vec::new();
        }
        descendants(Pid::this(), &self.strangers)
    }

    /// Sends these signals to each process.
    pub(super) fn signal(&self, signals: &[Signal]) -> Signalled {
        let mut signalled = Signalled::default();
        for pid in self.running() {
            match signals.iter().try_for_each(|signal| kill(pid, *signal)) {
                Err(Errno::EPERM) => signalled.refused += 1,
                // One that has just exited counts too, because it may have left a child.
                _ => signalled.reached += 1,
            }
        }
        signalled
    }

    /// Kills all processes and waits until they are gone. Returns how many may not be signalled.
    pub(super) fn kill(&self) -> usize {
        // One pass can miss a process whose parent exits meanwhile.
        let mut was_empty = false;
        loop {
            let Signalled { reached, refused } = self.signal(&[Signal::SIGKILL]);
            if reached > 0 {
                std::thread::sleep(POLL_INTERVAL);
            } else if was_empty {
                return refused;
            }
            was_empty = reached == 0;
        }
    }
}

/// The running descendants of `root`, parents first, without the `spared` ones and theirs.
pub(super) fn descendants(root: Pid, spared: &[Pid]) -> Vec<Pid> {
    let mut children: HashMap<Pid, Vec<(Pid, bool)>> = HashMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
        if let Some(pid) = pid.map(Pid::from_raw).filter(|pid| !spared.contains(pid))
            && let Some(Status { parent, runs, .. }) = status(pid)
        {
            children.entry(parent).or_default().push((pid, runs));
        }
    }
    let (mut running, mut open) = (Vec::new(), vec![(root, false)]);
    while let Some((pid, runs)) = open.pop() {
        running.extend(runs.then_some(pid));
        open.extend(children.remove(&pid).unwrap_or_default());
    }
    running
}

/// What `/proc` says about a process.
pub(super) struct Status {
    parent: Pid,
    pub(super) runs: bool,
    /// In clock ticks since the boot.
    pub(super) started: u64,
}

pub(super) fn status(pid: Pid) -> Option<Status> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name before the last parenthesis may hold anything.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let (state, parent, threads) = (*fields.first()?, fields.get(1)?, *fields.get(17)?);
    // A process whose first thread has exited looks like a zombie.
    let runs = state != "Z" || threads != "1";
    let started = fields.get(19)?.parse().ok()?;
    Some(Status { parent: Pid::from_raw(parent.parse().ok()?), runs, started })
}
