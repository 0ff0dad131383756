//! Makes the syncs of the read file visible. Each sync goes through [`timed`], which marks it in
//! the file's header. The guest thus sees a slow sync even while this process waits for it.

use std::io;
use std::sync::atomic::Ordering::{self, Relaxed};
use std::time::{Duration, Instant};

use shared_registers::layout::read;
use shared_registers::limits::{AHEAD_FROM_US, SLOW_SYNC_MS};
use shared_registers::words::{MappedReadWrite, Words, WordsMut};

/// Runs `sync`. `word` is the calling thread's word of [`read::SYNCING`].
pub(crate) fn timed<T>(file: &MappedReadWrite, word: usize, sync: impl FnOnce() -> T) -> T {
    let began = Instant::now();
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

/// The read file of the main thread, whose syncs are [`timed`]. All else is passed on.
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
        // Small steps make this follow the median, whatever a single sync takes.
        let usual = self.0.load(read::USUAL_SYNC, Relaxed).min(u32::MAX.into());
        let step = usual / 8 + AHEAD_FROM_US / 16;
        let took = began.elapsed().as_micros() as u64;
        self.0.store(
            read::USUAL_SYNC,
            took.clamp(usual.saturating_sub(step), usual + step),
            Relaxed,
        );
        result
    }
    fn clear(&self, start: usize, count: usize) {
        self.0.clear(start, count);
    }
    fn copy_in(&self, start: usize, bytes: &[u8]) {
        self.0.copy_in(start, bytes);
    }
}
