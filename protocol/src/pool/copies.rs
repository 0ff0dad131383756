//! The copies that one source has sent, sorted by request id.
//!
//! A client's requests arrive and leave in that order, so a queue is cheaper than a tree. The
//! source's limit bounds the cost of any other order.

use std::collections::VecDeque;

use shared_registers::ids::{ClientId, OrderId};

use super::{Held, Offered};
use crate::lanes::Sender;
use crate::ledger::{Last, Verdict, judge};
use crate::limits::SPARE_COPIES;

/// How much one source may have held.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) orders: usize,
    pub(super) bytes: usize,
}

#[derive(Default)]
pub(super) struct Copies {
    /// Sorted by id. No id occurs twice.
    pub(super) orders: VecDeque<Held>,
    /// The sum of their payloads.
    pub(super) bytes: usize,
    /// How many of its copies the local host refused.
    pub(super) failures: u64,
}

impl Copies {
    /// Where the copy with this id is, or else where it belongs.
    fn find(&self, id: OrderId) -> Result<usize, usize> {
        if self.orders.back().is_none_or(|last| last.message.id < id) {
            return Err(self.orders.len());
        }
        if id < self.orders[0].message.id {
            return Err(0);
        }
        // A correct client's copies have no gaps.
        let guess = id.count.wrapping_sub(self.orders[0].message.id.count) as usize;
        if self.orders.get(guess).is_some_and(|held| held.message.id == id) {
            return Ok(guess);
        }
        self.orders.binary_search_by(|held| held.message.id.cmp(&id))
    }

    pub(super) fn get(&self, id: OrderId) -> Option<&Held> {
        self.orders.get(self.find(id).ok()?)
    }

    /// Whether there is no room for another copy with so many bytes.
    pub(super) fn is_full(&self, limits: Limits, bytes: usize) -> bool {
        self.orders.len() >= limits.orders || (self.bytes + bytes > limits.bytes && self.bytes > 0)
    }

    /// Adds a copy. At the limit, a client's next request evicts copies that match `may_go`.
    pub(super) fn offer(
        &mut self,
        held: Held,
        limits: Limits,
        is_next: bool,
        may_go: impl Fn(&Held) -> bool,
    ) -> Offered {
        let (id, bytes) = (held.message.id, held.message.payload.len());
        let mut index = match self.find(id) {
            Ok(known) => {
                let refreshed = &mut self.orders[known].refreshed;
                return Offered::Known(std::mem::replace(refreshed, held.arrived));
            }
            Err(index) => index,
        };
        while self.is_full(limits, bytes) {
            let victim = is_next.then(|| self.orders.iter().rposition(&may_go)).flatten();
            let Some(victim) = victim else { return Offered::Full };
            self.remove_at(victim);
            index -= usize::from(victim < index);
        }
        self.bytes += bytes;
        self.orders.insert(index, held);
        Offered::Taken
    }

    pub(super) fn remove(&mut self, id: OrderId) {
        if let Ok(index) = self.find(id) {
            self.remove_at(index);
        }
    }

    fn remove_at(&mut self, index: usize) {
        self.bytes -= self.orders.remove(index).map_or(0, |held| held.message.payload.len());
        if self.orders.is_empty() {
            self.orders.shrink_to(SPARE_COPIES);
        }
    }

    /// The copies from this request id on.
    fn from(&self, id: OrderId) -> impl Iterator<Item = &Held> {
        let (Ok(first) | Err(first)) = self.find(id);
        self.orders.range(first..)
    }

    /// The request of `sender` that C2 would deliver next after `last`, if a copy is here.
    pub(super) fn next_of(&self, sender: Sender, last: Last) -> Option<&Held> {
        let later = self.from(OrderId { client: sender.client, session: last.0, count: last.1 });
        let end = (sender.client, sender.last_session);
        let mut own = later.take_while(|it| (it.message.id.client, it.message.id.session) <= end);
        own.find(|held| judge(last, held.message.id) == Verdict::Next)
    }

    /// The id of the first copy of `client` in this session or a later one.
    pub(super) fn first_from(&self, client: ClientId, session: u64) -> Option<OrderId> {
        let first = self.from(OrderId { client, session, count: 0 }).next()?.message.id;
        (first.client == client).then_some(first)
    }

    /// Drops the copies of `sender` up to `last`.
    pub(super) fn forget(&mut self, sender: Sender, last: Last) {
        let Sender { client, first_session: session, .. } = sender;
        let (Ok(first) | Err(first)) = self.find(OrderId { client, session, count: 0 });
        let end = OrderId { client, session: last.0.min(sender.last_session), count: last.1 };
        while self.orders.get(first).is_some_and(|held| held.message.id <= end) {
            self.remove_at(first);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use shared_registers::ids::Micros;

    use super::*;
    use crate::messages::OrderMessage;

    const LIMITS: Limits = Limits { orders: 8, bytes: usize::MAX };

    fn held(id: OrderId) -> Held {
        let (digest, payload) = (Default::default(), vec![0]);
        let message = OrderMessage { id, digest, payload, macs: Vec::new(), signature: None };
        Held { message, arrived: Micros(0), refreshed: Micros(0) }
    }

    proptest! {
        #[test]
        fn the_queue_behaves_like_a_sorted_set(
            steps in proptest::collection::vec((0..6, 0..3u32, 1..3u64, 1..5u64), 0..100)
        ) {
            let (mut copies, mut set) = (Copies::default(), BTreeSet::<OrderId>::new());
            let may_go = |id: &OrderId| id.count > 2;
            for (action, client, session, count) in steps {
                let (client, last) = (ClientId(client), (session, count));
                let id = OrderId { client, session, count };
                match action {
                    0 => {
                        copies.remove(id);
                        set.remove(&id);
                    }
                    1 => {
                        copies.forget(Sender::whole(client), last);
                        set.retain(|other| other.client != client || *other > id);
                    }
                    _ => {
                        copies.offer(held(id), LIMITS, count == 1, |held| may_go(&held.message.id));
                        if count == 1 && set.len() == LIMITS.orders && !set.contains(&id) {
                            let victim = set.iter().copied().rfind(may_go);
                            set.retain(|other| Some(*other) != victim);
                        }
                        set.extend((set.len() < LIMITS.orders).then_some(id));
                    }
                }
                prop_assert!(copies.orders.iter().map(|held| &held.message.id).eq(&set));
                prop_assert_eq!(copies.bytes, set.len());
                prop_assert_eq!(copies.get(id).is_some(), set.contains(&id));
                let mut own = set.iter().filter(|id| id.client == client);
                let next = copies.next_of(Sender::whole(client), last).map(|held| &held.message.id);
                prop_assert_eq!(next, own.find(|id| judge(last, **id) == Verdict::Next));
            }
        }
    }
}
