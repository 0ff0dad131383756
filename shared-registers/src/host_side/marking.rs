//! The words of the two files that concern marked records (Y1 to Y3, Y9).

use std::sync::atomic::Ordering;

use super::HostRegisters;
use crate::canary::HostCanary;
use crate::ids::ServerId;
use crate::layout::{MARKED_VERSION, read, write};
use crate::words::{Words, WordsMut};

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Whether the cluster uses marked records.
    pub fn marks_votes(&self) -> bool {
        self.header(read::VERSION) == MARKED_VERSION
    }

    /// Whether the present guest allows them.
    pub fn guest_allows_marks(&self) -> bool {
        let allows = self.write.load(write::ALLOWS_MARKS, Ordering::Relaxed);
        self.disk && allows == self.header(read::SAYS_SYNCED)
    }

    /// Raises the file's format for good. An earlier release would cut a stream at a marked record,
    /// so the format must reach the disk before the first one.
    pub fn begin_marking(&self) {
        self.read.store(read::VERSION, MARKED_VERSION, Ordering::Release);
        if !HostCanary::Y9Unsynced.is_broken() {
            self.must_sync();
        }
    }

    /// Y2: says whether the host drops PROPOSEs.
    pub fn set_fenced(&self, is_fenced: bool) {
        self.read.store(read::FENCED, is_fenced.into(), Ordering::Release);
    }

    /// Y3: shows the guest what it may echo of a peer.
    pub fn set_offer(&self, peer: ServerId, offer: u64) {
        self.read.store(self.geometry.offer_word(peer), offer, Ordering::Release);
    }
}
