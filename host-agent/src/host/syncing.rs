//! Switches a host between its two ways of getting records onto its disk.
//!
//! In the quick mode, records leave at once, and a background sync follows (R9). After a power
//! failure, such a host must ask every other host where its log ends. So while one of them is away,
//! the host *syncs first*: it forces records to disk, in one group commit, before another host
//! learns of them (R10).
//!
//! The host never enters that mode while a background sync runs, and starts none in it. In both
//! modes, records are reclaimed only for a checkpoint whose claims are on the disk.
//!
//! `docs/internals/protocol` has the rules that labels such as R9 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::host_side::Sync;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::is_retired;
use shared_registers::words::{News, Words, WordsMut};

use super::{Host, Now};

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Makes a host with durability `disk` stay in sync-first mode for good (R10).
    pub fn always_sync_first(&mut self) {
        self.sync_first.always = true;
    }

    /// Sets how long the host goes on syncing first after a peer's failure has ended (R10).
    pub fn keep_syncing_first_for(&mut self, time: Micros) {
        self.sync_first.linger = time;
    }

    /// Whether the host syncs first because a peer is away, or has been lately (R10).
    pub(crate) fn misses_a_peer(&self, now: Micros) -> bool {
        !self.sync_first.always && self.sync_first.lingers(now)
    }

    /// A tick without `LENGTHS`, for an agent that chooses their time itself.
    pub(crate) fn tick_silently(&mut self, now: Now) {
        self.end_waits(now);
        self.check_sync_mode(now);
        self.publish_hints(now);
    }

    /// Erases the records that client 0 wants gone, as far as it may (S16). Call it periodically.
    pub fn erase_old_records(&mut self) {
        self.registers.erase_old_records();
    }

    /// Sends `LENGTHS` to all peers.
    pub(crate) fn announce_lengths(&mut self) {
        self.peers.announce();
    }

    /// Enters or leaves sync-first mode (R10).
    pub(super) fn check_sync_mode(&mut self, now: Now) {
        // With durability `process`, no answer waits for the disk, and there is only one mode.
        if !self.registers.answers_wait() {
            return;
        }
        let patience = self.sync_first.patience(now.mono);
        let counts = |peer: &ServerId| *peer != self.me && !is_retired(self.registers.floor(*peer));
        let peers = ServerId::all(self.n).filter(counts);
        let peers = peers.map(|peer| self.peers.presence(peer, now.mono, patience));
        if !self.sync_first.is_needed(now.mono, peers) && self.recovery.is_none() {
            // Outside that mode, a guest sees votes that are on no disk. So the host leaves the
            // mode only once its guest has promised to wait for the syncs itself.
            if self.registers.poll_opt_in() {
                self.expose();
            }
        } else if !self.registers.syncs_first() && !self.sync_runs {
            // A sync behind the running one could take so long that this host falls silent.
            self.registers.sync_first();
            self.news |= News::ELSE;
            if !broken(Canary::R10FullRing) {
                // The end of a background sync normally frees the rings, but none will come now.
                self.reclaim();
                self.resume_full_streams();
            }
        }
        self.registers.show_copies();
    }

    /// Commits, unless only copies of other servers' records are pending and the guest does not
    /// wait for their sync. Those share a later sync (R10).
    pub(super) fn commit_if_due(&mut self) {
        let is_due = std::mem::take(&mut self.commit_due) || self.registers.must_commit();
        if self.registers.take_sync_request() {
            self.news |= News::ELSE;
        } else if !is_due {
            return;
        }
        self.commit();
    }

    /// Syncs all pending records at once, before any is sent (R10). Exposing them, or a step of the
    /// recovery, may leave more to sync, hence the loop.
    pub(super) fn commit(&mut self) {
        while self.registers.commit() {
            self.expose();
            self.advance_recovery();
        }
    }

    /// Begins a background sync of the read file. Call it periodically, and at once when the
    /// registers say `wants_sync`. Do not call it while they say `syncs_first`.
    pub fn begin_sync(&mut self) -> Sync {
        self.sync_runs = true;
        self.syncing = self.checkpoints.stable().cloned();
        self.registers.begin_sync()
    }

    /// Ends a background sync. Only the checkpoint that was stable when the sync began is known to
    /// be on the disk, so later ones free no room yet.
    pub(super) fn end_sync(&mut self, now: Now, sync: &Sync) {
        self.sync_runs = false;
        self.registers.end_sync(sync);
        self.release(self.syncing.clone());
        self.news |= News::ELSE;
        self.check_sync_mode(now);
        if !(broken(Canary::R10FullRing) && self.registers.syncs_first()) {
            self.resume_full_streams();
        }
    }
}
