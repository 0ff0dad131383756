//! The replica's part in removing old data from a server (S16).
//!
//! Kept replies and retained messages are part of every snapshot, so all replicas must drop them at
//! the same request. Files differ by server, so the replica only tells its driver when they are
//! due. See [`crate::erasure`] for the two requests.
//!
//! `docs/internals/protocol` has the rules that labels such as S16 name, and a glossary.

use shared_registers::ids::OrderNumber;
use shared_registers::order::erases_through;
use shared_registers::record::Checkpoint;

use super::Replica;
use crate::erasure::forgets_through;
use crate::reader::ReadOrder;

impl Replica {
    /// Heeds a request to forget or to erase, which has just got the order number `number`.
    ///
    /// Nothing here may depend on the application, because a backup replays without it.
    pub(super) fn deliver_erasure(&mut self, order: &ReadOrder, number: OrderNumber) {
        if let Some(through) = forgets_through(order.id.client, &order.payload) {
            if !is_broken(Canary::KeepsReplies) {
                self.ledger.forget_replies(through);
            }
            if !is_broken(Canary::KeepsMessages) {
                self.history.clear();
            }
        } else if let Some(through) = erases_through(order.id.client, &order.payload) {
            // A number in the future would hold up every later erasure.
            self.erases_through = self.erases_through.max(OrderNumber(through).min(number));
        }
    }

    /// The highest order number that a request to erase has named since this replica began, or 0.
    pub fn erases_through(&self) -> OrderNumber {
        self.erases_through
    }

    /// The stable checkpoint, if this replica knows that it covers the order number `order`.
    pub fn stable_covering(&self, order: OrderNumber) -> Option<&Checkpoint> {
        self.stable().filter(|_| self.stable_at().is_some_and(|at| at.order >= Some(order)))
    }
}

/// A way to break the rule. The simulator orders no erasure, so the unit test catches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    KeepsReplies,
    KeepsMessages,
}

#[cfg(not(test))]
const fn is_broken(_: Canary) -> bool {
    false
}

#[cfg(test)]
fn is_broken(canary: Canary) -> bool {
    tests::BROKEN.get() == Some(canary)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;
    use shared_registers::crypto::Digest;
    use shared_registers::ids::{ClientId, Micros, OrderId};

    use super::*;
    use crate::erasure::forget_payload;
    use crate::history::Kept;
    use crate::replica::invariants::tests::replica;

    thread_local! {
        pub(super) static BROKEN: Cell<Option<Canary>> = const { Cell::new(None) };
    }

    #[test]
    fn s16_a_snapshot_after_forgetting_has_no_earlier_request_and_no_earlier_reply() {
        fn check() {
            let mut replica = replica();
            let id = OrderId { client: ClientId(0), session: 1, count: 1 };
            let (digest, value) = (Digest::default(), Bytes::from_static(b"old value"));
            let (number, time) = replica.ledger.deliver(id, Micros(0)).unwrap();
            replica.ledger.keep(id.client, digest, value.clone());
            replica.history.push(Kept { id, digest, time, payload: value.clone() });
            let copies = |replica: &mut Replica| {
                let parts = replica.content().parts;
                parts.iter().filter(|part| part.bodies().contains(&value)).count()
            };
            assert_eq!(copies(&mut replica), 2);
            let payload = forget_payload(number).into();
            let forget = ReadOrder { id, digest, payload, signed: false, shares_proof: false };
            replica.deliver_erasure(&forget, number.next());
            assert_eq!(copies(&mut replica), 0);
        }
        check();
        for canary in [Canary::KeepsReplies, Canary::KeepsMessages] {
            BROKEN.set(Some(canary));
            assert!(std::panic::catch_unwind(check).is_err(), "{canary:?} survived");
        }
    }
}
