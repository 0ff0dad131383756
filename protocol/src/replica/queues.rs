//! Reports the length and bound of each of a replica's collections, and the bytes that it holds.
//!
//! Clients and other guests may lie, and none of their input may grow a replica's memory without a
//! bound. The modules that own the collections enforce the bounds. This list lets a driver such as
//! the simulator check that `length <= bound` always holds.
//!
//! `docs/internals/protocol` has the rules that labels such as V2 name, and a glossary.

use shared_registers::limits::CLAIMS_HELD;

use super::Replica;
use crate::limits::{
    DIRECT_BYTES, FORWARDED_BYTES, FORWARDED_ORDERS, KEPT_REPLIES, OWN_FRAMES_WITH_CHANGES,
    PENDING_SNAPSHOTS,
};
use crate::messages::Held;

/// A collection of a replica, and its bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Queue {
    /// What the collection holds.
    pub name: &'static str,
    /// The number of entries or bytes. Of several collections of one kind, this is the largest.
    pub length: usize,
    /// The most that `length` may be.
    pub bound: usize,
}

impl Replica {
    /// The bytes of retained messages, of the stable snapshot and of waiting requests, for the
    /// status.
    pub(super) fn held(&self) -> Held {
        Held {
            history: self.history.bytes() as u64,
            snapshot: self.stable_bytes(),
            orders: self.pool.bytes() as u64,
        }
    }

    /// The length and bound of each collection, for the driver to check.
    pub fn queues(&self) -> [Queue; 17] {
        let queue = |name, length, bound| Queue { name, length, bound };
        let [snapshots, made, claims] = self.checkpoints.held();
        let [waits, proposals] = self.pace.held();
        let [direct, signed, forwarded] = self.pool.largest();
        // A source may always hold one request, even if that alone exceeds its limit of bytes.
        let largest = self.config.max_payload_bytes;
        let clients = self.pool.clients();
        let (left, may_leave) = self.probation.most_changes();
        [
            queue("requests held for one client", direct.0, self.pool.client_orders),
            queue("bytes held for one client", direct.1, DIRECT_BYTES.max(largest)),
            queue("signed requests held for one client", signed.0, self.pool.client_orders),
            queue("signed bytes held for one client", signed.1, DIRECT_BYTES.max(largest)),
            queue("requests held for one forwarder", forwarded.0, FORWARDED_ORDERS),
            queue("bytes held for one forwarder", forwarded.1, FORWARDED_BYTES.max(largest)),
            queue("own frames in flight", self.frames.in_flight(), OWN_FRAMES_WITH_CHANGES),
            queue("replies kept for one client", self.ledger.longest(), KEPT_REPLIES),
            queue("deliveries kept", self.history.len(), self.config.retain_messages.max(1)),
            queue("clients in turn", self.sequencing.len(), clients),
            // A term may have `window` uncommitted batches (V2). Its first proposal may add one
            // entry.
            queue("batches uncommitted", self.suspicion.len(), self.config.window as usize + 1),
            queue("snapshots pending", snapshots, PENDING_SNAPSHOTS),
            queue("snapshots made", made, PENDING_SNAPSHOTS),
            queue("own claims known", claims, CLAIMS_HELD),
            queue("terms left for the unsigned requests of one client", left, may_leave),
            queue("waits timed", waits.0, waits.1),
            queue("proposals timed", proposals.0, proposals.1),
        ]
    }
}
