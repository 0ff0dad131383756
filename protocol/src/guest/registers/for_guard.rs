//! The words of the write file that a guest shares with its guard (U5 to U7). The host reads none.

use std::sync::atomic::Ordering::Relaxed;

use shared_registers::layout::write;
use shared_registers::words::{Words, WordsMut};

use super::GuestRegisters;
use crate::limits::{WAIT_BAD_STATE, WAIT_OFF};

impl<R: Words, W: WordsMut> GuestRegisters<R, W> {
    /// U5: tells the guard that this guest lives. The word is odd if a long step follows.
    pub fn raise_wait_word(&mut self, before_long_step: bool) {
        let even = (self.write.load(write::WAITS, Relaxed) | 1).wrapping_add(1);
        let even = even.max(WAIT_BAD_STATE + 2);
        self.write.store(write::WAITS, even + u64::from(before_long_step), Relaxed);
    }

    /// U6: tells the guard that this guest lets go of the file, and cannot raise the word any more.
    pub fn suspend_wait_word(&mut self) {
        self.write.store(write::WAITS, WAIT_OFF, Relaxed);
    }

    /// U7: tells the guard why this guest is about to exit.
    pub fn report_bad_state(&mut self) {
        self.write.store(write::WAITS, WAIT_BAD_STATE, Relaxed);
    }

    /// What the guard has written for the status.
    pub fn guard_notice<const WORDS: usize>(&self) -> [u64; WORDS] {
        std::array::from_fn(|i| self.write.load(write::GUARD_NOTICE + i, Relaxed))
    }

    /// U15: the disk that the guard would give a new guest now, or 0 if it does not say.
    pub fn disk_offer(&self) -> u64 {
        self.write.load(write::DISK_OFFER, Relaxed)
    }

    /// Marks the notice as absent, because it may be of an earlier guard. A guard writes it again.
    pub fn forget_guard_notice(&mut self) {
        (0..write::GUARD_NOTICE_WORDS)
            .for_each(|i| self.write.store(write::GUARD_NOTICE + i, 0, Relaxed));
        self.write.store(write::DISK_OFFER, 0, Relaxed);
    }
}
