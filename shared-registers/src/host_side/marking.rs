//! The header words by which a host and its guest agree on *marked records* (Y1 to Y3, Y9).
//!
//! Marked records let a write wait for one disk sync instead of three in a row. The sequencer's
//! host sends a proposal ahead of its sync. Each follower's host *offers* it to its guest, which
//! votes with an ECHO: a record that holds the whole proposal, in place of an ACCEPT. The logic is
//! in `host-agent`, and this module only loads and stores the words.
//!
//! Earlier releases take a marked record for damage. So the read file's format is raised, and
//! synced, before the first such record, and is never lowered.
//!
//! `docs/internals/protocol` has the rules that labels such as Y9 name, and a glossary.

use std::sync::atomic::Ordering;

use super::HostRegisters;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::ids::ServerId;
use crate::layout::{MARKED_VERSION, read, write};
use crate::words::{Words, WordsMut};

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Whether the cluster uses marked records.
    pub fn marks_votes(&self) -> bool {
        self.header(read::VERSION) == MARKED_VERSION
    }

    /// Whether the present guest allows marked records, which need durability `disk`. The guest
    /// says so by repeating the number of its connection, so an earlier guest's word does not count
    /// (Y9).
    pub fn guest_allows_marks(&self) -> bool {
        let allows = self.write.load(write::ALLOWS_MARKS, Ordering::Relaxed);
        self.disk && allows == self.header(read::SAYS_SYNCED)
    }

    /// Raises the file's format for good. An earlier release would cut a stream at a marked record,
    /// so the format must reach the disk before the first one.
    pub fn begin_marking(&self) {
        self.read.store(read::VERSION, MARKED_VERSION, Ordering::Release);
        if !broken(Canary::Y9Unsynced) {
            self.must_sync();
        }
    }

    /// Tells the guest whether the host is *fenced*: it drops PROPOSEs until the guest has left its
    /// term. After a start, the host may have lost a proposal that it had sent ahead, and a second
    /// one with that batch number would give the term two histories (Y2).
    pub fn set_fenced(&self, is_fenced: bool) {
        self.read.store(read::FENCED, is_fenced.into(), Ordering::Release);
    }

    /// Shows the guest which proposal of `peer` it may echo, as an [offer](crate::record::offer),
    /// or 0 for none (Y3).
    pub fn set_offer(&self, peer: ServerId, offer: u64) {
        self.read.store(self.geometry.offer_word(peer), offer, Ordering::Release);
    }
}
