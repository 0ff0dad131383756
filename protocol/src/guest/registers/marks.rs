//! The words of the register files that concern marked records (Y1 to Y3, Y9).

use std::sync::atomic::Ordering::Relaxed;

use shared_registers::layout::{MARKED_VERSION, SET, read, write};
use shared_registers::words::{Words, WordsMut};

use super::GuestRegisters;
use crate::replica::HostMarks;

impl<R: Words, W: WordsMut> GuestRegisters<R, W> {
    /// Y9: tells the host that this guest allows marked records. Call this after
    /// [`Self::refresh_synced`].
    pub fn allow_marks(&mut self) {
        self.write.store(write::ALLOWS_MARKS, self.write.load(write::HEEDS, Relaxed), Relaxed);
    }

    pub(crate) fn host_marks(&self) -> HostMarks {
        HostMarks {
            are_on: self.read.load(read::VERSION, Relaxed) == MARKED_VERSION,
            syncs_first: self.read.load(read::DURABLE, Relaxed) == SET,
        }
    }
}
