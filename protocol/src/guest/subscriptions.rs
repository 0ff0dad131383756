//! Sends deliveries to subscribers. The input is subscriptions, credit and the replica's retained
//! history. The output is `DELIVERY` and `TOO_OLD` messages (P5).
//!
//! A subscriber consists of a cursor and its credit. A delivery is built only when there is credit
//! and the connection has room. A slow subscriber therefore needs only a few numbers of memory, and
//! receives nothing that it would drop. It gets `TOO_OLD` if it falls behind the history.

use std::collections::BTreeMap;

use shared_registers::ids::OrderNumber;

use super::Connection;
use crate::messages::{Credit, ToClient};
use crate::replica::Lookup;

struct Subscriber {
    /// The next delivery that it wants.
    next: OrderNumber,
    credit: Credit,
}

/// The subscriptions. There is at most one per connection.
#[derive(Default)]
pub(super) struct Subscriptions(BTreeMap<Connection, Subscriber>);

impl Subscriptions {
    /// Replaces the connection's subscription with one that starts at `from`. Zero `messages`
    /// unsubscribes.
    pub(super) fn subscribe(
        &mut self,
        on: Connection,
        from: OrderNumber,
        messages: u64,
        bytes: u64,
    ) {
        if messages == 0 {
            self.0.remove(&on);
            return;
        }
        let (next, credit) = (from.max(OrderNumber(1)), Credit::new(messages, bytes));
        self.0.insert(on, Subscriber { next, credit });
    }

    /// Adds to the connection's credit.
    pub(super) fn give_credit(&mut self, on: Connection, messages: u64, bytes: u64) {
        if let Some(subscriber) = self.0.get_mut(&on) {
            subscriber.credit.add(messages, bytes);
        }
    }

    /// Charges a fetched delivery to the connection's byte credit.
    pub(super) fn on_fetched(&mut self, on: Connection, delivery: &ToClient) {
        if let Some(subscriber) = self.0.get_mut(&on) {
            subscriber.credit.spend_bytes(cost(delivery));
        }
    }

    /// Forgets a connection that is gone.
    pub(super) fn remove(&mut self, on: Connection) {
        self.0.remove(&on);
    }

    /// Each subscriber's remaining credit, in messages and bytes.
    pub(super) fn credits(&self) -> impl Iterator<Item = (u64, i64)> + '_ {
        self.0.values().map(|subscriber| subscriber.credit.left())
    }

    /// Each subscriber's connection, and whether a delivery up to `last` is due on it.
    pub(super) fn due(&self, last: OrderNumber) -> impl Iterator<Item = (Connection, bool)> + '_ {
        self.0.iter().map(move |(on, subscriber)| (*on, subscriber.wants(last)))
    }

    /// Returns the subscriber's next message up to `last`, which `lookup` finds, if it has credit.
    pub(super) fn take_next(
        &mut self,
        on: Connection,
        last: OrderNumber,
        lookup: impl Fn(OrderNumber) -> Lookup,
    ) -> Option<ToClient> {
        let subscriber = self.0.get_mut(&on).filter(|subscriber| subscriber.wants(last))?;
        let from = subscriber.next;
        match lookup(from) {
            Lookup::Future => None,
            Lookup::Found(delivery) => {
                subscriber.credit.spend(cost(&delivery));
                subscriber.next = from.next();
                Some(delivery)
            }
            Lookup::TooOld { first } => {
                self.0.remove(&on);
                Some(ToClient::TooOld { from, first })
            }
        }
    }
}

impl Subscriber {
    /// Whether a delivery can be sent to this subscriber. `last` is the last order number.
    fn wants(&self, last: OrderNumber) -> bool {
        self.next <= last && self.credit.allows()
    }
}

fn cost(message: &ToClient) -> u64 {
    match message {
        ToClient::Delivery(delivery) => delivery.cost(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use shared_registers::crypto::Digest;
    use shared_registers::ids::{ClientId, Micros, OrderId};

    use super::*;
    use crate::messages::{Body, DELIVERY_COST_BYTES, Delivery, ToServer};

    const LAST: OrderNumber = OrderNumber(1000);
    /// What the payloads here take.
    const PAYLOAD: u64 = 22;
    const ON: Connection = 1;

    fn delivery(order: OrderNumber) -> ToClient {
        let id = OrderId { client: ClientId(0), session: 1, count: order.0 };
        let payload = Body::Here(vec![0; PAYLOAD as usize].into());
        let (digest, time) = (Digest([0; 32]), Micros(0));
        ToClient::Delivery(Delivery { order, id, digest, time, payload })
    }

    /// What is sent until nothing more is to do at once; and how often the replica was asked.
    fn pump(subscriptions: &mut Subscriptions, to: &mut Vec<ToClient>) -> (usize, usize) {
        let (before, asked) = (to.len(), Cell::new(0));
        let lookup = |order| {
            asked.set(asked.get() + 1);
            Lookup::Found(delivery(order))
        };
        to.extend(std::iter::from_fn(|| subscriptions.take_next(ON, LAST, lookup)));
        (to.len() - before, asked.get())
    }

    #[test]
    fn who_has_no_credit_gets_nothing_and_costs_nothing() {
        let (mut all, mut to) = (Subscriptions::default(), Vec::new());
        all.subscribe(ON, OrderNumber(1), 3, 0);
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        let cost = DELIVERY_COST_BYTES + PAYLOAD;
        all.give_credit(ON, 0, 2 * cost);
        assert_eq!(pump(&mut all, &mut to), (2, 2));
        all.give_credit(ON, 0, 1);
        assert_eq!(pump(&mut all, &mut to), (1, 1));
        all.give_credit(ON, 0, u64::MAX);
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        all.give_credit(ON, 100, 0);
        assert_eq!(pump(&mut all, &mut to), (100, 100));
        // It replaces what there was.
        all.subscribe(ON, OrderNumber(1), 5, u64::MAX);
        assert_eq!(pump(&mut all, &mut to), (5, 5));
        assert_eq!(to.last(), Some(&delivery(OrderNumber(5))));
    }

    #[test]
    fn what_was_asked_for_takes_credit_in_bytes() {
        let (mut all, mut to) = (Subscriptions::default(), Vec::new());
        all.subscribe(ON, OrderNumber(1), 10, 1);
        all.on_fetched(ON, &delivery(OrderNumber(9)));
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        all.give_credit(ON, 0, DELIVERY_COST_BYTES + PAYLOAD);
        assert_eq!(pump(&mut all, &mut to), (1, 1));
    }

    #[test]
    fn who_wants_what_has_expired_is_told_so_once() {
        let (mut all, mut to) = (Subscriptions::default(), Vec::new());
        all.subscribe(ON, OrderNumber(3), 10, u64::MAX);
        let first = OrderNumber(17);
        to.extend(all.take_next(ON, LAST, |_| Lookup::TooOld { first }));
        assert_eq!(to, [ToClient::TooOld { from: OrderNumber(3), first }]);
        assert!(all.0.is_empty());
    }

    #[test]
    fn who_unsubscribes_gets_nothing_whatever_its_credit() {
        let (mut all, mut to) = (Subscriptions::default(), Vec::new());
        all.subscribe(ON, OrderNumber(1), u64::MAX, u64::MAX);
        let ToServer::Subscribe { from, messages, bytes } = ToServer::UNSUBSCRIBE else { panic!() };
        all.subscribe(ON, from, messages, bytes);
        all.give_credit(ON, u64::MAX, u64::MAX);
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        assert!(all.0.is_empty());
    }
}
