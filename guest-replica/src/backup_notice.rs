//! What a host's daily backup tells the operator. It writes a few words into the header of the
//! write file, and the guest copies them into its status. So they are only as true as that guest,
//! and the host never reads them back.

use std::sync::atomic::Ordering::Relaxed;

use shared_registers::layout::write;
use shared_registers::words::Words;

/// The first of these words. They follow those of the guard.
pub const FIRST_WORD: usize = write::BACKUP_NOTICE;
/// The status counters, in the order of the words.
pub const COUNTERS: [&str; write::BACKUP_NOTICE_WORDS] =
    ["backup_mode", "backup_at_ms", "backup_shipped_at_ms", "backup_failure"];

pub(crate) fn counters(header: &impl Words) -> [(&'static str, u64); COUNTERS.len() + 1] {
    std::array::from_fn(|i| match COUNTERS.get(i) {
        Some(name) => (*name, header.load(FIRST_WORD + i, Relaxed)),
        None => ("backup_period_ms", header.load(write::BACKUP_PERIOD, Relaxed)),
    })
}
