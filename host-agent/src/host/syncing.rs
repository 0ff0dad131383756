//! When a host's records reach its disk: in the background (R9), or before they leave (R10). Time
//! and the state of the peers go in. Syncs and changes of the mode come out.

use shared_registers::canary::{Canary, broken};
use shared_registers::host_side::Sync;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::is_retired;
use shared_registers::words::{News, Words, WordsMut};

use super::{Host, Now};

impl<R: WordsMut, W: Words> Host<R, W> {
    /// R10: with durability `disk`, the host never leaves sync-first mode.
    pub fn always_sync_first(&mut self) {
        self.sync_first.always = true;
    }

    /// R10: how long the host goes on syncing first after a peer's failure has ended.
    pub fn keep_syncing_first_for(&mut self, time: Micros) {
        self.sync_first.linger = time;
    }

    /// R10: whether the host syncs first because a peer is away, or has been lately.
    pub(crate) fn misses_a_peer(&self, now: Micros) -> bool {
        !self.sync_first.always && self.sync_first.lingers(now)
    }

    /// A tick without `LENGTHS`, for an agent that chooses their time itself.
    pub(crate) fn tick_silently(&mut self, now: Now) {
        self.end_waits(now);
        self.check_sync_mode(now);
        self.publish_hints(now);
    }

    /// Sends `LENGTHS` to all peers.
    pub(crate) fn announce_lengths(&mut self) {
        self.peers.announce();
    }

    /// R10: enters or leaves sync-first mode.
    pub(super) fn check_sync_mode(&mut self, now: Now) {
        if !self.registers.answers_wait() {
            return;
        }
        let patience = self.sync_first.patience(now.mono);
        let counts = |peer: &ServerId| *peer != self.me && !is_retired(self.registers.floor(*peer));
        let peers = ServerId::all(self.n).filter(counts);
        let peers = peers.map(|peer| self.peers.presence(peer, now.mono, patience));
        if !self.sync_first.is_needed(now.mono, peers) && self.recovery.is_none() {
            if self.registers.poll_opt_in() {
                self.expose();
            }
        } else if !self.registers.syncs_first() && !self.sync_runs {
            // A sync behind the running one could take so long that this host falls silent.
            self.registers.sync_first();
            self.news |= News::ELSE;
            if !broken(Canary::R10FullRing) {
                // No background sync will come to do this.
                self.reclaim();
                self.resume_full_streams();
            }
        }
        self.registers.show_copies();
    }

    /// R10: commits, unless only copies are pending and the guest does not wait for their sync.
    pub(super) fn commit_if_due(&mut self) {
        let is_due = std::mem::take(&mut self.commit_due) || self.registers.must_commit();
        if self.registers.take_sync_request() {
            self.news |= News::ELSE;
        } else if !is_due {
            return;
        }
        self.commit();
    }

    /// R10: syncs all pending records at once, before any is sent.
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
