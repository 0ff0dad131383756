//! Self-repair: lets a cluster recover from faults without an operator.
//!
//! The protocol masks `f` faulty servers, but does not heal them, so unnoticed faults would add up.
//! There are two cures. A new term (a change of sequencer) lets every server vote again, and begins
//! with a checkpoint. A [`StateFault`] makes the guest exit, so that its guard, the trusted process
//! that started it, starts a clean one.
//!
//! Liars must not be able to abuse either cure. A replica declares only itself faulty, on its own
//! evidence or on the word of `f + 1` servers, and terms that end for repair are limited in rate.
//!
//! Each part below has its own state, and knows nothing of the replica. This file connects them. A
//! *beat* is a heartbeat record, which also carries a digest of the state.
//!
//! | module | purpose | rules |
//! |---|---|---|
//! | `rejoining` | ends a term for a server that is out | U1 |
//! | `beats` | shows guards that this guest works | U4 |
//! | `digests` | compares the state with the others' | U7, J9 |
//! | `scrubbing` | finds damage in memory | U8 |
//! | `shrinking` | ends a term for a smaller checkpoint | U16 |
//! | `open_claims` | ends a term for an earlier guest's claim | U17 |
//!
//! `docs/internals/protocol` has the rules that labels such as U7 name, and a glossary.

mod beats;
mod digests;
mod open_claims;
mod rejoining;
mod scrubbing;
mod shrinking;

use shared_registers::ids::{Batch, Micros, ServerId};
use shared_registers::record::{Record, Stamp};

use super::frames::FrameSummary;
use super::{Action, Config, Replica, StateFault};
use crate::beat::{Beat, StateDigest};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::BEAT_EVERY;
use beats::Beats;
use digests::Digests;
use open_claims::OpenClaims;
use rejoining::Rejoining;
use scrubbing::Scrubbing;
use shrinking::Shrinking;

pub(super) struct Repair {
    rejoining: Rejoining,
    beats: Beats,
    digests: Digests,
    scrubbing: Scrubbing,
    shrinking: Shrinking,
    open_claims: OpenClaims,
    /// The first fault that was found. It is never cleared.
    fault: Option<StateFault>,
}

impl Repair {
    pub(super) fn new(config: &Config) -> Repair {
        Repair {
            rejoining: Rejoining::default(),
            beats: Beats::default(),
            digests: Digests::new(config.n),
            scrubbing: Scrubbing::default(),
            shrinking: Shrinking::default(),
            open_claims: OpenClaims::new(config.me, config.n),
            fault: None,
        }
    }

    /// Notes a start from a snapshot in which the application's state has this many bytes.
    pub(super) fn on_restored(&mut self, bytes: u64) {
        self.shrinking = Shrinking::with_peak(bytes);
    }

    pub(super) fn on_time(&mut self, now: Micros) {
        self.digests.on_time(now);
    }

    pub(super) fn on_term(&mut self, now: Micros) {
        self.rejoining.on_term(now);
    }

    pub(super) fn on_fault(&mut self, fault: StateFault) {
        self.fault.get_or_insert(fault);
    }

    pub(super) fn parts_checked(&self) -> u64 {
        self.scrubbing.parts_checked()
    }
}

impl Replica {
    /// Why this replica must be replaced, if it must (U7, U8).
    pub fn state_fault(&self) -> Option<StateFault> {
        self.repair.fault
    }

    /// Whether more than `f` others have another state than this replica, by their beats or by
    /// their checkpoint claims (J9). Claims stay in the streams, so they also tell a guest that
    /// starts after the cluster has stopped.
    pub fn snapshots_differ(&self) -> bool {
        let Repair { digests, open_claims, .. } = &self.repair;
        digests.is_apart() || open_claims.most_contradict(self.reader.stable())
    }

    /// Whether the stream of `server` holds a checkpoint claim that may be false: this replica has
    /// not reproduced it, and no stable checkpoint covers it (U17).
    pub fn has_open_claim(&self, server: ServerId) -> bool {
        self.repair.open_claims.is_open(server, self.reader.stable())
    }

    pub(super) fn leftover_counters(&self) -> [(&'static str, u64); 2] {
        self.repair.open_claims.counters(self.reader.stable())
    }

    /// Whether only a new term can mend something (U1, U16, U17, U18).
    pub(super) fn repair_wants_new_term(&self, now: Micros) -> bool {
        let Repair { rejoining, shrinking, open_claims, .. } = &self.repair;
        let age = self.suspicion.term_age(now);
        rejoining.wants_new_term(now, age, self.is_sequencer())
            || self.checkpoints.is_renewed_by_leaving(self.term)
            || open_claims.wants_new_term(self.reader.stable(), age)
            || shrinking.wants_new_term(now, self.term, age)
    }

    /// Notes whether any server has left the term, or has no room for a batch (U1).
    pub(super) fn note_who_is_out(&mut self, now: Micros) {
        let is_full = self.room.some_ring_is_full() && !broken(Canary::U1IgnoresRing);
        let is_out = is_full || self.some_server_has_left();
        self.repair.rejoining.note_out(now, is_out);
    }

    /// Checks whether this guest has repaired what earlier guests of its server have left in its
    /// stream. An intruder may also have left the term, or filled the stream's ring with records,
    /// so the replica must be able to take part again (U17).
    pub(super) fn note_takeover(&mut self) {
        if !self.repair.open_claims.has_taken_over()
            && self.is_active()
            && self.room.fits_batch(&self.frames)
        {
            self.repair.open_claims.try_take_over(self.reader.stable(), &self.checkpoints);
        }
    }

    /// Notes whether the record that was just read claims a checkpoint that may be false (U17).
    pub(super) fn judge_claim(&mut self, stamp: &Stamp) {
        self.repair.open_claims.judge(&self.reader, stamp, self.has_started);
    }

    /// Remembers each checkpoint that this replica reaches, also one that it will not store, so
    /// that it can tell true claims from false ones (U17).
    pub(super) fn note_reproduced(&mut self) {
        let last = self.repair.open_claims.last_reproduced();
        let new = self.claimable().filter(|at| Some(*at) > last);
        if let Some(snapshot) = new.and_then(|at| self.snapshot_at(at)) {
            self.repair.open_claims.on_reproduced(snapshot.checkpoint().clone());
        }
    }

    /// Tracks the size of the state, to notice when it shrinks (U16). Call this between batches.
    pub(super) fn note_footprint(&mut self, now: Micros) {
        // Only a state with a capacity bounds the memory and the disk that snapshots take (U14), so
        // only such a state is worth a change of term when it shrinks.
        let with_capacity = self.footprint().filter(|footprint| footprint.capacity.is_some());
        let Some(footprint) = with_capacity else { return };
        let is_checkpoint = self.is_at_checkpoint();
        self.repair.shrinking.on_footprint(now, footprint.bytes, is_checkpoint, &*self.application);
    }

    /// Stores the state again, because the copy on the disk may be damaged (U18).
    pub(crate) fn renew_checkpoint(&mut self) {
        self.checkpoints.renew(self.term, &self.reader, &*self.application);
    }

    /// Whether a beat would have to wait: for room, or for the host to take earlier frames (U5).
    pub(crate) fn cannot_beat(&self) -> bool {
        let waits_for_host = self.frames.has_beat() || self.frames.full();
        !self.room.fits_beat(&self.frames) || waits_for_host || self.frames.held_until().is_some()
    }

    pub(super) fn beat_if_due(&mut self, now: Micros, out: &mut Vec<Action>) {
        if !self.repair.beats.is_due(now, self.ticks.for_guard()) || self.cannot_beat() {
            return;
        }
        if broken(Canary::U4OnlyVoters) && !self.is_active() {
            return;
        }
        self.repair.beats.on_written(now);
        self.counters.beats_written += 1;
        // Digests are normally taken before a batch, so an idle replica takes one here. It waits
        // for a whole interval without a batch, so that the previous digest has been in a beat.
        // A digest costs time, so it also keeps the usual pause after the previous one.
        if now.since(self.executed_at) >= BEAT_EVERY && self.repair.digests.has_rested(now) {
            self.take_digest(now, self.reader.taken().0);
        }
        let summary = match self.reader.term(self.term).filter(|_| broken(Canary::U4Counted)) {
            Some(state) => FrameSummary::Vote { term: self.term, upto: state.last(), claim: None },
            None => FrameSummary::Beat,
        };
        let beat = Beat(self.repair.digests.newest_of(self.config.me));
        self.write(summary, &beat.to_body(self.term), out);
    }

    /// Takes a record that the reader ignores, in case it is another server's beat.
    pub(super) fn read_beat(&mut self, now: Micros, record: &Record<'_>) {
        let writer = record.stamp.writer;
        // Replayed beats are ignored. They may be from another version of the application (U7).
        if self.has_started
            && writer != self.config.me
            && let Some(Beat(Some((batch, digest)))) = Beat::in_body(record.body, self.config.n)
        {
            self.compare_digest(now, writer, batch, digest);
        }
    }

    /// Takes a digest of the state before `batch`, if its stamp `time` begins a new period. All
    /// replicas see the same stamps, so they choose the same batches (U7).
    pub(super) fn digest_before(&mut self, now: Micros, batch: Batch, time: Micros) {
        if self.repair.digests.begins_period(time) && self.has_started {
            self.take_digest(now, Batch(batch.0 - 1));
        }
    }

    fn take_digest(&mut self, now: Micros, batch: Batch) {
        self.counters.state_digests += 1;
        let parts = self.state_parts();
        let digest = self.repair.digests.take(now, &self.ledger, &parts);
        self.compare_digest(now, self.config.me, batch, digest);
    }

    fn compare_digest(&mut self, now: Micros, of: ServerId, batch: Batch, digest: StateDigest) {
        if let Err(fault) = self.repair.digests.compare(now, self.config.me, of, batch, digest) {
            self.repair.on_fault(fault);
        }
    }

    pub(super) fn scrub_if_due(&mut self, now: Micros) {
        let Replica { repair, history, ledger, checkpoints, config, .. } = self;
        let parts =
            || history.parts().chain(ledger.parts()).chain(checkpoints.cached_parts()).collect();
        if let Err(fault) = repair.scrubbing.step_if_due(now, &config.cluster, parts) {
            repair.on_fault(fault);
        }
    }

    /// Flips a bit in a part whose digest is cached, as bad memory would.
    #[cfg(feature = "canaries")]
    pub(crate) fn damage_memory(&mut self) {
        self.ledger.damage_cached_part();
    }
}
