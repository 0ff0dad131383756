//! The sizes and file geometry of a simulated cluster. The cluster id and keys come from `testing`.

use protocol::messages::OrderMessage;
use protocol::signing::Verifier;
use shared_registers::crypto::MacKey;
use shared_registers::ids::{ClientId, OrderId, ServerId};
use shared_registers::layout::Geometry;
use shared_registers::limits::RegisterLimits;
pub use testing::keys::{CLUSTER, host_keys, order_keys, signing_key, verifier};

use crate::plan::{Plan, RingPlan};

/// The number of messages that replicas keep for listeners.
pub const RETAIN_MESSAGES: usize = 1 << 16;
/// The payload bytes that replicas keep for listeners: enough for a whole run.
pub const RETAIN_BYTES: usize = 1 << 26;
/// Ring of a write file.
pub const WRITE_RING_BYTES: u64 = 1 << 16;

/// Builds a request with a valid MAC for each of these keys.
pub fn order(id: OrderId, payload: Vec<u8>, keys: &[MacKey]) -> OrderMessage {
    OrderMessage::new(&CLUSTER, id, payload, keys)
}

/// A verifier for the signatures of a plan's first clients.
pub(crate) fn verifier_of(plan: &Plan) -> Verifier {
    let keys = (0..plan.initial_clients()).map(|client| signing_key(ClientId(client)).public());
    Verifier::new(plan.cluster(), keys.collect())
}

/// The shape of a server's files, with the id [`CLUSTER`].
pub fn geometry(server: ServerId, n: usize, rings: &RingPlan) -> Geometry {
    let limits = RegisterLimits {
        max_payload_bytes: rings.max_payload_bytes,
        ring_bytes: rings.ring_bytes,
        // The largest frame must fit.
        write_ring_bytes: WRITE_RING_BYTES.max(rings.ring_bytes / 8),
    };
    Geometry { n, server, cluster: CLUSTER, limits }
}
