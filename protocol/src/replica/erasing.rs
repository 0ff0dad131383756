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
            self.ledger.forget_replies(through);
            self.history.clear();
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
