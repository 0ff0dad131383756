//! What `/proc` shows of other processes.
//!
//! With `hidepid`, it hides a process of this user that is setgid, has a file capability or is not
//! dumpable. A process that `/proc` lacks may therefore still run, and only the kernel can tell.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::fd::AsFd;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::kill;
use nix::unistd::Pid;
use rustix::process::{PidfdFlags, pidfd_open};

/// The running descendants of `root`, parents first, without the `spared` ones and theirs. A hidden
/// child of a hidden process is missing.
pub(super) fn descendants(root: Pid, spared: &[Pid]) -> Vec<Pid> {
    let mut by_parent: HashMap<Pid, Vec<Pid>> = HashMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Some(pid) = entry.file_name().to_str().and_then(parse_pid)
            && let Some(Status { parent, .. }) = status(pid)
        {
            by_parent.entry(parent).or_default().push(pid);
        }
    }
    let mut seen: HashSet<Pid> = spared.iter().copied().chain([root]).collect();
    let (mut running, mut open) = (Vec::new(), vec![root]);
    while let Some(pid) = open.pop() {
        running.extend((pid != root && runs(pid)).then_some(pid));
        let children = by_parent.remove(&pid).into_iter().flatten().chain(listed_children(pid));
        open.extend(children.filter(|child| seen.insert(*child)));
    }
    running
}

/// These lists also name hidden children. Not every kernel has them.
fn listed_children(parent: Pid) -> Vec<Pid> {
    let mut children = Vec::new();
    for thread in fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten() {
        let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.extend(list.split_whitespace().filter_map(parse_pid));
    }
    children
}

fn parse_pid(text: &str) -> Option<Pid> {
    text.parse().ok().map(Pid::from_raw)
}

/// Whether a process runs, even if it is hidden.
pub(super) fn runs(pid: Pid) -> bool {
    if let Some(status) = status(pid) {
        return status.runs;
    }
    let open = |pid| pidfd_open(pid, PidfdFlags::empty()).ok();
    match rustix::process::Pid::from_raw(pid.as_raw()).and_then(open) {
        // It becomes readable when the process exits.
        Some(fd) => {
            poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) != Ok(1)
        }
        // Before Linux 5.3, a hidden process counts until its parent has reaped it.
        None => kill(pid, None) != Err(Errno::ESRCH),
    }
}

/// What `/proc` says about a process.
pub(super) struct Status {
    parent: Pid,
    runs: bool,
    /// In clock ticks since the boot.
    pub(super) started: u64,
}

/// Returns `None` if the process is gone or hidden.
pub(super) fn status(pid: Pid) -> Option<Status> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name before the last parenthesis may hold anything.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let (state, parent, threads) = (*fields.first()?, fields.get(1)?, *fields.get(17)?);
    // A process whose first thread has exited looks like a zombie.
    let runs = state != "Z" || threads != "1";
    let started = fields.get(19)?.parse().ok()?;
    Some(Status { parent: parse_pid(parent)?, runs, started })
}
