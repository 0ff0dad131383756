//! Makes the syncs of the read file, the memory that a host shares with its guest, visible.
//!
//! A host is silent while it waits for its disk, and would look as if it hung. So each sync goes
//! through [`timed`], which marks it in the file's header, where the guest and the watchdog see it.
//! As in a sequence lock, a thread's word is odd exactly while its sync runs, and new for each
//! sync.
//!
//! `docs/internals/protocol` has the rules that labels such as Y1 name, and a glossary.

use std::io;
use std::sync::atomic::Ordering::{self, Relaxed};
use std::time::{Duration, Instant};

use shared_registers::layout::read;
use shared_registers::limits::{AHEAD_FROM_US, SLOW_SYNC_MS};
use shared_registers::words::{MappedReadWrite, Words, WordsMut};

/// Runs `sync`. `word` is the calling thread's word of [`read::SYNCING`].
pub(crate) fn timed<T>(file: &MappedReadWrite, word: usize, sync: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    // `| 1` makes the word odd even if a killed agent has left it odd.
    let running = file.load(word, Relaxed).wrapping_add(1) | 1;
    file.store(word, running, Relaxed);
    let result = sync();
    file.store(word, running.wrapping_add(1), Relaxed);
    let took = began.elapsed();
    if took >= Duration::from_millis(SLOW_SYNC_MS) {
        file.store(read::SLOW_SYNC, took.as_micros() as u64, Relaxed);
    }
    result
}

/// The read file of the main thread, whose syncs are [`timed`]. All other calls pass through.
pub(crate) struct TimedFile(pub(crate) MappedReadWrite);

impl Words for TimedFile {
    fn len(&self) -> usize {
        self.0.len()
    }
    fn load(&self, index: usize, order: Ordering) -> u64 {
        self.0.load(index, order)
    }
    fn copy_out(&self, start: usize, count: usize, out: &mut Vec<u8>) {
        self.0.copy_out(start, count, out);
    }
}

impl WordsMut for TimedFile {
    fn store(&self, index: usize, value: u64, order: Ordering) {
        self.0.store(index, value, order);
    }
    fn sync(&self) -> io::Result<()> {
        timed(&self.0, read::SYNCING[0], || self.0.sync())
    }
    fn sync_part(&self, from: u64, to: u64) -> io::Result<()> {
        let began = Instant::now();
        let result = timed(&self.0, read::SYNCING[0], || self.0.sync_range(from, to));
        // The usual duration decides whether sending a proposal ahead of its sync pays (Y1). It
        // moves by a bounded step, so that it follows the median and ignores a single slow sync.
        // The constant part of the step lets it rise from zero.
        let usual = self.0.load(read::USUAL_SYNC, Relaxed).min(u32::MAX.into());
        let step = usual / 8 + AHEAD_FROM_US / 16;
        let took = began.elapsed().as_micros() as u64;
        let estimate = took.clamp(usual.saturating_sub(step), usual + step);
        self.0.store(read::USUAL_SYNC, estimate, Relaxed);
        result
    }
    fn clear(&self, start: usize, count: usize) {
        self.0.clear(start, count);
    }
    fn copy_in(&self, start: usize, bytes: &[u8]) {
        self.0.copy_in(start, bytes);
    }
}
