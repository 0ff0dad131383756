//! Lets a guest lock itself into the sandbox, and lets its guard verify that (W2, W3).
//!
//! The *guest* is the process of a server that an attacker may control, and the *guard* is the
//! trusted process that starts it. The guest's program needs files and threads to start up, so it
//! sets the seccomp filter on itself afterwards. It must do so before it reads anything that an
//! attacker may have written. The filter cannot be removed, and the guard hands out no descriptor
//! until `/proc` shows the filter.
//!
//! The sandbox's guarantee rests on the filter alone. Giving up root and entering Landlock are a
//! second line of defence.
//!
//! `docs/internals/protocol` has the rules that labels such as W3 name, and a glossary.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::thread;

use landlock::{ABI, Access, AccessFs, AccessNet, Ruleset, RulesetAttr, Scope};
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid, geteuid, getppid, setgid, setgroups, setuid};

use super::filter;
use crate::process::exit_with_parent;

/// The user and the group `nobody`.
const NOBODY: u32 = 65534;

/// Gives up root, and enters a Landlock ruleset that allows nothing. Call this before any other
/// thread starts. Nothing relies on either step, and each is skipped where the system lacks it.
pub fn drop_rights() -> io::Result<()> {
    if geteuid().is_root() {
        // The parent is noted first, so that its exit during the next step is noticed.
        let guard = getppid().as_raw();
        // These calls may fail, because a user namespace may have no other id.
        let _ = (setgroups(&[]), setgid(Gid::from_raw(NOBODY)), setuid(Uid::from_raw(NOBODY)));
        // A change of the ids clears the signal that kills the guest when its guard exits.
        exit_with_parent(guard, Signal::SIGKILL).map_err(io::Error::other)?;
    }
    let _ = Ruleset::default()
        .handle_access(AccessFs::from_all(ABI::V6))
        .and_then(|rules| rules.handle_access(AccessNet::from_all(ABI::V6)))
        .and_then(|rules| rules.scope(Scope::from_all(ABI::V6))?.create()?.restrict_self());
    Ok(())
}

/// Puts the filter on all threads of this process, for good.
///
/// The process may punch holes into files from the offset `holes_from` on, to free blocks of its
/// disk. The offset must be past the end of the write file, which the guest shares with the host
/// agent, and whose blocks the agent has reserved.
pub fn lock(holes_from: Option<u64>) -> io::Result<()> {
    let from = holes_from.unwrap_or(u64::MAX);
    seccompiler::apply_filter_all_threads(&filter::for_this_process(from)?)
        .map_err(io::Error::other)
}

/// Whether a child has locked itself, which shows in having more filters than the guard. `Seccomp:
/// 2` would prove nothing, because systemd and containers set filters of their own.
pub(super) fn is_locked(pid: u32) -> bool {
    let count = |of: &str| filters(&fs::read_to_string(format!("/proc/{of}/status")).ok()?);
    count(&pid.to_string()).zip(count("thread-self")).is_some_and(|(child, own)| child > own)
}

/// The number of seccomp filters in the text of a `/proc/PID/status`. Linux shows it from 5.9 on.
fn filters(status: &str) -> Option<u32> {
    status.lines().find_map(|line| line.strip_prefix("Seccomp_filters:")?.trim().parse().ok())
}

/// Checks that a guest can lock itself here, and that the guard can see it. The error says why not.
///
/// A filter cannot be removed, so the check sets it on a thread of its own, which then ends.
pub fn check_kernel() -> Result<(), String> {
    let attempt = || {
        // With another namespace's `/proc`, `is_locked` would look at the wrong process.
        if fs::read_link("/proc/self")?.as_os_str() != std::process::id().to_string().as_str() {
            return Err(io::Error::other("/proc shows another process namespace"));
        }
        // The file is opened now, because the filter forbids opening files.
        let status = File::open("/proc/thread-self/status")?;
        let count = || {
            let mut text = vec![0; 16 << 10];
            let len = status.read_at(&mut text, 0).ok()?;
            filters(&String::from_utf8_lossy(&text[..len]))
        };
        let before = count();
        seccompiler::apply_filter(&filter::for_this_process(u64::MAX)?)
            .map_err(io::Error::other)?;
        (count() > before).then_some(()).ok_or(io::Error::other("it needs Linux 5.9 or newer"))
    };
    let tried = thread::spawn(attempt).join().expect("the attempt does not panic");
    tried.map_err(|why| format!("this kernel cannot lock a guest into the sandbox ({why})"))
}
