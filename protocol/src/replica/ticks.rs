//! Keeps an idle cluster's streams moving (L3). The time goes in, and ticks come out: batches whose
//! only request belongs to no client, so that every release skips it (C2).
//!
//! A tick carries the idle time to the lease clock. Its votes show the guards that guests of older
//! releases work, which write no beats.

use shared_registers::crypto::MAC_BYTES;
use shared_registers::ids::{Batch, Micros, ServerId};
use shared_registers::order::{self, OrderView, Proof, TICK};
use shared_registers::record::{Body, Propose, Reason};

use super::frames::FrameSummary;
use super::{Action, Replica};
use crate::canary::{Canary, broken};
use crate::limits::{LEASE_TICK, UPKEEP_TICK};

/// What the guest knows of its surroundings.
#[derive(Clone, Copy, Default)]
pub(crate) struct TickSettings {
    /// Whether the host admits ticks. Earlier releases do not.
    pub(crate) admitted: bool,
    /// How often the guard wants to see a record of every guest.
    pub(crate) for_guard: Option<Micros>,
}

/// When the term last showed life.
#[derive(Default)]
pub(super) struct Ticks {
    settings: TickSettings,
    /// When the last proposal was read, the term began, or this replica last tried to tick.
    last: Option<Micros>,
}

impl Ticks {
    /// A proposal was read, or a term began.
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

    /// When this replica next has to act for lack of a proposal.
    pub(super) fn tick_deadline(&self) -> Option<Micros> {
        let TickSettings { admitted, for_guard } = self.ticks.settings;
        let last = self.ticks.last?;
        let follows = !self.is_sequencer() && self.sequencer_has_left();
        let for_leases =
            (follows || self.application.waits_for_lease_clock()).then_some(LEASE_TICK);
        let for_upkeep =
            (self.is_sequencer() && self.application.has_upkeep() && self.successor().is_none())
                .then_some(UPKEEP_TICK);
        let every = [for_leases, for_upkeep, for_guard].into_iter().flatten().min()?;
        (follows || self.is_sequencer() && admitted).then(|| last.plus(every))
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
            // No tick will come in this term, and no request is there to end it.
            self.write_change(self.term, Reason::Follow, out);
        }
    }

    fn propose_tick(&mut self, out: &mut Vec<Action>) {
        // A batch that cannot be committed would end the term.
        let away = ServerId::all(self.config.n).filter(|host| self.suspicion.misses_host(*host));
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
