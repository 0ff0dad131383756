//! The replica's part in removing old data from a server (S16).
//!
//! Kept replies and retained messages are part of every snapshot, so all replicas must drop them at
//! the same request. Files differ by server, so the replica only tells its driver when they are
//! due. See [`crate::erasure`] for the two requests.
//!
//! `docs/internals/protocol` has the rules that labels such as S16 name, and a glossary.

use shared_registers::ids::OrderNumber;
use shared_registers::order::erases_through;

use crate::erasure::forgets_through;
use crate::history::History;
use crate::ledger::Ledger;
use crate::reader::ReadOrder;

/// What client 0 has asked to be erased since this replica began.
#[derive(Default)]
pub(super) struct Erasures {
    /// The highest order number that a request to erase has named, or 0.
    pub(super) through: OrderNumber,
}

impl Erasures {
    /// Heeds a request to forget or to erase, which the ledger has just delivered.
    ///
    /// Nothing here may depend on the application, because a backup replays without it.
    pub(super) fn on_delivery(
        &mut self,
        order: &ReadOrder,
        ledger: &mut Ledger,
        history: &mut History,
    ) {
        if let Some(through) = forgets_through(order.id.client, &order.payload) {
            if !is_broken(Canary::KeepsReplies) {
                ledger.forget_replies(through);
            }
            if !is_broken(Canary::KeepsMessages) {
                history.clear();
            }
        } else if let Some(through) = erases_through(order.id.client, &order.payload) {
            // A number in the future would hold up every later erasure.
            self.through = self.through.max(OrderNumber(through).min(ledger.delivered()));
        }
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

    thread_local! {
        pub(super) static BROKEN: Cell<Option<Canary>> = const { Cell::new(None) };
    }

    #[test]
    fn s16_a_snapshot_after_forgetting_has_no_earlier_request_and_no_earlier_reply() {
        fn check() {
            let (mut ledger, mut history) = (Ledger::new(1), History::new(10, 1000));
            let id = OrderId { client: ClientId(0), session: 1, count: 1 };
            let (digest, value) = (Digest::default(), Bytes::from_static(b"old value"));
            let (number, time) = ledger.deliver(id, Micros(0)).unwrap();
            ledger.keep(id.client, digest, value.clone());
            history.push(Kept { id, digest, time, payload: value.clone() });
            let copies = |ledger: &mut Ledger, history: &mut History| {
                let parts = ledger.parts().into_iter().chain(history.parts());
                parts.filter(|part| part.bodies().contains(&value)).count()
            };
            assert_eq!(copies(&mut ledger, &mut history), 2);
            let payload = forget_payload(number).into();
            let forget = ReadOrder { id, digest, payload, signed: false, shares_proof: false };
            Erasures::default().on_delivery(&forget, &mut ledger, &mut history);
            assert_eq!(copies(&mut ledger, &mut history), 0);
        }
        check();
        for canary in [Canary::KeepsReplies, Canary::KeepsMessages] {
            BROKEN.set(Some(canary));
            assert!(std::panic::catch_unwind(check).is_err(), "{canary:?} survived");
        }
    }
}
