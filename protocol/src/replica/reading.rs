//! Passes records to the reader and executes the batches that they commit. The output is replies,
//! news, and deliveries in the history (C1, C2, P5, L2).

use shared_registers::ids::{Micros, OrderNumber};
use shared_registers::order::{self, TICK};
use shared_registers::record::{Body, Change, Reason, Record, is_marked};

use super::pace::WorkTotals;
use super::{Action, Replica};
use crate::application::Delivered;
use crate::canary::{Canary, broken};
use crate::history::Kept;
use crate::ledger::Verdict;
use crate::limits::LEASE_TICK;
use crate::messages::reply_digest;
use crate::reader::{CommittedBatch, ReadOrder, RecordEffect};

/// A batch that is being executed.
pub(super) struct Running {
    batch: CommittedBatch,
    /// How many of its requests are done.
    executed: usize,
    /// The last delivery before it.
    before: OrderNumber,
    /// P7: the work before it.
    work: WorkTotals,
}

impl Replica {
    pub(super) fn on_record(&mut self, now: Micros, record: &Record<'_>, out: &mut Vec<Action>) {
        self.counters.records_read += 1;
        let said = self.reader.read(record);
        self.judge_claim(&record.stamp);
        let mut own_echo = None;
        if record.stamp.writer == self.config.me {
            own_echo = self.frames.echo_at(record.stamp.seq);
            self.frames.on_own_record(record.stamp.seq);
            self.marks.on_own_record(record.body, said);
            self.pace.on_own_record(record.stamp.time);
            if let Some(claim) = self.reader.claim() {
                self.checkpoints.on_own_claim(claim);
            }
            if matches!(said, RecordEffect::Changed(_)) && left_as_slow(record, self.config.n) {
                self.pace.on_left();
            }
        }
        match said {
            RecordEffect::Changed(_) if self.reader.entered() > self.term => {
                self.term = self.reader.entered();
                self.suspicion.on_term(now);
                self.repair.on_term(now);
                self.pace.on_term(now);
                self.padding.on_term();
                self.ticks.restart(now);
            }
            RecordEffect::Proposed(term) if term == self.term => self.note_proposal(now),
            // Y4: an ECHO may be the first record that has the batch.
            RecordEffect::Voted(term) if term == self.term && is_marked(record.body) => {
                let state = self.reader.term(term);
                if state.is_some_and(|it| it.last() > it.last_original()) {
                    self.note_proposal(now);
                }
                if let Some((batch, written)) = own_echo {
                    self.pace.on_counted_echo(written, batch);
                }
            }
            RecordEffect::Nothing => self.read_beat(now, record),
            _ => {}
        }
        self.deliver_committed(now, out);
    }

    /// Starts the timers for the term's last batch, unless they run already.
    fn note_proposal(&mut self, now: Micros) {
        self.ticks.restart(now);
        if let Some(last) = self.reader.term(self.term).map(|state| state.last()) {
            self.suspicion.on_proposal(now, last);
            if !self.is_sequencer() {
                self.pace.on_proposal(now, last);
            }
        }
    }

    pub(super) fn deliver_committed(&mut self, now: Micros, out: &mut Vec<Action>) {
        while let Some(mut running) = self.paused.take().or_else(|| self.begin_batch(now)) {
            while let Some(order) = running.batch.orders.get(running.executed) {
                if self.must_wait_for_store() {
                    self.paused = Some(running);
                    return;
                }
                let before = self.last_delivered();
                self.deliver_order(now, order, &running.batch, out);
                if running.batch.term == self.term {
                    let is_delivered = self.last_delivered() > before;
                    self.padding.on_request(order::weight(order.payload.len()), is_delivered);
                }
                running.executed += 1;
            }
            self.end_batch(now, &running, out);
        }
        self.pace.time_votes(now, &self.reader, &self.config, self.term);
        self.marks.on_executed(&self.reader);
        self.prune_to_stable(now);
        self.suspicion.on_committed(self.reader.committed());
    }

    /// U14: whether it waits for its store, within a batch. It neither reads nor acts meanwhile.
    pub fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Goes on after a pause, if it may. The pause is not the sequencer's fault.
    pub(crate) fn resume(&mut self, now: Micros, out: &mut Vec<Action>) {
        self.suspicion.window.on_window(now, true);
        self.pace.on_act(now, true);
        self.deliver_committed(now, out);
    }

    fn begin_batch(&mut self, now: Micros) -> Option<Running> {
        // A snapshot holds what was delivered up to exactly one batch.
        self.capture();
        self.note_reproduced();
        self.note_footprint(now);
        let batch = self.reader.take_committed()?;
        self.drop_stored_snapshots();
        self.digest_before(now, batch.batch, batch.time);
        let assumed = broken(Canary::L3Period) && batch.orders.iter().any(|o| o.id == TICK);
        if self.successor().is_none() || broken(Canary::G3ClockAfter) {
            self.application.advance(if assumed { LEASE_TICK.0 } else { batch.elapsed.into() }); // L2
        }
        self.executed_at = now;
        Some(Running { batch, executed: 0, before: self.last_delivered(), work: self.pace.done() })
    }

    fn end_batch(&mut self, now: Micros, running: &Running, out: &mut Vec<Action>) {
        let Running { batch, before, work, .. } = running;
        let delivered = (self.last_delivered().0 - before.0) as usize;
        if delivered < batch.orders.len() {
            // The batch's buffer also holds skipped requests, which the history does not count.
            self.history.copy_newest(delivered);
        }
        self.announce_batch(now, out);
        self.pace.on_batch(batch.batch, *work);
        self.heavy_turns.on_batch_end(now);
        self.checkpoints.on_taken(batch);
    }

    // C2, P5
    fn deliver_order(
        &mut self,
        now: Micros,
        order: &ReadOrder,
        batch: &CommittedBatch,
        out: &mut Vec<Action>,
    ) {
        let id = order.id;
        if broken(Canary::K5Skips) && self.verdict(id) == Verdict::Unknown {
            return;
        }
        if self.deliver_seal(order, out) || self.deliver_control(now, order, batch.time, out) {
            return;
        }
        let Some((number, time)) = self.ledger.deliver(id, batch.time) else { return };
        let message = Delivered { order: number, id, time, payload: &order.payload };
        let lane = self.lane_of(id);
        let mut reply = match lane {
            Some(lane) => self.application.execute_in_lane(lane, &message),
            None => self.application.execute(&message),
        };
        self.heavy_turns.on_executed(id.client, self.application.last_work());
        if reply.len() > self.config.max_payload_bytes {
            self.counters.replies_too_large += 1;
            reply = Vec::new();
        }
        let digest = reply_digest(&reply);
        self.ledger.keep_for(self.ledger.sender(id), digest, reply.into_boxed_slice().into());
        let (payload, digest) = (order.payload.clone(), order.digest);
        self.history.push(Kept { id, digest, time, payload });
        self.note_delivery(now, order);
        let has_own_news = self.application.has_news_by_lane();
        self.news.end_pause(lane.filter(|_| has_own_news).unwrap_or(id.client));
        self.answer(id, false, out);
    }

    /// Tells the pool and the timers of a request that the ledger has just taken.
    pub(super) fn note_delivery(&mut self, now: Micros, order: &ReadOrder) {
        let (client, sender) = (order.id.client, self.ledger.sender(order.id));
        self.pool.forget_of(sender, self.ledger.last_of(sender));
        self.sequencing.recheck_forwarded();
        self.suspicion.on_delivery(now, client);
        if self.shares_keys() {
            self.suspicion.on_sender_served(now, sender, self.pool.holds_own(sender));
        }
        let work = (order.payload.len(), order.signed, order.shares_proof);
        self.pace.on_delivery(client, self.ledger.delivered(), work);
    }
}

/// P7: whether the record is a CHANGE with the reason `Slow`.
fn left_as_slow(record: &Record<'_>, n: usize) -> bool {
    matches!(Body::decode(record.body, n), Ok(Body::Change(Change { reason: Reason::Slow, .. })))
}
