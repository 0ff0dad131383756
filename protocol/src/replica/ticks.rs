//! Makes an idle sequencer propose a dummy batch, a *tick*, now and then (L3).
//!
//! Replicas must agree on when a lease ends, so the *lease clock* advances only with committed
//! batches. Without ticks, no lease would end in an idle cluster. Ticks also drive the
//! application's upkeep. And a guard, the process that replaces a guest, does so only while it sees
//! records of the other guests, and their votes for a tick are such records.
//!
//! A tick must be an ordinary batch, and must deliver nothing. An empty proposal would be invalid
//! (V2), so a tick has one request that belongs to no client and is skipped (C2).
//!
//! `docs/internals/protocol` has the rules that labels such as L3 name, and a glossary.

use shared_registers::crypto::MAC_BYTES;
use shared_registers::ids::{Batch, Micros, ServerId};
use shared_registers::order::{self, OrderView, Proof, TICK};
use shared_registers::record::{Body, Propose, Reason};

use super::frames::FrameSummary;
use super::{Action, Replica};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::{LEASE_TICK, UPKEEP_TICK};

/// What the guest's driver says about ticks.
#[derive(Clone, Copy, Default)]
pub(crate) struct TickSettings {
    /// Whether this guest proposes no ticks, as a compromised one may.
    pub(crate) are_withheld: bool,
    /// How often the guard wants to see a record of every guest.
    pub(crate) for_guard: Option<Micros>,
}

/// The timer for the next tick.
#[derive(Default)]
pub(super) struct Ticks {
    settings: TickSettings,
    /// When the last proposal was read, the term began, or this replica last tried to tick.
    last: Option<Micros>,
}

impl Ticks {
    /// Restarts the timer. A proposal or a new term makes a tick needless for a while.
    pub(super) fn restart(&mut self, now: Micros) {
        self.last = Some(now);
    }

    pub(super) fn for_guard(&self) -> Option<Micros> {
        self.settings.for_guard
    }
}

impl Replica {
    pub(crate) fn set_ticks(&mut self, settings: TickSettings) {
        self.ticks.settings = settings;
    }

    /// When the sequencer must propose a tick, or a follower must leave a term that its sequencer
    /// has left. `None` if neither applies.
    pub(super) fn tick_deadline(&self) -> Option<Micros> {
        let TickSettings { are_withheld, for_guard } = self.ticks.settings;
        let last = self.ticks.last?;
        let is_abandoned = !self.is_sequencer() && self.sequencer_has_left();
        let for_leases =
            (is_abandoned || self.application.waits_for_lease_clock()).then_some(LEASE_TICK);
        let for_upkeep =
            (self.is_sequencer() && self.application.has_upkeep() && self.successor().is_none())
                .then_some(UPKEEP_TICK);
        let every = [for_leases, for_upkeep, for_guard].into_iter().flatten().min()?;
        let may_tick = self.is_sequencer() && !are_withheld;
        (is_abandoned || may_tick).then(|| last.plus(every))
    }

    pub(super) fn sequencer_has_left(&self) -> bool {
        self.reader.segment(self.term.sequencer(self.config.n)) > self.term
    }

    /// Call this after the replica has proposed or voted all that it can.
    pub(super) fn tick_if_due(&mut self, now: Micros, out: &mut Vec<Action>) {
        self.ticks.last.get_or_insert(now);
        if self.tick_deadline().is_none_or(|due| now < due) {
            return;
        }
        if self.is_sequencer() {
            self.ticks.restart(now);
            self.propose_tick(out);
        } else {
            // The sequencer has left, so no tick will come in this term. An idle cluster has no
            // overdue request that would end the term either.
            self.write_change(self.term, Reason::Follow, out);
        }
    }

    fn propose_tick(&mut self, out: &mut Vec<Action>) {
        // With more than `f` hosts away, the tick could not commit, and its time-out would end the
        // term.
        let away = ServerId::all(self.config.n).filter(|host| self.suspicion.misses_host(*host));
        // A heartbeat is the only frame that may be in flight.
        let is_idle = self.frames.in_flight() == usize::from(self.frames.has_beat());
        let is_needed = is_idle && away.count() <= self.config.n / 2;
        let Some(batch) = self.next_batch_number().filter(|_| is_needed) else { return };
        let digest = order::digest(&self.config.cluster, TICK, &[]);
        let tick = OrderView { id: TICK, digest, proof: Proof::Mac(&[0; MAC_BYTES]), payload: &[] };
        let (batch, orders) =
            if broken(Canary::L3Empty) { (Batch(0), Vec::new()) } else { (batch, vec![tick]) };
        let term = self.term;
        let summary = FrameSummary::Propose { term, orders: Vec::new(), weight: order::weight(0) };
        let propose = Propose { term, batch, evidence: Vec::new(), orders };
        self.write(summary, &Body::Propose(propose), out);
    }
}
