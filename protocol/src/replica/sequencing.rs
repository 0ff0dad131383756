//! The sequencer's work: it chooses which waiting requests go into each PROPOSE record (P1).
//!
//! The choice cannot make the order unsafe, but it must starve nobody. Two things threaten that:
//!
//! * A busy client could fill every batch. So clients take *turns*, round-robin, and a turn is
//!   limited in requests, bytes and work.
//! * Only the trusted host can check a request's MAC, and one wrong MAC makes it drop the whole
//!   PROPOSE. So copies of a request are kept apart by *source*. A forwarding server, or a client
//!   whose copy was refused before, is *distrusted*: it gets batches of its own, and spoils no
//!   others.
//!
//! Replicas deliver only the next request of each *sender*, which is a client or one of its
//! concurrent sessions (*lanes*). Several batches are in flight at once, so the sequencer
//! *projects* which request will be next once they are delivered, and proposes only that one.
//!
//! A *term* is the time under one sequencer. Each after the first begins with an *opening*: a
//! PROPOSE that cites `f + 1` CHANGEs. These fix the *base*, the last batch that the term inherits
//! (P4).
//!
//! `docs/internals/protocol` has the rules that labels such as P1 name, and a glossary.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use shared_registers::crypto::SIGNATURE_BYTES;
use shared_registers::ids::{Batch, ClientId, OrderId, ServerId, Term};
use shared_registers::order;
use shared_registers::record::{Body, Propose};

use super::frames::{FrameSummary, SMALL_FRAME_BYTES};
use super::heavy::BatchWork;
use super::{Action, Replica};
use crate::bodies::{EncodeBody, PATH_STEP_BYTES, encode_paths};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::lanes::Sender;
use crate::ledger::{Last, Ledger, Verdict, judge};
use crate::limits::{
    BYTES_PER_CLIENT_TURN, DISTRUSTED_TURN, ORDERS_PER_CLIENT_TURN, PIPELINE, SIGNATURES_PER_BATCH,
};
use crate::pool::{Held, Pool, Source};

/// The sequencer's state. It can be rebuilt from the streams and the pool.
#[derive(Default)]
pub(super) struct Sequencing {
    /// What the senders' last requests will be once everything proposed is delivered.
    projected: BTreeMap<Sender, Last>,
    /// Clients that may have a request to propose, in the order of their turns.
    queue: VecDeque<ClientId>,
    /// The clients in `queue`, so that none is queued twice.
    queued: BTreeSet<ClientId>,
    /// Whether `projected` and `queue` must be brought up to date before the next proposal.
    stale: bool,
    /// Whether forwarded copies may hold something to propose.
    forwarded: bool,
    /// How many batches were filled with forwarded copies. It rotates the choice of forwarder.
    forwarded_turns: u64,
    /// The client whose request ended the last batch of forwarded copies.
    last_forwarded: Option<ClientId>,
    /// How often a batch was begun. It decides when distrusted sources go first.
    batches: u64,
}

impl Sequencing {
    /// Discards the derived state after a proposal became void or a term began.
    pub(super) fn reset(&mut self) {
        self.stale = true;
    }

    /// Called when a forwarded copy arrives, or after a delivery that may have unblocked one.
    pub(super) fn recheck_forwarded(&mut self) {
        self.forwarded = true;
    }

    /// The number of clients that wait for their turn.
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Queues a client that may have something to propose, unless it is queued already.
    pub(super) fn enqueue_client(&mut self, client: ClientId) {
        if self.queued.insert(client) {
            self.queue.push_back(client);
        }
    }

    /// The sender's last request that is delivered, or will be by the batches in flight.
    fn last(&self, ledger: &Ledger, sender: Sender) -> Last {
        let projected = self.projected.get(&sender).copied().unwrap_or_default();
        projected.max(ledger.last_of(sender))
    }

    /// Notes a proposed request, unless replicas will skip it as not its sender's next one (C2).
    fn project(&mut self, ledger: &Ledger, id: OrderId) {
        let sender = ledger.sender(id);
        if judge(self.last(ledger, sender), id) == Verdict::Next {
            self.projected.insert(sender, (id.session, id.count));
        }
    }

    /// Forgets the senders of a client that have nothing in flight. Lanes would pile up otherwise.
    pub(super) fn forget_delivered(&mut self, client: ClientId, ledger: &Ledger) {
        let from = self.projected.range(Sender::whole(client)..);
        let own = from.take_while(|(sender, _)| sender.client == client);
        let done = own.filter(|(sender, last)| **last <= ledger.last_of(**sender));
        let done: Vec<_> = done.map(|(sender, _)| *sender).collect();
        for sender in done {
            self.projected.remove(&sender);
        }
    }

    /// The copy of `source` that is to be proposed next for a sender.
    fn next<'a>(&self, held: (&'a Pool, &Ledger), source: Source, of: Sender) -> Option<&'a Held> {
        let (pool, ledger) = held;
        pool.next_of_sender(source, of, self.last(ledger, of))
    }
}

/// A batch that is being filled, and what it has used of its limits.
#[derive(Default)]
struct BatchBuilder {
    orders: Vec<(Source, OrderId)>,
    bytes: usize,
    /// The most requests that the batch takes.
    most: usize,
    /// The batch takes no further request once it has this many bytes.
    soft_bytes: usize,
    signatures: usize,
    /// The signature of the last request, if it has one.
    last_signature: Option<[u8; SIGNATURE_BYTES]>,
    /// Requests taken so far from each client whose turn ended with requests left.
    taken: BTreeMap<ClientId, usize>,
    /// Whether a turn ended only for its bytes. The clients then get another round, if there is
    /// room.
    unfinished: bool,
    work: BatchWork,
}

impl BatchBuilder {
    fn full(&self) -> bool {
        self.orders.len() >= self.most || self.bytes >= self.soft_bytes
    }

    /// Whether the batch is full for a request. Signatures are expensive and have their own limit.
    fn full_for(&self, signed: bool) -> bool {
        self.full() || (signed && self.signatures >= SIGNATURES_PER_BATCH)
    }
}

impl Replica {
    /// Opens the term if necessary, and proposes as many batches as may be in flight (P1, P4).
    pub(super) fn propose(&mut self, out: &mut Vec<Action>) {
        if self.marks.gathers_requests(&self.frames, self.term) {
            return;
        }
        self.refresh();
        if self.needs_opening() {
            self.open_term(out);
        }
        while let Some(batch) = self.next_batch_number() {
            let orders = self.fill_batch();
            if orders.is_empty() {
                break;
            }
            self.write_proposal(batch, Vec::new(), orders, out);
        }
    }

    /// Rebuilds the projection after a reset, from all batches that are proposed but not executed.
    fn refresh(&mut self) {
        if !std::mem::take(&mut self.sequencing.stale) {
            return;
        }
        let Replica { sequencing, reader, ledger, frames, pool, .. } = self;
        sequencing.projected.clear();
        for orders in reader.untaken(self.term) {
            for order in orders.iter() {
                sequencing.project(ledger, order.id);
            }
        }
        if reader.term(self.term).is_none()
            && let Some(evidence) = reader.evidence_for(self.term)
            && let Some(base) = reader.base_of(self.term, &evidence)
            && let Some(parent) = base.parent
        {
            // The term is not open yet. It will inherit the history of its base (B1).
            let (taken, _) = reader.taken();
            let over = base.batch.0.saturating_sub(taken.0) as usize;
            for order in reader.untaken(parent).take(over).flat_map(|orders| orders.iter()) {
                sequencing.project(ledger, order.id);
            }
        }
        for (_, id) in frames.proposals(self.term).flatten() {
            sequencing.project(ledger, *id);
        }
        for client in pool.holding() {
            sequencing.enqueue_client(client);
        }
        sequencing.forwarded = true;
    }

    fn needs_opening(&self) -> bool {
        self.term > Term(0)
            && self.reader.term(self.term).is_none()
            && self.frames.proposals(self.term).next().is_none()
    }

    /// Writes the term's opening, which cites `f + 1` CHANGEs of the previous term (P4).
    ///
    /// The opening has a batch if requests wait and there is room (R7). Otherwise it is written
    /// empty, with batch number 0, because the term's first checkpoint is what frees room. The
    /// limit on uncommitted batches always allows one, since it counts from the base (V2).
    fn open_term(&mut self, out: &mut Vec<Action>) {
        let Some(evidence) = self.reader.evidence_for(self.term) else { return };
        let Some(base) = self.reader.base_of(self.term, &evidence) else { return };
        let (_, room) = self.window();
        let has_room = self.reader.weight_at(&base) < room && self.room.fits_batch(&self.frames);
        let orders = if has_room { self.fill_batch() } else { Vec::new() };
        let batch = if orders.is_empty() { Batch(0) } else { base.batch.next() };
        self.write_proposal(batch, evidence, orders, out);
    }

    /// The number of the next batch, if another may be in flight. `None` while the opening is in
    /// flight, because its base is certain only after it is read back.
    pub(super) fn next_batch_number(&self) -> Option<Batch> {
        let state = self.reader.term(self.term).filter(|state| state.is_open())?;
        let in_flight = self.frames.proposals(self.term).count() as u64;
        let next = Batch(state.last_original().0 + in_flight + 1);
        // With slow disks, small batches would use up the pipeline during one sync. Waiting until
        // the last proposal is read back gathers the requests into one large batch (P9).
        if self.suspicion.lags() && self.frames.proposals(self.term).next().is_some() {
            return None;
        }
        // Readers declare the term dead if a batch is more than `W` beyond what the term's own
        // votes commit, or beyond its base (V2).
        let from = state.committed().unwrap_or(state.base().batch);
        let ahead = next.0 - from.0.min(next.0);
        let room = ahead <= PIPELINE.min(self.config.window) && !self.frames.full();
        (room && !self.window_full() && self.room.fits_batch(&self.frames)).then_some(next)
    }

    fn write_proposal(
        &mut self,
        batch: Batch,
        evidence: Vec<shared_registers::ids::Position>,
        orders: Vec<(Source, OrderId)>,
        out: &mut Vec<Action>,
    ) {
        let me = self.config.me;
        let copies = orders.iter().map(|(source, id)| {
            let held = self.pool.get(*source, *id).expect("a batch is filled with held orders");
            &held.message
        });
        let messages: Vec<_> = copies.collect();
        let mut bytes = Vec::with_capacity(SMALL_FRAME_BYTES);
        let term = self.term;
        let copies: Vec<_> = messages.iter().map(|message| message.view(me)).collect();
        let weight = copies.iter().map(|order| order::weight(order.payload.len())).sum();
        let propose = Propose { term, batch, evidence, orders: copies };
        Body::Propose(propose).encode(&mut bytes);
        encode_paths(messages.iter().map(|message| message.path()), &mut bytes);
        self.counters.batches_proposed += u64::from(batch != Batch(0));
        self.write_bytes(FrameSummary::Propose { term, orders, weight }, bytes, out);
    }

    /// Fills a batch (P1). Direct copies of trusted clients share a batch. A forwarder, or a client
    /// whose copies the host has refused, gets a separate batch. Such batches come last, except
    /// once every [`DISTRUSTED_TURN`] batches.
    fn fill_batch(&mut self) -> Vec<(Source, OrderId)> {
        self.sequencing.batches += 1;
        let (most, soft_bytes) = (self.config.orders_per_batch, self.config.soft_batch_bytes);
        let mut filling = BatchBuilder { most, soft_bytes, ..BatchBuilder::default() };
        let distrusted_first = self.sequencing.batches.is_multiple_of(DISTRUSTED_TURN);
        if distrusted_first {
            self.fill_distrusted(&mut filling);
        }
        if filling.orders.is_empty() {
            self.fill_direct(&mut filling, false);
            while std::mem::take(&mut filling.unfinished) && !filling.full() {
                self.fill_direct(&mut filling, false);
            }
        }
        if filling.orders.is_empty() && !distrusted_first {
            self.fill_distrusted(&mut filling);
        }
        filling.orders
    }

    /// Gives one turn to each waiting trusted client, or, if `distrusted`, to one distrusted
    /// client.
    fn fill_direct(&mut self, filling: &mut BatchBuilder, distrusted: bool) {
        // One round over the waiting clients. A client with requests left is queued again. A client
        // skipped because of the signature limit goes first in the next batch.
        let mut passed_over = Vec::new();
        for _ in 0..self.sequencing.queue.len() {
            if filling.full() {
                break;
            }
            let Some(client) = self.sequencing.queue.pop_front() else { break };
            // A signed copy goes first. The guest has verified it, so it is trusted whatever else
            // its client has sent (section 7).
            let (held, signed) = ((&self.pool, &self.ledger), Source::Signed(client));
            let mut senders = self.pool.senders(signed, client, &self.ledger);
            let signs = senders.any(|sender| self.sequencing.next(held, signed, sender).is_some());
            drop(senders);
            let source = if signs { signed } else { Source::Client(client) };
            let is_distrusted = self.pool.failures(source) > 0;
            if is_distrusted != distrusted {
                self.sequencing.queue.push_back(client);
                continue;
            }
            if filling.full_for(signs) {
                passed_over.push(client);
                continue;
            }
            let more = self.fill_from(source, client, filling);
            // Unsigned requests may wait behind the signed ones, so such a client stays queued.
            if more || signs {
                self.sequencing.queue.push_back(client);
            } else {
                self.sequencing.queued.remove(&client);
            }
            // A distrusted client shares its batch with nobody.
            if distrusted && !filling.orders.is_empty() {
                break;
            }
        }
        let queue = &mut self.sequencing.queue;
        passed_over.into_iter().rev().for_each(|client| queue.push_front(client));
    }

    /// Distrusted clients and forwarders alternate in going first, so neither can starve the other.
    fn fill_distrusted(&mut self, filling: &mut BatchBuilder) {
        let forwarded_first = (self.sequencing.batches / DISTRUSTED_TURN).is_multiple_of(2);
        if forwarded_first {
            self.fill_forwarded(filling);
        }
        if filling.orders.is_empty() {
            self.fill_direct(filling, true);
        }
        if filling.orders.is_empty() && !forwarded_first {
            self.fill_forwarded(filling);
        }
    }

    /// Takes the copies of one forwarder, starting after the client that was served last. The
    /// forwarder is chosen alternately by fewest refused copies, which favours correct servers, and
    /// by round-robin, which starves none.
    fn fill_forwarded(&mut self, filling: &mut BatchBuilder) {
        if !self.sequencing.forwarded {
            return;
        }
        let (n, turns) = (self.config.n as u64, self.sequencing.forwarded_turns);
        let mut servers: Vec<_> = ServerId::all(self.config.n).collect();
        servers.rotate_left((turns / 2 % n) as usize);
        if turns.is_multiple_of(2) {
            servers.sort_by_key(|server| self.pool.failures(Source::Server(*server)));
        }
        for server in servers {
            let mut clients = self.pool.forwarded_clients(server);
            let done =
                clients.partition_point(|client| Some(*client) <= self.sequencing.last_forwarded);
            clients.rotate_left(done);
            for client in clients {
                let before = filling.orders.len();
                self.fill_from(Source::Server(server), client, filling);
                // What this client sent directly may be next now.
                self.sequencing.enqueue_client(client);
                if filling.orders.len() > before {
                    self.sequencing.last_forwarded = Some(client);
                }
            }
            if !filling.orders.is_empty() {
                self.sequencing.forwarded_turns += 1;
                return;
            }
        }
        self.sequencing.forwarded = false;
    }

    /// Takes a client's next requests from one source: those of each sender in their order, and
    /// among senders the oldest first (M7). Returns whether its turn ended before its requests did.
    fn fill_from(&mut self, source: Source, client: ClientId, filling: &mut BatchBuilder) -> bool {
        let (sequencing, held) = (&mut self.sequencing, (&self.pool, &self.ledger));
        let mut taken = filling.taken.get(&client).copied().unwrap_or(0);
        let before = filling.bytes;
        let mut has_heavy_left = false;
        let waiting = |sequencing: &Sequencing, sender| {
            Some(Reverse((sequencing.next(held, source, sender)?.arrived, sender)))
        };
        let senders = self.pool.senders(source, client, &self.ledger);
        let mut queue: BinaryHeap<_> =
            senders.filter_map(|sender| waiting(sequencing, sender)).collect();
        while let Some(Reverse((_, sender))) = queue.pop()
            && let Some(Held { message: next, .. }) = sequencing.next(held, source, sender)
        {
            let spent = filling.bytes - before >= BYTES_PER_CLIENT_TURN;
            let signature = next.signature.map(|signature| *signature);
            // Adjacent requests that share a signature cost the host only one check.
            let costs = signature.is_some() && signature != filling.last_signature;
            if filling.full_for(costs) || taken >= ORDERS_PER_CLIENT_TURN || spent {
                filling.taken.insert(client, taken);
                filling.unfinished |= spent && taken < ORDERS_PER_CLIENT_TURN;
                return true;
            }
            if !filling.work.try_add(client, self.application.work_of(client, &next.payload)) {
                // The client has used up its work for this batch. Light requests of its other
                // lanes, such as lease renewals, still go in.
                has_heavy_left = true;
                continue;
            }
            // All lanes of a client share one turn, so each request counts (M7).
            taken += usize::from(queue.is_empty() || !broken(Canary::M7TurnByLane));
            filling.bytes += next.payload.len() + next.path().len() * PATH_STEP_BYTES;
            filling.orders.push((source, next.id));
            filling.signatures += usize::from(costs);
            filling.last_signature = signature;
            sequencing.project(&self.ledger, next.id);
            queue.extend(waiting(sequencing, sender));
        }
        if has_heavy_left {
            filling.taken.insert(client, taken);
        }
        has_heavy_left
    }
}
