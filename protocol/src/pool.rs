//! Holds requests until they are delivered.
//!
//! Copies go in with their [`Source`]: the client, or the server that forwarded them. A signed copy
//! always counts as its client's (section 7). The pool returns each sender's next request, for
//! proposals (P1) and time-outs (P3).
//!
//! Limits apply per source, so no source can displace another. One request id may have different
//! copies, because a client can lie and a forwarder can alter it. Only a host can tell which
//! unsigned copy is authentic.

mod copies;

use shared_registers::ids::{ClientId, Micros, OrderId, ServerId};

use self::copies::{Copies, Limits};
use crate::lanes::{OVER, Sender};
use crate::ledger::{Last, Ledger, Verdict};
use crate::limits::{
    ABANDONED_US, DIRECT_BYTES, DIRECT_ORDERS, DIRECT_TOTAL_BYTES, FORWARDED_BYTES,
    FORWARDED_ORDERS, SHARED_KEY_ORDERS,
};
use crate::messages::OrderMessage;

/// The sender of a copy of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// Its client itself, with MACs.
    Client(ClientId),
    /// Its client, by its signature.
    Signed(ClientId),
    /// The server that forwarded it.
    Server(ServerId),
}

impl Source {
    /// The source of a copy that its client has sent or signed.
    pub(crate) fn own(message: &OrderMessage) -> Source {
        let client = message.id.client;
        if message.is_signed() { Source::Signed(client) } else { Source::Client(client) }
    }
}

/// A copy of a request.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    /// The request, with its MAC vector.
    pub message: OrderMessage,
    /// When the copy first arrived.
    pub arrived: Micros,
    /// When the copy last arrived.
    pub refreshed: Micros,
}

/// What became of a request that was offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offered {
    /// It is held now.
    Taken,
    /// The pool already holds this source's copy, which last arrived at this time.
    Known(Micros),
    /// This source's limit is reached.
    Full,
}

/// All held requests.
pub(crate) struct Pool {
    direct: Vec<Copies>,
    signed: Vec<Copies>,
    forwarded: Vec<Copies>,
    /// Clients with direct or signed copies.
    holding: std::collections::BTreeSet<ClientId>,
    /// How many direct copies a client may have, and how many signed ones.
    pub(crate) client_orders: usize,
}

impl Pool {
    /// A pool for this many clients and servers.
    pub(crate) fn new(clients: u32, n: usize) -> Pool {
        let copies = |_| Copies::default();
        Pool {
            direct: (0..clients as usize).map(copies).collect(),
            signed: (0..clients as usize).map(copies).collect(),
            forwarded: (0..n).map(copies).collect(),
            holding: Default::default(),
            client_orders: DIRECT_ORDERS,
        }
    }

    /// From now on, a client has room for the requests of all its lanes.
    pub(crate) fn share_keys(&mut self) {
        self.client_orders = SHARED_KEY_ORDERS;
    }

    fn limits(&self, source: Source) -> Limits {
        match source {
            Source::Client(_) | Source::Signed(_) => {
                let share = DIRECT_TOTAL_BYTES / self.direct.len().max(1);
                Limits { orders: self.client_orders, bytes: DIRECT_BYTES.min(share) }
            }
            Source::Server(_) => Limits { orders: FORWARDED_ORDERS, bytes: FORWARDED_BYTES },
        }
    }

    /// Whether a source's copies leave no room for this one.
    pub(crate) fn is_full_for(&self, source: Source, message: &OrderMessage) -> bool {
        let is_full = |copies: &Copies| copies.is_full(self.limits(source), message.payload.len());
        self.copies(source).is_some_and(is_full) && self.get(source, message.id).is_none()
    }

    /// The number of clients that it has room for.
    pub(crate) fn clients(&self) -> usize {
        self.direct.len()
    }

    /// Makes room for a larger number of clients.
    pub(crate) fn grow(&mut self, clients: usize) {
        self.direct.resize_with(clients, Copies::default);
        self.signed.resize_with(clients, Copies::default);
    }

    fn copies(&self, source: Source) -> Option<&Copies> {
        match source {
            Source::Client(client) => self.direct.get(client.index()),
            Source::Signed(client) => self.signed.get(client.index()),
            Source::Server(server) => self.forwarded.get(server.index()),
        }
    }

    fn copies_mut(&mut self, source: Source) -> Option<&mut Copies> {
        match source {
            Source::Client(client) => self.direct.get_mut(client.index()),
            Source::Signed(client) => self.signed.get_mut(client.index()),
            Source::Server(server) => self.forwarded.get_mut(server.index()),
        }
    }

    /// Offers a copy. `verdict` classifies requests by C2. At the source's limit, a client's next
    /// request evicts copies that are too early or abandoned.
    pub(crate) fn offer(
        &mut self,
        source: Source,
        message: OrderMessage,
        now: Micros,
        verdict: impl Fn(OrderId) -> Verdict,
    ) -> Offered {
        let limits = self.limits(source);
        let is_next = verdict(message.id) == Verdict::Next;
        let may_go = |other: &Held| {
            verdict(other.message.id) != Verdict::Next
                || now.since(other.refreshed) > Micros(ABANDONED_US)
        };
        let Some(copies) = self.copies_mut(source) else { return Offered::Full };
        let held = Held { message, arrived: now, refreshed: now };
        let offered = copies.offer(held, limits, is_next, may_go);
        if let (Source::Client(client) | Source::Signed(client), Offered::Taken) = (source, offered)
        {
            self.holding.insert(client);
        }
        offered
    }

    /// A copy that is held.
    pub(crate) fn get(&self, source: Source, id: OrderId) -> Option<&Held> {
        self.copies(source)?.get(id)
    }

    /// Drops a copy that the local host refused, and remembers it against its source.
    pub(crate) fn fail(&mut self, source: Source, id: OrderId) {
        if let Some(copies) = self.copies_mut(source) {
            copies.remove(id);
            copies.failures += 1;
        }
        self.unlist_if_empty(id.client);
    }

    /// Drops an abandoned copy.
    pub(crate) fn expire(&mut self, source: Source, id: OrderId) {
        if let Some(copies) = self.copies_mut(source) {
            copies.remove(id);
        }
        self.unlist_if_empty(id.client);
    }

    /// Drops every copy of `client`'s requests up to `last`: they are delivered or void.
    pub(crate) fn forget(&mut self, client: ClientId, last: Last) {
        self.forget_of(Sender::whole(client), last);
    }

    /// Like [`Self::forget`], for one sender.
    pub(crate) fn forget_of(&mut self, sender: Sender, last: Last) {
        let client = sender.client;
        for source in [Source::Client(client), Source::Signed(client)] {
            self.copies_mut(source).into_iter().for_each(|copies| copies.forget(sender, last));
        }
        for copies in &mut self.forwarded {
            copies.forget(sender, last);
        }
        self.unlist_if_empty(client);
    }

    fn unlist_if_empty(&mut self, client: ClientId) {
        let own = [Source::Client(client), Source::Signed(client)];
        if own.iter().all(|s| self.copies(*s).is_none_or(|copies| copies.orders.is_empty())) {
            self.holding.remove(&client);
        }
    }

    /// The copy of `source` that C2 would deliver next for the sender `of` after `last`.
    pub(crate) fn next_of_sender(&self, source: Source, of: Sender, last: Last) -> Option<&Held> {
        self.copies(source)?.next_of(of, last)
    }

    /// The senders of a client of which `source` has copies.
    pub(crate) fn senders<'a>(
        &'a self,
        source: Source,
        client: ClientId,
        ledger: &'a Ledger,
    ) -> impl Iterator<Item = Sender> + 'a {
        let from =
            move |session| Some(ledger.sender(self.copies(source)?.first_from(client, session)?));
        std::iter::successors(from(0), move |sender| from(sender.last_session.checked_add(1)?))
    }

    /// Drops the copies in those lanes of a client that its floor has ended (M4).
    pub(crate) fn forget_below_floor(&mut self, client: ClientId, ledger: &Ledger) {
        let forwarders = ServerId::all(self.forwarded.len()).map(Source::Server);
        let sources =
            [Source::Client(client), Source::Signed(client)].into_iter().chain(forwarders);
        let is_below = |sender: &Sender| sender.first_session <= ledger.floor(client);
        let senders = sources.flat_map(|it| self.senders(it, client, ledger).take_while(is_below));
        let is_over = |sender: &Sender| ledger.last_of(*sender).1 == OVER;
        for sender in Vec::from_iter(senders.filter(is_over)) {
            self.forget_of(sender, ledger.last_of(sender));
        }
    }

    /// How many copies of a source the local host refused.
    pub(crate) fn failures(&self, source: Source) -> u64 {
        self.copies(source).map_or(0, |copies| copies.failures)
    }

    /// Clients of which direct or signed copies are held.
    pub(crate) fn holding(&self) -> impl Iterator<Item = ClientId> + '_ {
        self.holding.iter().copied()
    }

    /// Whether direct or signed copies of this sender are held.
    pub(crate) fn holds_own(&self, Sender { client, first_session, last_session }: Sender) -> bool {
        let own = [Source::Client(client), Source::Signed(client)];
        let first = |source| self.copies(source)?.first_from(client, first_session);
        own.into_iter().filter_map(first).any(|id| id.session <= last_session)
    }

    /// Clients with signed copies in the pool.
    pub(crate) fn signing(&self) -> impl Iterator<Item = ClientId> + '_ {
        self.holding().filter(|client| !self.signed[client.index()].orders.is_empty())
    }

    /// Whether just this copy of a signed request is held.
    pub(crate) fn holds_signed(&self, order: &OrderMessage) -> bool {
        let held = self.get(Source::Signed(order.id.client), order.id);
        held.is_some_and(|held| held.message == *order)
    }

    /// Bytes of the payloads of all copies.
    pub(crate) fn bytes(&self) -> usize {
        let all = self.direct.iter().chain(&self.signed).chain(&self.forwarded);
        all.map(|copies| copies.bytes).sum()
    }

    /// The most copies and bytes held for one source, for direct, signed and forwarded copies.
    pub(crate) fn largest(&self) -> [(usize, usize); 3] {
        [&self.direct, &self.signed, &self.forwarded].map(|sources| {
            let orders = sources.iter().map(|copies| copies.orders.len()).max();
            let bytes = sources.iter().map(|copies| copies.bytes).max();
            (orders.unwrap_or(0), bytes.unwrap_or(0))
        })
    }

    /// Each client's `nth` copy, if any, counting from 0. Signed copies come first.
    pub(crate) fn direct_nth(&self, nth: usize) -> impl Iterator<Item = &Held> {
        self.holding.iter().filter_map(move |client| {
            let signed = self.signed[client.index()].orders.iter();
            signed.chain(self.direct[client.index()].orders.iter()).nth(nth)
        })
    }

    /// Clients of which `server` forwarded copies.
    pub(crate) fn forwarded_clients(&self, server: ServerId) -> Vec<ClientId> {
        let mut clients: Vec<_> = self.forwarded[server.index()]
            .orders
            .iter()
            .map(|held| held.message.id.client)
            .collect();
        clients.dedup();
        clients
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::judge;

    const CLIENT: ClientId = ClientId(0);
    const DIRECT: Source = Source::Client(CLIENT);

    fn offer(pool: &mut Pool, source: Source, message: OrderMessage) -> Offered {
        pool.offer(source, message, Micros(0), |id| judge((0, 0), id))
    }

    fn order(session: u64, count: u64, bytes: usize) -> OrderMessage {
        let id = OrderId { client: CLIENT, session, count };
        let (digest, payload) = (Default::default(), vec![0; bytes]);
        OrderMessage { id, digest, payload, macs: vec![], signature: None }
    }

    #[test]
    fn a_source_is_limited_without_harm_to_others() {
        let mut pool = Pool::new(1, 3);
        for count in 1..=DIRECT_ORDERS as u64 {
            assert_eq!(offer(&mut pool, DIRECT, order(1, count, 0)), Offered::Taken);
        }
        assert_eq!(offer(&mut pool, DIRECT, order(1, 1, 0)), Offered::Known(Micros(0)));
        assert_eq!(offer(&mut pool, DIRECT, order(1, 9999, 0)), Offered::Full);
        let server = Source::Server(ServerId(1));
        assert_eq!(offer(&mut pool, server, order(1, 9999, 0)), Offered::Taken);

        let mut pool = Pool::new(1, 3);
        assert_eq!(offer(&mut pool, DIRECT, order(1, 1, DIRECT_BYTES + 1)), Offered::Taken);
        assert_eq!(offer(&mut pool, DIRECT, order(1, 2, 1)), Offered::Full);
    }

    #[test]
    fn an_order_that_is_next_takes_the_place_of_one_that_is_not() {
        let mut pool = Pool::new(1, 3);
        for session in 1..=DIRECT_ORDERS as u64 {
            assert_eq!(offer(&mut pool, DIRECT, order(session, 2, 0)), Offered::Taken);
        }
        assert_eq!(offer(&mut pool, DIRECT, order(7000, 2, 0)), Offered::Full, "an early one");
        assert_eq!(offer(&mut pool, DIRECT, order(7000, 1, 0)), Offered::Taken, "a next one");
    }

    #[test]
    fn the_next_order_is_found_and_the_delivered_are_forgotten() {
        let mut pool = Pool::new(1, 3);
        for (session, count) in [(1, 2), (1, 1), (4, 2), (4, 1)] {
            offer(&mut pool, DIRECT, order(session, count, 0));
        }
        let next = |pool: &Pool, last| {
            pool.next_of_sender(DIRECT, Sender::whole(CLIENT), last)
                .map(|h| (h.message.id.session, h.message.id.count))
        };
        assert_eq!(next(&pool, (0, 0)), Some((1, 1)));
        assert_eq!(next(&pool, (1, 1)), Some((1, 2)));
        assert_eq!(next(&pool, (1, 2)), Some((4, 1)));
        pool.forget(CLIENT, (4, 1));
        assert_eq!((next(&pool, (4, 1)), pool.direct_nth(0).count()), (Some((4, 2)), 1));
        pool.fail(DIRECT, order(4, 2, 0).id);
        assert_eq!((pool.holding().count(), pool.failures(DIRECT)), (0, 1));
    }
}
