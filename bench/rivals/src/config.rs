//! The settings that all servers and clients of a cluster share, and what follows from them.

use serde::{Deserialize, Serialize};
use shared_registers::ids::Micros;

use crate::crypto::Hash;

/// A protocol and its fault model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// Streamlet for crash faults: `2f + 1` servers, no signatures.
    StreamletCrash,
    /// Streamlet for Byzantine faults: `3f + 1` servers.
    StreamletByzantine,
    /// BFT2F: `3f + 1` servers.
    Bft2f,
}

impl Protocol {
    /// All of them.
    pub const ALL: [Protocol; 3] = [Self::StreamletCrash, Self::StreamletByzantine, Self::Bft2f];

    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::StreamletCrash => "Streamlet (crash)",
            Self::StreamletByzantine => "Streamlet (Byzantine)",
            Self::Bft2f => "BFT2F",
        }
    }

    /// Whether the protocol tolerates servers that lie. It then signs its messages.
    pub fn is_byzantine(self) -> bool {
        self != Self::StreamletCrash
    }
}

/// The settings of a cluster.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RivalConfig {
    /// The protocol.
    pub protocol: Protocol,
    /// The number of faulty servers to tolerate.
    pub f: u16,
    /// The number of clients.
    pub clients: u16,
    /// The start of epoch 1.
    pub genesis: Micros,
    /// Δ, the time within which messages should arrive. Never 0.
    pub delta: Micros,
    /// BFT2F: a server leaves the view when a request has waited this long.
    pub view_timeout: Micros,
    /// BFT2F: the batches between two checkpoints. Never 0.
    pub checkpoint_interval: u64,
}

impl RivalConfig {
    /// Settings whose timeouts follow from Δ.
    pub fn new(protocol: Protocol, f: u16, clients: u16, delta: Micros) -> RivalConfig {
        assert!(delta.0 > 0, "an epoch has a length");
        let (genesis, view_timeout) = (Micros(0), Micros(12 * delta.0));
        RivalConfig { protocol, f, clients, genesis, delta, view_timeout, checkpoint_interval: 128 }
    }

    /// The number of servers.
    pub fn n(&self) -> u16 {
        if self.protocol.is_byzantine() { 3 * self.f + 1 } else { 2 * self.f + 1 }
    }

    /// The votes that decide: more than `n/2`, or with Byzantine faults at least `2n/3`, which is
    /// `2f + 1`.
    pub fn quorum(&self) -> usize {
        let n = usize::from(self.n());
        if self.protocol.is_byzantine() { (2 * n).div_ceil(3) } else { n / 2 + 1 }
    }

    /// The length of this many epochs.
    pub fn epochs(&self, count: u64) -> Micros {
        Micros(count.saturating_mul(2 * self.delta.0))
    }

    /// The epoch at a time; 0 before the first.
    pub fn epoch_at(&self, now: Micros) -> u64 {
        now.0.checked_sub(self.genesis.0).map_or(0, |passed| passed / self.epochs(1).0 + 1)
    }

    /// When an epoch ends and the next begins.
    pub fn end_of(&self, epoch: u64) -> Micros {
        self.genesis.plus(self.epochs(epoch))
    }

    /// Streamlet's leader. Taking turns would not do: with one of three servers dead, there would
    /// never be three live leaders in a row.
    pub fn leader(&self, epoch: u64) -> u16 {
        let [a, b, c, d, ..] = Hash::of("leader", &epoch).0;
        (u32::from_le_bytes([a, b, c, d]) % u32::from(self.n())) as u16
    }

    /// BFT2F's primary.
    pub(crate) fn primary(&self, view: u64) -> u16 {
        (view % u64::from(self.n())) as u16
    }
}
