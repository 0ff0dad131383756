//! The words of the register files that concern marked records (Y1 to Y3, Y9).

use std::sync::atomic::Ordering::{Acquire, Relaxed};

use shared_registers::ids::ServerId;
use shared_registers::layout::{MARKED_VERSION, SET, read, write};
use shared_registers::limits::AHEAD_FROM_US;
use shared_registers::words::{Words, WordsMut};

use super::GuestRegisters;
use crate::replica::HostMarks;

impl<R: Words, W: WordsMut> GuestRegisters<R, W> {
    /// Y9: tells the host that this guest allows marked records. Call this after
    /// [`Self::refresh_synced`].
    pub fn allow_marks(&mut self) {
        self.write.store(write::ALLOWS_MARKS, self.write.load(write::HEEDS, Relaxed), Relaxed);
    }

    /// Y9: whether the cluster uses marked records.
    pub fn marks_votes(&self) -> bool {
        self.read.load(read::VERSION, Relaxed) == MARKED_VERSION
    }

    /// Y3: what the host offers of a peer.
    pub fn offer(&self, peer: ServerId) -> u64 {
        self.read.load(self.geometry.offer_word(peer), Acquire)
    }

    /// Reads all that the host says. From then on, a new offer of this sequencer is news.
    pub(crate) fn host_marks(&mut self, sequencer: ServerId) -> HostMarks {
        let offer = self.offer(sequencer);
        self.last_offer = Some((sequencer, offer));
        HostMarks {
            are_on: self.marks_votes(),
            syncs_first: self.read.load(read::DURABLE, Relaxed) == SET,
            sends_ahead: self.read.load(read::USUAL_SYNC, Relaxed) >= AHEAD_FROM_US,
            is_fenced: self.read.load(read::FENCED, Acquire) != 0,
            offer,
        }
    }

    /// No offer is news for a guest that may not act.
    pub(crate) fn ignore_offers(&mut self) {
        self.last_offer = None;
    }

    pub(super) fn has_new_offer(&self) -> bool {
        self.last_offer.is_some_and(|(sequencer, offer)| self.offer(sequencer) != offer)
    }
}
