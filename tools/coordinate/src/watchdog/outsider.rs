//! A watched process that the watchdog has not started.

use anyhow::Result;
use cluster_tools::error::bad_input;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use super::procfs::{descendants, runs, status};
use super::tree::POLL_INTERVAL;

/// Its start time tells it from a later process with the same id, unless `/proc` hides it.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Outsider {
    pid: i32,
    started: Option<u64>,
}

impl Outsider {
    /// Fails unless the process runs, and this user may kill it.
    pub(super) fn find(pid: i32) -> Result<Outsider> {
        let pid = Pid::from_raw(pid);
        let why = match (Outsider::running(pid), kill(pid, None)) {
            (_, Err(Errno::EPERM)) => "belongs to another user; run both as the same user",
            _ if pid == Pid::this() => "is this command itself; check its id",
            (Some(outsider), Ok(())) => return Ok(outsider),
            _ => "does not run; start it first, or check its id",
        };
        Err(bad_input(format!("the watchdog cannot watch process {pid}, which {why}")))
    }

    fn running(pid: Pid) -> Option<Outsider> {
        let started = status(pid).map(|status| status.started);
        runs(pid).then_some(Outsider { pid: pid.as_raw(), started })
    }

    pub(super) fn runs(&self) -> bool {
        let Some(now) = Outsider::running(Pid::from_raw(self.pid)) else { return false };
        now.started.zip(self.started).is_none_or(|(now, then)| now == then)
    }

    /// Returns whether the signal was sent.
    pub(super) fn signal(&self, signal: Option<Signal>) -> bool {
        self.runs() && kill(Pid::from_raw(self.pid), signal).is_ok()
    }

    /// Kills it with its descendants, and waits until they are gone. The watchdog and its `caller`
    /// may be among them, and are spared. Returns how many may still run: those that may not be
    /// signalled, and one for each hidden process, whose children may be hidden too.
    pub(super) fn kill(&self, caller: Pid) -> usize {
        let mut all = vec![*self];
        if self.signal(Some(Signal::SIGSTOP)) {
            let others = descendants(Pid::from_raw(self.pid), &[caller, Pid::this()]);
            all.extend(others.into_iter().filter_map(Outsider::running));
        }
        let is_hidden = |one: &&Outsider| status(Pid::from_raw(one.pid)).is_none() && one.runs();
        let hidden = all.iter().filter(is_hidden).count();
        while all.iter().filter(|one| one.signal(Some(Signal::SIGKILL))).count() > 0 {
            std::thread::sleep(POLL_INTERVAL);
        }
        hidden + all.iter().filter(|one| one.runs()).count()
    }
}
