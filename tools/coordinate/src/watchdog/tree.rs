//! The descendants of this process. Unlike a process group, they cannot be left.
//!
//! `/proc` finds most of them. The others become children of this process once their parents are
//! killed, and `waitid` sees every child.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;

use super::procfs::{descendants, exits_within, listed_descendants, runs};

/// The pause before we look again whether killed processes are gone.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Killed processes get this many times a search's duration to exit, before the next search. When
/// many locks are lost at once, constant searches would leave them no processor to exit on.
const WAIT_PER_SEARCH: u32 = 100;
/// The limit of that wait.
const LONGEST_WAIT: Duration = Duration::from_secs(5);
/// No process id of Linux is higher.
const MAX_PID: i32 = 1 << 22;

/// The processes that this one starts from now on, with their descendants.
pub(super) struct Tree {
    /// Earlier descendants, such as those of a shell that has run this program with `exec`.
    strangers: Vec<Pid>,
}

/// Which processes were signalled.
#[derive(Default)]
pub(super) struct Signalled {
    pub(super) reached: Vec<Pid>,
    /// They belong to another user.
    refused: Vec<Pid>,
}

impl Signalled {
    fn send(&mut self, pid: Pid, signals: &[Signal]) {
        match signals.iter().try_for_each(|signal| kill(pid, *signal)) {
            Err(Errno::EPERM) if self.refused.contains(&pid) => {}
            Err(Errno::EPERM) => self.refused.push(pid),
            // One that has just exited counts too, because it may have left a child.
            _ => self.reached.push(pid),
        }
    }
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
        if peek(Id::All) == Err(Errno::ECHILD) {
            return Vec::new();
        }
        let mut running = listed_descendants(Pid::this(), &self.strangers)
            .unwrap_or_else(|| descendants(Pid::this(), &self.strangers));
        if running.is_empty() && peek(Id::All) == Ok(WaitStatus::StillAlive) {
            running.extend(self.search_children().next());
        }
        running
    }

    /// Finds the running children without `/proc`. Ids are given out in rising order, and wrap
    /// around. Trying all of them takes seconds.
    fn search_children(&self) -> impl Iterator<Item = Pid> {
        let this = Pid::this().as_raw();
        let ids = (this..=MAX_PID).chain(1..this).map(Pid::from_raw);
        let children = ids.filter(|pid| peek(Id::Pid(*pid)) != Err(Errno::ECHILD));
        children.filter(|pid| !self.strangers.contains(pid) && runs(*pid))
    }

    /// Sends these signals to each process.
    pub(super) fn signal(&self, signals: &[Signal]) -> Signalled {
        let mut signalled = Signalled::default();
        self.running().into_iter().for_each(|pid| signalled.send(pid, signals));
        signalled
    }

    /// Kills all processes, waits until they are gone, and reaps every child. Returns those that
    /// may not be signalled.
    pub(super) fn kill(&self) -> Vec<Pid> {
        // One pass can miss a process whose parent exits meanwhile.
        let mut was_empty = false;
        loop {
            let began = Instant::now();
            let mut signalled = self.signal(&[Signal::SIGKILL]);
            // With a survivor, `waitid` no longer tells whether there are hidden children too.
            let lists_children = || Path::new("/proc/thread-self/children").exists();
            if was_empty && !signalled.refused.is_empty() && !lists_children() {
                self.search_children().for_each(|pid| signalled.send(pid, &[Signal::SIGKILL]));
            }
            let Signalled { reached, refused } = signalled;
            if !reached.is_empty() {
                await_exits(&reached, (began.elapsed() * WAIT_PER_SEARCH).min(LONGEST_WAIT));
            }
            let is_empty = !reap() && reached.is_empty();
            if is_empty && was_empty {
                return refused;
            }
            was_empty = is_empty;
        }
    }
}

/// Pauses, and waits at most `limit` for these processes to exit.
fn await_exits(pids: &[Pid], limit: Duration) {
    let began = Instant::now();
    std::thread::sleep(POLL_INTERVAL);
    for pid in pids {
        exits_within(*pid, limit.saturating_sub(began.elapsed()));
    }
}

/// The state of one child or of any. It reaps none.
fn peek(children: Id<'_>) -> nix::Result<WaitStatus> {
    waitid(children, WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT)
}

/// Reaps the children that have exited. Returns whether there were any.
fn reap() -> bool {
    let reap_one = || waitpid(None, Some(WaitPidFlag::WNOHANG));
    let mut reaped = false;
    // `nix` returns another error for a child that a real-time signal has ended.
    while !matches!(reap_one(), Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD)) {
        reaped = true;
    }
    reaped
}
