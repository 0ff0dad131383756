//! Ends the generation at the first valid seal (G3). Committed requests go in. From the seal on,
//! nothing changes the state.

use shared_registers::crypto::{ClusterId, PublicKey};
use shared_registers::ids::ClientId;

use super::{Action, Replica};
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

    /// Executes a committed request if it is a valid seal. Returns whether the request is done
    /// with: as a seal, or because it comes after one.
    pub(super) fn deliver_seal(&mut self, order: &ReadOrder, out: &mut Vec<Action>) -> bool {
        let is_sealed = self.successor().is_some();
        let (id, cluster) = (order.id, &self.config.cluster);
        let admin = self.admin_key.filter(|_| !is_sealed || broken(Canary::G3LastWins));
        let next =
            admin.and_then(|key| seal::successor((id.client, &order.payload), cluster, &key));
        if !next.is_some_and(|next| self.ledger.seal(id, next)) {
            return is_sealed && !broken(Canary::G3DeliversAfter);
        }
        // The clients send these requests to the next generation.
        for client in (0..self.pool.clients() as u32).map(ClientId) {
            self.pool.forget(client, (u64::MAX, u64::MAX));
        }
        self.sequencing.reset();
        self.answer(id, false, out);
        true
    }

    pub(super) fn seal_counters(&self) -> [(&'static str, u64); 2] {
        [
            (SEALED_FOR, self.successor().map_or(0, |next| fingerprint(&next.0))),
            (ADMIN_KEY, self.admin_key.map_or(0, |key| fingerprint(key.bytes()))),
        ]
    }
}
