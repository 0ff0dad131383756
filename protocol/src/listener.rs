//! The receiving side of a client, as a state machine without I/O.
//!
//! [`Listener::step`] takes an [`Input`]: a server's message, a connection event, buffer space or a
//! tick. It produces [`Output`]s: messages to send, and deliveries 1, 2, 3, ... as fast as the
//! caller has room. Up to `f` servers may lie.
//!
//! **Agreement** (P5). The listener subscribes to every server. It accepts an order number when
//! `f + 1` servers report the same request id, digest and delivery time. The payload must match the
//! digest. A missing payload is fetched from the agreeing servers in turn.
//!
//! **Flow control.** Each server has a window of credit in messages and bytes. The listener returns
//! credit for what it has delivered, about half a window at a time. Correct servers thus send
//! everything once and never overrun a slow caller. They leave no gaps, so the credit also bounds
//! the order numbers; higher ones are ignored. The listener resubscribes only on a new connection,
//! after a gap, or after `TOO_OLD`.
//!
//! **Earlier subscriptions.** Their messages may still arrive on the same connection. They are used
//! if they are in sequence, and ignored otherwise. At worst the listener returns byte credit that
//! was not spent, which the next subscription corrects. Held bytes have their own limit, so memory
//! stays bounded.

mod fetching;
mod lost;
mod start;

use std::collections::{BTreeMap, BTreeSet};

use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Micros, OrderId, OrderNumber, ServerId};
use shared_registers::limits::MAX_PAYLOAD_BYTES;
use shared_registers::order;

use crate::canary::{Canary, broken};
use crate::ignored::{Ignored, Recent};
use crate::limits::DECISIONS_KEPT;
use crate::messages::{Body, Delivery, ToClient, ToServer};
use crate::replica::Queue;

pub(crate) use crate::limits::WINDOW_BYTES;
pub use crate::limits::{HELD_BYTES_PER_SERVER, WINDOW_MESSAGES};
use fetching::StandIn;
use lost::Lost;
pub use start::Start;
use start::StartSearch;

/// The retry interval for a server that skipped a delivery.
const ASK_AGAIN: Micros = Micros::from_ms(1000);

/// The settings of a [`Listener`].
#[derive(Clone, Debug)]
pub struct ListenerConfig {
    /// How many servers there are.
    pub n: usize,
    /// How many of them may be faulty.
    pub f: usize,
    /// The cluster.
    pub cluster: ClusterId,
    /// The order number of the first message to deliver. Order numbers start at 1.
    pub from: OrderNumber,
    /// `T_fetch`: the delay between agreement on a delivery and fetching its missing payload.
    pub fetch: Micros,
}

/// What happens to a listener.
#[derive(Debug)]
pub enum Input {
    /// A message came, authenticated, from a server.
    FromServer(ServerId, ToClient),
    /// The connection to a server is established.
    Connected(ServerId),
    /// A server's connection was lost.
    Disconnected(ServerId),
    /// Adds to the caller's buffer space, which starts at zero. The listener delivers while there
    /// is room for one message and one byte.
    Room {
        /// Additional messages.
        messages: u64,
        /// Additional payload bytes.
        bytes: u64,
    },
    /// Time has passed.
    Tick,
}

/// What a listener wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this to a connected server.
    Send(ServerId, ToServer),
    /// The next delivery.
    Deliver(Delivered),
    /// `f + 1` servers report that the next delivery and all before `first` have expired. The
    /// listener has ended.
    TooOld {
        /// The oldest available order number.
        first: OrderNumber,
    },
    /// The servers have lost messages that this listener had delivered, and others take their
    /// places. The listener has ended.
    Lost {
        /// Messages before this order number are unchanged.
        first: OrderNumber,
    },
}

/// A delivered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The order number.
    pub order: OrderNumber,
    /// The request's id: client, session and count.
    pub id: OrderId,
    /// The delivery time, by the trusted clock (C2): microseconds since 1970.
    pub time: Micros,
    /// The message.
    pub payload: Vec<u8>,
}

/// Counts of what a listener did and saw.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages delivered.
    pub delivered: u64,
    /// Fetches of a payload.
    pub fetches: u64,
    /// Subscriptions after the first of each connection.
    pub resubscribed: u64,
    /// Ignored: already delivered. This is normal for the slowest servers.
    pub late: u64,
    /// Ignored: repeated by the same server, or out of date.
    pub duplicate: u64,
    /// Ignored: sent without credit for it, or for an earlier subscription.
    pub beyond_credit: u64,
    /// Ignored: the server left out the one before it, or it is of an earlier subscription.
    pub left_out: u64,
    /// Payloads dropped because of the per-server limit. They are fetched later.
    pub beyond_hold: u64,
    /// Ignored: contradicts the server's earlier message, or the payload does not match.
    pub wrong: u64,
    /// Ignored: not for a listener, or of a server that is not connected.
    pub unknown: u64,
}

/// What a server says of an order number.
type Vote = (OrderId, Digest, Micros);

#[derive(Clone, Default)]
struct ResponseState {
    vote: Option<Vote>,
    payload: Option<Vec<u8>>,
    gone: bool,
    /// The server was asked for the payload.
    asked: bool,
    /// The credit that the server spent on this order number.
    cost: u64,
}

/// What the servers said of one order number.
struct Slot {
    responses: Vec<ResponseState>,
    agreed: Option<Vote>,
    fetches: u32,
    /// When its payload is asked for, once it is agreed on.
    fetch_at: Micros,
}

/// A server, as a source of deliveries.
#[derive(Clone, Default)]
struct Source {
    connected: bool,
    /// The order number that the server should send next.
    expected: OrderNumber,
    /// The first order number beyond its credit.
    limit: OrderNumber,
    /// Bytes that it may be given credit for.
    returned: u64,
    /// The server skipped a delivery, and will be asked again at this time.
    ask_again_at: Option<Micros>,
    /// The server's oldest delivery, if `expected` has expired there. Its subscription has ended.
    too_old: Option<OrderNumber>,
    /// Bytes that are kept from it.
    held: usize,
    /// Where it first contradicted what `f + 1` servers had agreed on, since it was last connected.
    denies: Option<OrderNumber>,
}

/// The state machine: see the [module](self).
pub struct Listener {
    config: ListenerConfig,
    next: OrderNumber,
    /// The messages for which a server has credit, at most [`WINDOW_MESSAGES`].
    window: u64,
    slots: BTreeMap<OrderNumber, Slot>,
    sources: Vec<Source>,
    /// When to ask for which payload.
    fetches: BTreeSet<(Micros, OrderNumber)>,
    /// Set if the last payload had to be fetched.
    stand_in: Option<StandIn>,
    /// When to report that `f + 1` servers sent `TOO_OLD` for the next delivery.
    too_old_at: Option<Micros>,
    room_messages: u64,
    room_bytes: i64,
    ended: bool,
    /// Set until it is known where to begin.
    seeking: Option<StartSearch>,
    lost: Lost,
    counters: Counters,
    /// What was ignored, by server.
    ignored: Vec<Ignored>,
    /// The last deliveries, by order number.
    decided: Recent<Vote>,
}

impl Listener {
    /// A listener that has heard nothing.
    ///
    /// # Panics
    ///
    /// If the number of servers is not `2f + 1`.
    pub fn new(config: ListenerConfig) -> Listener {
        assert!(config.n == 2 * config.f + 1, "need 2f + 1 servers");
        Listener {
            next: config.from.max(OrderNumber(1)),
            window: WINDOW_MESSAGES,
            slots: BTreeMap::new(),
            sources: vec![Source::default(); config.n],
            fetches: BTreeSet::new(),
            stand_in: None,
            too_old_at: None,
            room_messages: 0,
            room_bytes: 0,
            ended: false,
            seeking: None,
            lost: Lost::default(),
            counters: Counters::default(),
            ignored: vec![Ignored::default(); config.n],
            decided: Recent::new(DECISIONS_KEPT),
            config,
        }
    }

    /// Handles one input at the time `now`, and appends the outputs to `out`.
    pub fn step(&mut self, now: Micros, input: Input, out: &mut Vec<Output>) {
        if self.ended {
            return;
        }
        match input {
            Input::FromServer(server, _) if !self.is_connected(server) => {
                self.counters.unknown += 1;
            }
            Input::FromServer(server, message) => {
                let before = self.counters;
                self.on_message(now, server, message);
                self.attribute_ignored(server, before);
            }
            Input::Connected(server) => self.on_connected(server, self.first_repeated(), out),
            Input::Disconnected(server) => {
                if !broken(Canary::E5KeepsAnswers) {
                    self.discard_responses_of(server);
                }
                let source = &mut self.sources[server.index()];
                *source = Source { held: source.held, ..Source::default() };
            }
            Input::Room { messages, bytes } => {
                self.room_messages = self.room_messages.saturating_add(messages);
                let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
                self.room_bytes = self.room_bytes.saturating_add(bytes);
            }
            Input::Tick => self.on_tick(now, out),
        }
        self.detect_loss(out);
        if self.is_probing() || self.ended {
            return;
        }
        self.deliver(out);
        self.ask_stand_in(now, out);
        self.resubscribe_expired(out);
        self.give_credit(out);
        self.report_if_expired(now, out);
    }

    /// E4: a new connection to a server has taken the place of one that was open.
    pub fn renewed(&mut self, now: Micros, server: ServerId, out: &mut Vec<Output>) {
        self.step(now, Input::Disconnected(server), out);
        // The server has not been away, so one repeated message is enough to notice a loss (P5).
        let from = self.first_repeated().max(OrderNumber(self.next.0.saturating_sub(1)));
        self.on_connected(server, from, out);
        self.step(now, Input::Tick, out);
    }

    fn on_connected(&mut self, server: ServerId, from: OrderNumber, out: &mut Vec<Output>) {
        self.sources[server.index()].connected = true;
        self.discard_responses_of(server);
        self.ask_for_status(server, out);
        if self.is_probing() {
            self.send_probe(server, out);
        } else {
            self.subscribe(server, from, out);
        }
    }

    fn on_message(&mut self, now: Micros, server: ServerId, message: ToClient) {
        match message {
            _ if self.is_probing() => self.on_probe_answer(server, &message),
            ToClient::Delivery(delivery) => self.on_delivery(now, server, delivery),
            ToClient::TooOld { from, first } => self.on_too_old(server, from, first),
            ToClient::Status(status) => self.on_status(server, &status),
            _ => self.counters.unknown += 1,
        }
    }

    /// Attributes the messages ignored since `before` to this server.
    fn attribute_ignored(&mut self, server: ServerId, before: Counters) {
        let now = self.counters;
        let stray = |of: Counters| of.duplicate + of.beyond_credit + of.left_out;
        self.ignored[server.index()] += Ignored {
            late: now.late - before.late,
            stray: stray(now) - stray(before),
            wrong: now.wrong - before.wrong,
            unknown: now.unknown - before.unknown,
            ..Ignored::default()
        };
    }

    /// The counts of ignored messages from a server.
    pub fn ignored(&self, server: ServerId) -> Ignored {
        self.ignored[server.index()]
    }

    /// The number of useless and unexpected messages from a server.
    pub fn useless(&self, server: ServerId) -> u64 {
        self.ignored[server.index()].useless()
    }

    fn is_connected(&self, server: ServerId) -> bool {
        self.sources.get(server.index()).is_some_and(|source| source.connected)
    }

    /// When the next [`Input::Tick`] is due. The deadline may be early, but is never late.
    pub fn next_deadline(&self) -> Option<Micros> {
        if self.ended || self.is_probing() {
            return None;
        }
        let fetch = self.fetches.first().map(|(at, _)| *at);
        let ask_again = self.sources.iter().filter_map(|source| source.ask_again_at).min();
        let seeking = self.seeking_deadline();
        [fetch, ask_again, self.too_old_at, seeking].into_iter().flatten().min()
    }

    /// The next delivery that is wanted.
    pub fn next(&self) -> OrderNumber {
        self.next
    }

    /// The number of tracked order numbers, and the most payload bytes held for any one server.
    pub fn fill(&self) -> (usize, usize) {
        let held = self.sources.iter().map(|source| source.held).max();
        (self.slots.len(), held.unwrap_or(0))
    }

    /// The length and bound of each collection, for the driver to check.
    pub fn queues(&self) -> [Queue; 3] {
        let queue = |name, length, bound| Queue { name, length, bound };
        let (window, (slots, held)) = (WINDOW_MESSAGES as usize, self.fill());
        [
            queue("order numbers that a listener keeps track of", slots, window),
            // The next wanted one is kept in any case.
            queue("bytes kept of one server", held, HELD_BYTES_PER_SERVER + MAX_PAYLOAD_BYTES),
            queue("payloads that may be asked for", self.fetches.len(), window),
        ]
    }

    /// What the listener did and saw so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Subscribes at a server from the delivery `from`, with a full window of credit.
    fn subscribe(&mut self, server: ServerId, from: OrderNumber, out: &mut Vec<Output>) {
        let limit = from.0.saturating_add(self.window);
        let source = &mut self.sources[server.index()];
        *source = Source {
            connected: true,
            expected: from,
            limit: OrderNumber(limit),
            held: source.held,
            denies: source.denies,
            ..Source::default()
        };
        // The new credit does not depend on what the old was spent for.
        self.slots.values_mut().for_each(|slot| slot.responses[server.index()].cost = 0);
        let messages = limit - from.0;
        out.push(Output::Send(server, ToServer::Subscribe { from, messages, bytes: WINDOW_BYTES }));
    }

    fn subscribe_again(&mut self, server: ServerId, from: OrderNumber, out: &mut Vec<Output>) {
        self.counters.resubscribed += 1;
        self.subscribe(server, from, out);
    }

    fn on_delivery(&mut self, now: Micros, server: ServerId, delivery: Delivery) {
        let order = delivery.order;
        let named = |slot: &Slot| slot.responses[server.index()].vote.is_some();
        let named = self.slots.get(&order).is_some_and(named);
        let source = &mut self.sources[server.index()];
        if order >= source.limit {
            self.counters.beyond_credit += 1;
            return;
        }
        let next = order == source.expected;
        if next {
            source.expected = order.next();
            source.ask_again_at = None;
        } else if order > source.expected && !named {
            self.counters.left_out += 1;
            source.ask_again_at.get_or_insert(now.plus(ASK_AGAIN));
            return;
        }
        if order < self.next {
            source.returned += delivery.cost();
            let said = (delivery.id, delivery.digest, delivery.time);
            let wrong = self.decided.contradicts((0, order.0), &said);
            if wrong {
                source.denies.get_or_insert(order);
            }
            let Counters { late, duplicate, wrong: wrongs, .. } = &mut self.counters;
            *(if wrong {
                wrongs
            } else if next {
                late
            } else {
                duplicate
            }) += 1;
            return;
        }
        self.record_delivery(now, server, delivery);
    }

    /// Records a delivery that is within the server's credit and not late.
    fn record_delivery(&mut self, now: Micros, server: ServerId, delivery: Delivery) {
        let cost = delivery.cost();
        let Delivery { order, id, digest, time, payload } = delivery;
        let source = &mut self.sources[server.index()];
        let wrong = |bytes: &[u8]| order::digest(&self.config.cluster, id, bytes) != digest;
        if matches!(&payload, Body::Here(bytes) if wrong(bytes)) {
            source.returned += cost;
            self.counters.wrong += 1;
            return;
        }
        let slot = self.slots.entry(order).or_insert_with(|| Slot::new(self.config.n));
        let vote = (id, digest, time);
        let known_payload = slot.has_payload(digest);
        let response = &mut slot.responses[server.index()];
        response.cost += cost;
        if slot.agreed.is_some_and(|agreed| agreed != vote) {
            source.denies.get_or_insert(order);
        }
        let said_before = response.vote.is_some();
        if *response.vote.get_or_insert(vote) != vote {
            self.counters.wrong += 1;
            return;
        }
        let news = match payload {
            Body::Here(bytes) if !known_payload => {
                let full = source.held + bytes.len() > HELD_BYTES_PER_SERVER;
                if full && order > self.next {
                    self.counters.beyond_hold += 1;
                } else {
                    source.held += bytes.len();
                    response.payload = Some(bytes.into());
                }
                true
            }
            Body::Gone => !std::mem::replace(&mut response.gone, true),
            Body::Here(_) | Body::Elsewhere => false,
        };
        if said_before && !news {
            self.counters.duplicate += 1;
        }
        // P5: believed when `f + 1` servers sent the same.
        let short = usize::from(broken(Canary::P5ListenerQuorum));
        if slot.agreed.is_none() && slot.votes_for(vote) > self.config.f - short {
            slot.agreed = Some(vote);
            slot.fetch_at = now.plus(self.config.fetch);
            self.fetches.insert((slot.fetch_at, order));
        }
    }

    /// E5: discards all that a server has said on a connection that has ended, unless `f + 1`
    /// servers have agreed on it. Its earlier messages do not count against its new credit.
    fn discard_responses_of(&mut self, server: ServerId) {
        self.forget_status_of(server);
        self.lost.forget_answer_of(server);
        let source = &mut self.sources[server.index()];
        source.denies = None;
        for slot in self.slots.values_mut() {
            let response = &mut slot.responses[server.index()];
            response.cost = 0;
            if slot.agreed.is_none() {
                let said = std::mem::take(response);
                source.held -= said.payload.map_or(0, |bytes| bytes.len());
            }
        }
    }

    fn on_too_old(&mut self, server: ServerId, from: OrderNumber, first: OrderNumber) {
        let source = &mut self.sources[server.index()];
        let slot = self.slots.get_mut(&from);
        let response = slot.map(|slot| &mut slot.responses[server.index()]);
        if first <= from {
            self.counters.wrong += 1;
        } else if from == source.expected {
            source.too_old = Some(first);
            source.ask_again_at = None;
        } else if let Some(response) = response.filter(|response| response.vote.is_some()) {
            // It was asked for the payload.
            response.gone = true;
        } else {
            self.counters.duplicate += 1;
        }
    }

    /// Outputs the complete deliveries in order, while the caller has room.
    fn deliver(&mut self, out: &mut Vec<Output>) {
        while self.room_messages > 0 && self.room_bytes > 0 && self.next_is_complete() {
            let order = self.next;
            let Some(slot) = self.slots.remove(&order) else { return };
            // Cancel the fetch timer.
            self.fetches.remove(&(slot.fetch_at, order));
            let Some((id, digest, time)) = slot.agreed else { return };
            self.stand_in = StandIn::of(&slot);
            let mut payload = None;
            self.decided.note((0, order.0), (id, digest, time));
            self.lost.note(order, (id, digest, time));
            for (ignored, response) in self.ignored.iter_mut().zip(&slot.responses) {
                let said = response.vote.is_some_and(|vote| vote != (id, digest, time));
                ignored.wrong += u64::from(said);
            }
            for (source, response) in self.sources.iter_mut().zip(slot.responses) {
                source.held -= response.payload.as_ref().map_or(0, Vec::len);
                source.returned += response.cost;
                let right = response.vote.is_some_and(|vote| vote.1 == digest);
                payload = payload.or(response.payload.filter(|_| right));
            }
            let Some(payload) = payload else { return };
            self.room_messages -= 1;
            self.room_bytes = self.room_bytes.saturating_sub(payload.len() as i64);
            self.counters.delivered += 1;
            self.next = order.next();
            self.seeking = None;
            out.push(Output::Deliver(Delivered { order, id, time, payload }));
        }
    }

    fn next_is_complete(&self) -> bool {
        self.slots.get(&self.next).is_some_and(Slot::is_complete)
    }

    /// Resubscribes to servers that sent `TOO_OLD`, once the listener has reached their history.
    fn resubscribe_expired(&mut self, out: &mut Vec<Output>) {
        for server in ServerId::all(self.config.n) {
            let too_old = self.sources[server.index()].too_old;
            if let Some(first) = too_old.filter(|first| *first <= self.next) {
                self.subscribe_again(server, first.max(self.first_repeated()), out);
            }
        }
    }

    /// Returns credit for delivered or useless messages, once enough has accumulated. Only messages
    /// that the server sent count, so its credit never exceeds one window.
    fn give_credit(&mut self, out: &mut Vec<Output>) {
        for (server, source) in ServerId::all(self.config.n).zip(&mut self.sources) {
            if !source.connected || source.too_old.is_some() {
                continue;
            }
            let limit = source.expected.min(self.next).0.saturating_add(self.window);
            let messages = limit - source.limit.0;
            if messages >= WINDOW_MESSAGES / 2 || source.returned >= WINDOW_BYTES / 2 {
                source.limit = OrderNumber(limit);
                let bytes = std::mem::take(&mut source.returned);
                out.push(Output::Send(server, ToServer::Credit { messages, bytes }));
            }
        }
    }

    /// Reports that the next delivery has expired, once `f + 1` servers say so: one of them is
    /// correct. The others get `T_fetch` to report their `first`, which improves the answer.
    fn report_if_expired(&mut self, now: Micros, out: &mut Vec<Output>) {
        // Ignore servers whose `TOO_OLD` concerns a later delivery.
        let there = self.sources.iter().filter(|source| source.expected <= self.next);
        let claims = there.filter_map(|source| source.too_old);
        let mut claims: Vec<_> = claims.filter(|first| *first > self.next).collect();
        if claims.len() <= self.config.f || self.next_is_complete() || self.awaits_second_query() {
            self.too_old_at = None;
            return;
        }
        let connected = self.sources.iter().filter(|source| source.connected).count();
        let due = *self.too_old_at.get_or_insert(now.plus(self.config.fetch));
        if now < due && claims.len() < connected {
            return;
        }
        // `f + 1` servers say that everything before this has expired. A larger value may be a lie
        // that makes the caller skip available messages. With all `n` answers, this is the median.
        claims.sort_unstable_by(|a, b| b.cmp(a));
        let first = claims[self.config.f];
        if self.start_later(now, first, out) {
            return;
        }
        out.push(Output::TooOld { first });
        self.ended = true;
        self.slots.clear();
        self.fetches.clear();
    }

    fn on_tick(&mut self, now: Micros, out: &mut Vec<Output>) {
        self.seek_on_tick(now, out);
        while let Some(&(at, order)) = self.fetches.first() {
            if at > now {
                break;
            }
            self.fetches.pop_first();
            self.fetch(now, order, out);
        }
        for server in ServerId::all(self.config.n) {
            let source = &self.sources[server.index()];
            if source.ask_again_at.is_some_and(|at| at <= now) {
                self.subscribe_again(server, self.next, out);
            }
        }
    }
}

impl Slot {
    fn new(n: usize) -> Slot {
        Slot {
            responses: vec![ResponseState::default(); n],
            agreed: None,
            fetches: 0,
            fetch_at: Micros(0),
        }
    }

    fn votes_for(&self, vote: Vote) -> usize {
        self.responses.iter().filter(|a| a.vote == Some(vote)).count()
    }

    /// Whether the payload of `digest` is here.
    fn has_payload(&self, digest: Digest) -> bool {
        let is_it =
            |a: &ResponseState| a.payload.is_some() && a.vote.is_some_and(|v| v.1 == digest);
        self.responses.iter().any(is_it)
    }

    fn is_complete(&self) -> bool {
        self.agreed.is_some_and(|vote| self.has_payload(vote.1))
    }
}

#[cfg(test)]
mod tests;
