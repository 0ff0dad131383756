//! Sends deliveries to subscribers. The input is subscriptions, credit and the replica's retained
//! history. The output is `DELIVERY` and `TOO_OLD` messages (P5).
//!
//! A subscriber consists of a cursor and its credit. A delivery is built only when there is credit
//! and the connection has room. A slow subscriber therefore needs only a few numbers of memory, and
//! receives nothing that it would drop. It gets `TOO_OLD` if it falls behind the history.

use std::collections::BTreeMap;

use shared_registers::ids::OrderNumber;

use crate::limits::DELIVERIES_PER_TURN;
use crate::messages::{Credit, ToClient};
use crate::replica::Lookup;

/// The connections that deliveries go to. `C` names one.
pub trait Connections<C> {
    /// Whether there is such a connection still.
    fn is_open(&self, to: C) -> bool;
    /// Whether it can be sent something now.
    fn has_room(&self, to: C) -> bool;
    /// Sends a delivery or `TOO_OLD`.
    fn send(&mut self, to: C, message: ToClient);
}

struct Subscriber {
    /// The next delivery that it wants.
    next: OrderNumber,
    credit: Credit,
}

/// The subscriptions. There is at most one per connection.
pub struct Subscriptions<C>(BTreeMap<C, Subscriber>);

impl<C> Default for Subscriptions<C> {
    fn default() -> Subscriptions<C> {
        Subscriptions(BTreeMap::new())
    }
}

impl<C: Copy + Ord> Subscriptions<C> {
    /// Replaces the connection's subscription with one that starts at `from`. Zero `messages`
    /// unsubscribes.
    pub fn subscribe(&mut self, on: C, from: OrderNumber, messages: u64, bytes: u64) {
        if messages == 0 {
            self.0.remove(&on);
            return;
        }
        let (next, credit) = (from.max(OrderNumber(1)), Credit::new(messages, bytes));
        self.0.insert(on, Subscriber { next, credit });
    }

    /// Adds to the connection's credit.
    pub fn give_credit(&mut self, on: C, messages: u64, bytes: u64) {
        if let Some(subscriber) = self.0.get_mut(&on) {
            subscriber.credit.add(messages, bytes);
        }
    }

    /// Charges a fetched delivery to the connection's byte credit.
    pub fn on_fetched(&mut self, on: C, delivery: &ToClient) {
        if let Some(subscriber) = self.0.get_mut(&on) {
            subscriber.credit.spend_bytes(cost(delivery));
        }
    }

    /// Forgets a connection that is gone.
    pub fn remove(&mut self, on: C) {
        self.0.remove(&on);
    }

    /// Removes the subscriptions of closed connections. Call this in turns without [`Self::pump`],
    /// or they accumulate.
    pub fn forget_closed(&mut self, connections: &impl Connections<C>) {
        self.0.retain(|on, _| connections.is_open(*on));
    }

    /// Each subscriber's remaining credit, in messages and bytes.
    pub fn credits(&self) -> impl Iterator<Item = (u64, i64)> + '_ {
        self.0.values().map(|subscriber| subscriber.credit.left())
    }

    /// Sends each subscriber what it has room and credit for, up to `last`, which `lookup` finds.
    /// Returns whether one of them could take more at once.
    pub fn pump(
        &mut self,
        last: OrderNumber,
        lookup: impl Fn(OrderNumber) -> Lookup,
        connections: &mut impl Connections<C>,
    ) -> bool {
        let mut more = false;
        self.0.retain(|on, subscriber| {
            for _ in 0..DELIVERIES_PER_TURN {
                if !subscriber.wants(last) || !connections.has_room(*on) {
                    return connections.is_open(*on);
                }
                match lookup(subscriber.next) {
                    Lookup::Future => return true,
                    Lookup::Found(delivery) => {
                        subscriber.credit.spend(cost(&delivery));
                        subscriber.next = subscriber.next.next();
                        connections.send(*on, delivery);
                    }
                    Lookup::TooOld { first } => {
                        connections.send(*on, ToClient::TooOld { from: subscriber.next, first });
                        return false;
                    }
                }
            }
            more |= subscriber.wants(last) && connections.has_room(*on);
            true
        });
        more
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

    /// One connection, whose name is `()`.
    struct One {
        open: bool,
        room: usize,
        sent: Vec<ToClient>,
    }

    impl Connections<()> for One {
        fn is_open(&self, (): ()) -> bool {
            self.open
        }

        fn has_room(&self, (): ()) -> bool {
            self.open && self.room > 0
        }

        fn send(&mut self, (): (), message: ToClient) {
            self.room -= 1;
            self.sent.push(message);
        }
    }

    fn one() -> (Subscriptions<()>, One) {
        (Subscriptions::default(), One { open: true, room: usize::MAX, sent: Vec::new() })
    }

    fn delivery(order: OrderNumber) -> ToClient {
        let id = OrderId { client: ClientId(0), session: 1, count: order.0 };
        let payload = Body::Here(vec![0; PAYLOAD as usize].into());
        let (digest, time) = (Digest([0; 32]), Micros(0));
        ToClient::Delivery(Delivery { order, id, digest, time, payload })
    }

    /// What is sent until nothing more is to do at once; and how often the replica was asked.
    fn pump(subscriptions: &mut Subscriptions<()>, to: &mut One) -> (usize, usize) {
        let (before, asked) = (to.sent.len(), Cell::new(0));
        let lookup = |order| {
            asked.set(asked.get() + 1);
            Lookup::Found(delivery(order))
        };
        while subscriptions.pump(LAST, lookup, to) {}
        (to.sent.len() - before, asked.get())
    }

    #[test]
    fn who_has_no_credit_gets_nothing_and_costs_nothing() {
        let (mut all, mut to) = one();
        all.subscribe((), OrderNumber(1), 3, 0);
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        let cost = DELIVERY_COST_BYTES + PAYLOAD;
        all.give_credit((), 0, 2 * cost);
        assert_eq!(pump(&mut all, &mut to), (2, 2));
        all.give_credit((), 0, 1);
        assert_eq!(pump(&mut all, &mut to), (1, 1));
        all.give_credit((), 0, u64::MAX);
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        all.give_credit((), 100, 0);
        assert_eq!(pump(&mut all, &mut to), (100, 100));
        // It replaces what there was.
        all.subscribe((), OrderNumber(1), 5, u64::MAX);
        assert_eq!(pump(&mut all, &mut to), (5, 5));
        assert_eq!(to.sent.last(), Some(&delivery(OrderNumber(5))));
    }

    #[test]
    fn who_has_no_room_waits_where_it_is() {
        let (mut all, mut to) = one();
        to.room = 2;
        all.subscribe((), OrderNumber(7), 10, u64::MAX);
        assert_eq!(pump(&mut all, &mut to), (2, 2));
        to.room = 1;
        assert_eq!(pump(&mut all, &mut to), (1, 1));
        assert_eq!(to.sent.last(), Some(&delivery(OrderNumber(9))));
    }

    #[test]
    fn what_was_asked_for_takes_credit_in_bytes() {
        let (mut all, mut to) = one();
        all.subscribe((), OrderNumber(1), 10, 1);
        all.on_fetched((), &delivery(OrderNumber(9)));
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        all.give_credit((), 0, DELIVERY_COST_BYTES + PAYLOAD);
        assert_eq!(pump(&mut all, &mut to), (1, 1));
    }

    #[test]
    fn who_wants_what_has_expired_is_told_so_once() {
        let (mut all, mut to) = one();
        all.subscribe((), OrderNumber(3), 10, u64::MAX);
        let first = OrderNumber(17);
        assert!(!all.pump(LAST, |_| Lookup::TooOld { first }, &mut to));
        assert_eq!(to.sent, [ToClient::TooOld { from: OrderNumber(3), first }]);
        assert!(all.0.is_empty());
    }

    /// A guest that catches up has nothing to send, and may take long.
    #[test]
    fn who_is_gone_is_forgotten_though_nothing_is_sent() {
        let (mut all, mut to) = one();
        all.subscribe((), OrderNumber(1), 10, 1);
        all.forget_closed(&to);
        assert_eq!(all.0.len(), 1);
        to.open = false;
        all.forget_closed(&to);
        assert!(all.0.is_empty());
    }

    #[test]
    fn who_unsubscribes_gets_nothing_whatever_its_credit() {
        let (mut all, mut to) = one();
        all.subscribe((), OrderNumber(1), u64::MAX, u64::MAX);
        let ToServer::Subscribe { from, messages, bytes } = ToServer::UNSUBSCRIBE else { panic!() };
        all.subscribe((), from, messages, bytes);
        all.give_credit((), u64::MAX, u64::MAX);
        assert_eq!(pump(&mut all, &mut to), (0, 0));
        assert!(all.0.is_empty());
    }
}
