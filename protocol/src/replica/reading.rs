//! Reads the records of all streams, and executes the batches of requests that they commit.
//!
//! This is the execution half of state machine replication. The reader decides which batches have
//! `f + 1` votes (C1). Every replica must then reach the same state and send the same replies, so
//! what is executed depends only on the committed batches, never on local time or settings. A lying
//! sequencer may propose a request twice or out of turn, and all replicas skip the same ones (C2).
//!
//! Execution can pause between two requests, while the snapshot store catches up (U14). Snapshots
//! are taken only between batches. The local time `now` serves only the timers that watch the
//! sequencer, and the pacing of notifications and self-repair.
//!
//! `docs/internals/protocol` has the rules that labels such as C1 name, and a glossary.

use shared_registers::ids::{Micros, OrderNumber};
use shared_registers::order::{self, TICK};
use shared_registers::record::{Body, Change, Reason, Record, is_marked};

use super::pace::WorkTotals;
use super::{Action, Replica};
use crate::application::Delivered;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::history::Kept;
use crate::ledger::Verdict;
use crate::limits::LEASE_TICK;
use crate::messages::reply_digest;
use crate::reader::{CommittedBatch, ReadOrder, RecordEffect};

/// A batch that is being executed.
pub(super) struct Running {
    batch: CommittedBatch,
    /// How many requests of the batch were delivered or skipped so far.
    executed: usize,
    /// The last order number that was delivered before the batch.
    before: OrderNumber,
    /// The totals of work before the batch, from which its fair time is computed (P7).
    work: WorkTotals,
}

impl Replica {
    /// Reads one record, updates the timers, and executes whatever the record commits.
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
            // Counting from the stream lets a restarted guest inherit its predecessor's backoff
            // (P7).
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
            // An ECHO is a vote that holds a copy of the proposal. It can arrive before the PROPOSE
            // itself, and then starts the batch's timers (Y4).
            RecordEffect::Voted(term) if term == self.term && is_marked(record.body) => {
                let state = self.reader.term(term);
                if state.is_some_and(|state| state.last() > state.last_original()) {
                    self.note_proposal(now);
                }
                if let Some((batch, written)) = own_echo {
                    self.pace.on_counted_echo(written, batch);
                }
            }
            // A heartbeat has the form of a vote that counts for nothing (U4).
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

    /// Executes all committed batches in order, beginning with one that was paused.
    pub(super) fn deliver_committed(&mut self, now: Micros, out: &mut Vec<Action>) {
        while let Some(mut running) = self.paused.take().or_else(|| self.begin_batch(now)) {
            while let Some(order) = running.batch.orders.get(running.executed) {
                if self.must_wait_for_store() {
                    self.paused = Some(running);
                    return;
                }
                let before = self.last_delivered();
                self.deliver_order(now, order, &running.batch, out);
                // A sequencer answers only for the skipped requests that it has proposed itself.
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

    /// Whether execution waits for the snapshot store in the middle of a batch. The replica neither
    /// reads nor acts meanwhile (U14).
    pub fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Continues a paused batch if the store allows it. The pause is not the sequencer's fault, so
    /// the timers excuse it like a full checkpoint window.
    pub(crate) fn resume(&mut self, now: Micros, out: &mut Vec<Action>) {
        self.suspicion.window.on_window(now, true);
        self.pace.on_act(now, true);
        self.deliver_committed(now, out);
    }

    /// Does what is due between two batches, and takes the next committed one, if any.
    fn begin_batch(&mut self, now: Micros) -> Option<Running> {
        // A snapshot must hold the state after exactly one batch, so it is captured here.
        self.capture();
        self.note_reproduced();
        self.note_footprint(now);
        let batch = self.reader.take_committed()?;
        self.drop_stored_snapshots();
        self.digest_before(now, batch.batch, batch.time);
        let assumed = broken(Canary::L3Period) && batch.orders.iter().any(|order| order.id == TICK);
        // The batch advances the lease clock by the time that the proposer's host has measured
        // (L2). After a seal the state must not change, so the clock stands still (G3).
        if self.successor().is_none() || broken(Canary::G3ClockAfter) {
            self.application.advance(if assumed { LEASE_TICK.0 } else { batch.elapsed.into() });
        }
        self.executed_at = now;
        Some(Running { batch, executed: 0, before: self.last_delivered(), work: self.pace.done() })
    }

    fn end_batch(&mut self, now: Micros, running: &Running, out: &mut Vec<Action>) {
        let Running { batch, before, work, .. } = running;
        let delivered = (self.last_delivered().0 - before.0) as usize;
        if delivered < batch.orders.len() {
            // Payloads share their batch's buffer, which also holds the skipped requests. The
            // history does not count those bytes, so it copies its payloads to let the buffer go.
            self.history.copy_newest(delivered);
        }
        self.announce_batch(now, out);
        self.pace.on_batch(batch.batch, *work);
        self.heavy_turns.on_batch_end(now);
        self.checkpoints.on_taken(batch);
    }

    /// Executes and answers a committed request, unless it is not its sender's next one (C2, P5).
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
        self.erasures.on_delivery(order, &mut self.ledger, &mut self.history);
        let message = Delivered { order: number, id, time, payload: &order.payload };
        let lane = self.lane_of(id);
        let mut reply = match lane {
            Some(lane) => self.application.execute_in_lane(lane, &message),
            None => self.application.execute(&message),
        };
        self.heavy_turns.on_executed(id.client, self.application.last_work());
        // The request has taken effect, so it still gets a reply. All replicas send an empty one.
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

/// Whether the record is a CHANGE that blames the sequencer for being slow (P7).
fn left_as_slow(record: &Record<'_>, n: usize) -> bool {
    matches!(Body::decode(record.body, n), Ok(Body::Change(Change { reason: Reason::Slow, .. })))
}
