//! What `/proc` shows of other processes.
//!
//! With `hidepid`, it hides a process of this user that is setgid, has a file capability or is not
//! dumpable. A process that `/proc` lacks may therefore still run, and only the kernel can tell.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::AsFd;
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::kill;
use nix::unistd::Pid;
use rustix::process::{PidfdFlags, pidfd_open};

/// One read of this size gets all of `/proc/PID/stat`.
const STAT_BYTES: usize = 2048;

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
    walk(root, spared, |pid| {
        let mut children = by_parent.remove(&pid).unwrap_or_default();
        children.extend(listed_children(pid).unwrap_or_default());
        children
    })
}

/// Like [`descendants`], but reads nothing about other processes. It can miss one whose sibling
/// exits meanwhile. Returns `None` if the children of a running process are not listed.
pub(super) fn listed_descendants(root: Pid, spared: &[Pid]) -> Option<Vec<Pid>> {
    let mut is_complete = true;
    let running = walk(root, spared, |pid| {
        let children = listed_children(pid);
        is_complete &= children.is_some() || !runs(pid);
        children.unwrap_or_default()
    });
    is_complete.then_some(running)
}

fn walk(root: Pid, spared: &[Pid], mut children_of: impl FnMut(Pid) -> Vec<Pid>) -> Vec<Pid> {
    let mut seen: HashSet<Pid> = spared.iter().copied().chain([root]).collect();
    let (mut running, mut open) = (Vec::new(), vec![root]);
    while let Some(pid) = open.pop() {
        running.extend((pid != root && runs(pid)).then_some(pid));
        open.extend(children_of(pid).into_iter().filter(|child| seen.insert(*child)));
    }
    running
}

/// These lists also name hidden children. Not every kernel has them, and no hidden parent does.
fn listed_children(parent: Pid) -> Option<Vec<Pid>> {
    let mut children: Option<Vec<Pid>> = None;
    for thread in fs::read_dir(format!("/proc/{parent}/task")).ok()?.flatten() {
        if let Ok(list) = fs::read_to_string(thread.path().join("children")) {
            children.get_or_insert_default().extend(list.split_whitespace().filter_map(parse_pid));
        }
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
    match exits_within(pid, Duration::ZERO) {
        Some(has_exited) => !has_exited,
        // Before Linux 5.3, a hidden process counts until its parent has reaped it.
        None => kill(pid, None) != Err(Errno::ESRCH),
    }
}

/// Waits for a process to exit. Returns `None` if it is reaped, or the kernel cannot wait for it.
pub(super) fn exits_within(pid: Pid, limit: Duration) -> Option<bool> {
    let fd = pidfd_open(rustix::process::Pid::from_raw(pid.as_raw())?, PidfdFlags::empty()).ok()?;
    let limit = PollTimeout::try_from(limit).ok()?;
    // It becomes readable when the process exits.
    Some(poll(&mut [PollFd::new(fd.as_fd(), PollFlags::POLLIN)], limit) == Ok(1))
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
    let mut stat = [0; STAT_BYTES];
    let length = File::open(format!("/proc/{pid}/stat")).ok()?.read(&mut stat).ok()?;
    let stat = String::from_utf8_lossy(&stat[..length]);
    // The name before the last parenthesis may hold anything.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_ascii_whitespace().take(20).collect();
    let (state, parent, threads) = (*fields.first()?, fields.get(1)?, *fields.get(17)?);
    // A process whose first thread has exited looks like a zombie.
    let runs = state != "Z" || threads != "1";
    let started = fields.get(19)?.parse().ok()?;
    Some(Status { parent: parse_pid(parent)?, runs, started })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::path::Path;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn both_searches_find_a_grandchild_and_its_exit_can_be_awaited() {
        // All three processes end when their input is closed.
        let script = "(sh -c 'echo $$; read line'; true); true";
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        let line = BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let (root, grandchild) = (Pid::from_raw(shell.id() as i32), parse_pid(&line).unwrap());

        let all = descendants(root, &[]);
        assert_eq!(all[1..], [grandchild]);
        let has_lists = Path::new("/proc/thread-self/children").exists();
        assert_eq!(listed_descendants(root, &all[..1]), has_lists.then(Vec::new));
        assert_eq!(listed_descendants(root, &[]), has_lists.then_some(all));

        assert_ne!(exits_within(root, Duration::ZERO), Some(true));
        drop(shell.stdin.take());
        assert_ne!(exits_within(root, Duration::from_secs(60)), Some(false));
        shell.wait().unwrap();
    }
}
