//! Builds the sequencer's PROPOSE frames from the requests in the pool (P1), including the opening
//! of a term (P4).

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
    queued: BTreeSet<ClientId>,
    /// Whether the two above are to be rebuilt.
    stale: bool,
    /// Whether forwarded copies may hold something to propose.
    forwarded: bool,
    /// Batches of forwarded copies, and whose requests the last of them ended with.
    forwarded_turns: u64,
    last_forwarded: Option<ClientId>,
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

    /// Clients that wait for their turn.
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// A client may have something to propose.
    pub(super) fn enqueue_client(&mut self, client: ClientId) {
        if self.queued.insert(client) {
            self.queue.push_back(client);
        }
    }

    fn last(&self, ledger: &Ledger, sender: Sender) -> Last {
        let projected = self.projected.get(&sender).copied().unwrap_or_default();
        projected.max(ledger.last_of(sender))
    }

    /// Notes that a request is proposed, if C2 will deliver it.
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
        for sender in Vec::from_iter(done.map(|(sender, _)| *sender)) {
            self.projected.remove(&sender);
        }
    }

    /// The copy of `source` that is to be proposed next for a sender.
    fn next<'a>(&self, held: (&'a Pool, &Ledger), source: Source, of: Sender) -> Option<&'a Held> {
        held.0.next_of_sender(source, of, self.last(held.1, of))
    }
}

/// Requests that fill a batch, by their copies.
#[derive(Default)]
struct BatchBuilder {
    orders: Vec<(Source, OrderId)>,
    bytes: usize,
    most: usize,
    soft_bytes: usize,
    signatures: usize,
    /// The signature of the last request, if it has one.
    last_signature: Option<[u8; SIGNATURE_BYTES]>,
    /// Requests taken so far from each client whose turn ended with requests left.
    taken: BTreeMap<ClientId, usize>,
    /// One of these turns ended for its bytes.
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
    // P1, P4: opens the term if it must be, then proposes what waits, several batches in flight.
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

    // P4: the opening cites f + 1 CHANGEs of the previous term. It carries a batch if requests wait
    // and R7's window allows. V2's window always allows it, since it begins at the base.
    fn open_term(&mut self, out: &mut Vec<Action>) {
        let Some(evidence) = self.reader.evidence_for(self.term) else { return };
        let Some(base) = self.reader.base_of(self.term, &evidence) else { return };
        let (_, room) = self.window();
        let orders = match self.reader.weight_at(&base) < room && self.room.fits_batch(&self.frames)
        {
            true => self.fill_batch(),
            false => Vec::new(),
        };
        let batch = if orders.is_empty() { Batch(0) } else { base.batch.next() };
        self.write_proposal(batch, evidence, orders, out);
    }

    /// The number of the next batch, if another may be in flight. `None` while the opening is in
    /// flight, because its base is certain only after it is read back.
    pub(super) fn next_batch_number(&self) -> Option<Batch> {
        let state = self.reader.term(self.term).filter(|state| state.is_open())?;
        let in_flight = self.frames.proposals(self.term).count() as u64;
        let next = Batch(state.last_original().0 + in_flight + 1);
        // P9: small batches would fill the pipeline during one slow sync.
        if self.suspicion.lags() && self.frames.proposals(self.term).next().is_some() {
            return None;
        }
        // V2: at most W past what the term's own votes commit, or its base.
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
        let messages = Vec::from_iter(copies);
        let mut bytes = Vec::with_capacity(SMALL_FRAME_BYTES);
        let (term, copies) = (self.term, Vec::from_iter(messages.iter().map(|m| m.view(me))));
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

    fn fill_direct(&mut self, filling: &mut BatchBuilder, distrusted: bool) {
        // One round over the waiting clients. A client with requests left is queued again. A client
        // skipped because of the signature limit goes first in the next batch.
        let mut passed_over = Vec::new();
        for _ in 0..self.sequencing.queue.len() {
            if filling.full() {
                break;
            }
            let Some(client) = self.sequencing.queue.pop_front() else { break };
            // Section 7: a signed copy is valid, whatever else its client sent.
            let (held, signed) = ((&self.pool, &self.ledger), Source::Signed(client));
            let mut senders = self.pool.senders(signed, client, &self.ledger);
            let signs = senders.any(|sender| self.sequencing.next(held, signed, sender).is_some());
            drop(senders);
            let source = if signs { signed } else { Source::Client(client) };
            if (self.pool.failures(source) > 0) != distrusted {
                self.sequencing.queue.push_back(client);
                continue;
            }
            if filling.full_for(signs) {
                passed_over.push(client);
                continue;
            }
            let more = self.fill_from(source, client, filling);
            // Behind the signed ones there may be others.
            if more || signs {
                self.sequencing.queue.push_back(client);
            } else {
                self.sequencing.queued.remove(&client);
            }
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

    /// Takes the copies of one forwarder, chosen alternately by fewest failures and by round-robin.
    /// Starts after the client that was served last.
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
            let done = clients.partition_point(|c| Some(*c) <= self.sequencing.last_forwarded);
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
        let mut queue = BinaryHeap::from_iter(senders.filter_map(|it| waiting(sequencing, it)));
        while let Some(Reverse((_, sender))) = queue.pop()
            && let Some(Held { message: next, .. }) = sequencing.next(held, source, sender)
        {
            let spent = filling.bytes - before >= BYTES_PER_CLIENT_TURN;
            let signature = next.signature.map(|signature| *signature);
            let costs = signature.is_some() && signature != filling.last_signature;
            if filling.full_for(costs) || taken >= ORDERS_PER_CLIENT_TURN || spent {
                filling.taken.insert(client, taken);
                filling.unfinished |= spent && taken < ORDERS_PER_CLIENT_TURN;
                return true;
            }
            if !filling.work.try_add(client, self.application.work_of(client, &next.payload)) {
                // The light requests of its other lanes still go in.
                has_heavy_left = true;
                continue;
            }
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
