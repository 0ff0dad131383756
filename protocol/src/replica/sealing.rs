//! Stops the cluster at an agreed point, so that its servers or keys can be changed (G3).
//!
//! A *generation* is the cluster with one set of servers and keys. A *seal* is a request, signed
//! with the admin key, that names the next generation. It is ordered like any request, so all
//! replicas stop at the same point.
//!
//! The first valid seal wins, and nothing changes the state after it. The next generation starts
//! from that state, so it would lose any request that was executed later.
//!
//! `docs/internals/protocol` has the rules that labels such as G3 name, and a glossary.

use shared_registers::crypto::{ClusterId, PublicKey};
use shared_registers::ids::ClientId;

use super::{Action, Replica};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::generation::{ADMIN_KEY, SEALED_FOR, fingerprint, seal};
use crate::reader::ReadOrder;

impl Replica {
    /// Sets the key that signs seals. Call it before the first record. All replicas must have the
    /// same one by the time that a seal is sent.
    pub fn set_admin_key(&mut self, key: Option<PublicKey>) {
        self.admin_key = key;
    }

    /// The next generation, if this one is sealed.
    pub fn successor(&self) -> Option<ClusterId> {
        self.ledger.successor()
    }

    /// Executes a committed request if it is the first valid seal. Returns whether the caller must
    /// skip the request: because it is that seal, or because it comes after it.
    pub(super) fn deliver_seal(&mut self, order: &ReadOrder, out: &mut Vec<Action>) -> bool {
        let is_sealed = self.successor().is_some();
        let (id, cluster) = (order.id, &self.config.cluster);
        let admin = self.admin_key.filter(|_| !is_sealed || broken(Canary::G3LastWins));
        let next =
            admin.and_then(|key| seal::successor((id.client, &order.payload), cluster, &key));
        let has_just_sealed = next.is_some_and(|next| self.ledger.seal(id, next));
        if !has_just_sealed {
            return is_sealed && !broken(Canary::G3DeliversAfter);
        }
        // No held request can be delivered any more, and its timer would only keep replacing the
        // sequencer. So all are forgotten, whatever their session and count. The clients send them
        // to the next generation.
        for client in (0..self.pool.clients() as u32).map(ClientId) {
            self.pool.forget(client, (u64::MAX, u64::MAX));
        }
        self.sequencing.reset();
        let was_asked_for_bytes = false;
        self.answer(id, was_asked_for_bytes, out);
        true
    }

    /// Fingerprints of the next generation and of the admin key for the status, or 0 for none.
    pub(super) fn seal_counters(&self) -> [(&'static str, u64); 2] {
        [
            (SEALED_FOR, self.successor().map_or(0, |next| fingerprint(&next.0))),
            (ADMIN_KEY, self.admin_key.map_or(0, |key| fingerprint(key.bytes()))),
        ]
    }
}
