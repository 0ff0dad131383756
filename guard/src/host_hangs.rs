//! Tells a host agent that hangs from one that waits for a slow disk (U6). Its read file and its
//! state in `/proc` go in.

use std::fs;
use std::time::Duration;

use shared_registers::layout::{hint_word, read};

use crate::limits::LONGEST_GAP;
use crate::replacement::Replacement;
use crate::silence::Silence;

/// A number that changes with each exchange of a running host agent, and with each of its syncs.
pub(crate) fn pulse(core: &Replacement) -> u64 {
    core.watch.header(hint_word(core.me, read::SILENCE)) ^ core.watch.header(read::SYNCING[0]) << 32
}

/// Returns true once if the host agent with this process id hangs.
pub(crate) fn hangs(silence: &mut Silence, now: Duration, core: &Replacement, pid: u32) -> bool {
    let status = || fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let is_quiet = silence.quiet.is_none_or(|quiet| quiet > LONGEST_GAP);
    let status = if is_quiet { status() } else { String::new() };
    // No signal ends a wait in the kernel, and the next agent would wait for the same disk.
    if status.contains("\nState:\tD") {
        silence.end();
    }
    let is_stopped = status.contains("\nState:\tT");
    // Before its first pulse it checks its files, which may take any time.
    silence.quiet = silence.quiet.or(is_stopped.then_some(Duration::ZERO));
    let syncs = core.watch.header(read::SYNCING[0]) % 2 == 1 && !is_stopped;
    silence.hangs(now, pulse(core), syncs)
}
