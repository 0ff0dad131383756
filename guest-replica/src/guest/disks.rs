//! Times the operations of a disk from outside, so that one that never ends is seen too.
//!
//! Each thread that waits for the disk has a word that is odd during an operation, and new for each
//! one. Samples of these words go in. Log lines and figures for the status come out.

use std::mem::replace;

use shared_registers::ids::Micros;
use shared_registers::limits::HUNG_SYNC_MS;

use crate::limits::{DISK_LOG_EVERY, DISK_MEMORY};

/// The operation of one thread.
#[derive(Clone, Copy, Default)]
struct Stopwatch {
    /// The last sample.
    word: Option<u64>,
    /// For how long the operation has run, at least.
    running: Option<Micros>,
}

impl Stopwatch {
    /// Returns the time of an operation that has ended.
    fn look(&mut self, word: Option<u64>, passed: Micros) -> Option<Micros> {
        let before = replace(&mut self.word, word);
        if before == word {
            self.running = self.running.map(|time| time.plus(passed));
            return None;
        }
        // A word that was odd from the start may be what a killed process left.
        let began = before.is_some() && word.is_some_and(|word| word % 2 == 1);
        replace(&mut self.running, began.then_some(Micros(0)))
    }
}

/// A disk that `THREADS` threads wait for.
pub(super) struct DiskWatch<const THREADS: usize> {
    /// An operation, in words for the log.
    what: String,
    slow: Micros,
    threads: [Stopwatch; THREADS],
    /// The longest operation of the current period of [`DISK_MEMORY`], and of the one before.
    longest: [Micros; 2],
    period_began: Micros,
    logged: Option<Micros>,
}

impl<const THREADS: usize> DiskWatch<THREADS> {
    pub(super) fn new(what: String, slow_ms: u64) -> Self {
        let (slow, threads) = (Micros::from_ms(slow_ms), [Stopwatch::default(); THREADS]);
        let (longest, period_began) = ([Micros(0); 2], Micros(0));
        DiskWatch { what, slow, threads, longest, period_began, logged: None }
    }

    /// Takes a sample, `passed` after the last one. There are no words while their process is gone.
    pub(super) fn look(&mut self, now: Micros, passed: Micros, words: Option<[u64; THREADS]>) {
        if now.since(self.period_began) >= DISK_MEMORY {
            (self.longest, self.period_began) = ([Micros(0), self.longest[0]], now);
        }
        let look =
            |(i, thread): (usize, &mut Stopwatch)| thread.look(words.map(|words| words[i]), passed);
        let ended = self.threads.iter_mut().enumerate().filter_map(look).max();
        self.longest[0] = self.longest[0].max(self.running());
        if let Some(time) = ended.filter(|time| *time >= self.slow) {
            self.log(now, "took", time);
        } else if self.hangs() {
            self.log(now, "has not ended after", self.running());
        }
    }

    fn log(&mut self, now: Micros, how: &str, time: Micros) {
        if self.logged.is_none_or(|at| now.since(at) >= DISK_LOG_EVERY) {
            self.logged = Some(now);
            tracing::warn!(
                "the disk is slow: {} {how} {} ms; check the disk, and what else writes to it",
                self.what,
                time.0 / 1_000
            );
        }
    }

    fn running(&self) -> Micros {
        self.threads.iter().filter_map(|thread| thread.running).max().unwrap_or_default()
    }

    /// Whether an operation has run for [`HUNG_SYNC_MS`], and still does.
    pub(super) fn hangs(&self) -> bool {
        self.running() >= Micros::from_ms(HUNG_SYNC_MS)
    }

    /// The longest recent operation, whether it has ended or not.
    pub(super) fn longest_ms(&self) -> u64 {
        self.longest[0].max(self.longest[1]).0 / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Shows the watch each word for that many milliseconds. Returns what it then reports.
    fn after(words: &[(Option<u64>, u64)]) -> (u64, bool) {
        let (mut watch, mut now) = (DiskWatch::new(String::new(), 500), Micros(0));
        let step = Micros::from_ms(10);
        for (word, ms) in words {
            for _ in 0..ms / 10 {
                now = now.plus(step);
                watch.look(now, step, word.map(|word| [word]));
            }
        }
        (watch.longest_ms(), watch.hangs())
    }

    #[test]
    fn a_slow_operation_is_shown_for_a_while() {
        let then_idle = |ms| after(&[(Some(0), 10), (Some(1), 1_510), (Some(2), ms)]);
        assert_eq!(then_idle(15_000), (1_500, false));
        assert_eq!(then_idle(30_000), (0, false));
        assert_eq!(after(&[(Some(0), 10), (Some(1), 310), (Some(3), 210)]), (300, false));
    }

    #[test]
    fn an_operation_hangs_only_while_its_process_lives() {
        assert_eq!(after(&[(Some(0), 10), (Some(1), 60_010)]), (60_000, true));
        assert_eq!(after(&[(Some(1), 60_000)]), (0, false));
        let killed = [(Some(0), 10), (Some(1), 10), (None, 10), (Some(1), 60_000)];
        assert_eq!(after(&killed), (0, false));
    }
}
