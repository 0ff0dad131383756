//! A watchdog for the *host agent*, the trusted process that keeps a server's logs on disk (U6).
//!
//! A restart cures an agent that is stuck, but not one that waits for a slow disk: its successor
//! would wait for the same disk. So the guard watches a number that a running agent keeps changing
//! in a shared file, and asks `/proc` why the agent is quiet before it calls the silence a hang.
//!
//! `docs/internals/protocol` has the rules that labels such as U6 name, and a glossary.

use std::fs;
use std::time::Duration;

use shared_registers::layout::{hint_word, read};

use crate::limits::LONGEST_GAP;
use crate::replacement::Replacement;
use crate::silence::Silence;

/// A number that changes whenever a running host agent exchanges its logs' lengths with the other
/// hosts, and with each of its syncs.
///
/// The number mixes two words of the read file's header. The shift keeps their changes from
/// cancelling out. It drops high bits, which is harmless because only a change matters.
pub(crate) fn pulse(core: &Replacement) -> u64 {
    core.watch.header(hint_word(core.me, read::SILENCE)) ^ core.watch.header(read::SYNCING[0]) << 32
}

/// Returns true once if the host agent with this process id hangs.
pub(crate) fn hangs(silence: &mut Silence, now: Duration, core: &Replacement, pid: u32) -> bool {
    let status = || fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    // `/proc` is read only when it could matter, because this runs many times a second.
    let is_quiet = silence.quiet.is_none_or(|quiet| quiet > LONGEST_GAP);
    let status = if is_quiet { status() } else { String::new() };
    // State `D` is a wait in the kernel, usually for a disk. No signal ends it, and the next agent
    // would wait for the same disk.
    if status.contains("\nState:\tD") {
        silence.end();
    }
    let is_stopped = status.contains("\nState:\tT");
    // Before its first pulse the agent checks its files, which may take any time, so the timer is
    // still off. A stopped agent checks nothing, so its timer starts now.
    silence.quiet = silence.quiet.or(is_stopped.then_some(Duration::ZERO));
    // The word is odd during a sync. A sync gets more time, but not in an agent that is stopped.
    let syncs = core.watch.header(read::SYNCING[0]) % 2 == 1 && !is_stopped;
    silence.hangs(now, pulse(core), syncs)
}
