//! Follows the operator's changes to clients: added, revoked, or given a new key (K3, K4).
//!
//! Hosts learn of a change at different times. A client's *standing* says which key the own host
//! has for it, and which other hosts differ. A correct sequencer cannot propose a request for which
//! its host lacks the key, so it must not be suspected for that.
//!
//! Standings decide only which requests are held and timed, never which are delivered. Otherwise
//! replicas with different lists of clients would reach different states (K5).
//!
//! `docs/internals/protocol` has the rules that labels such as K4 name, and a glossary.

use std::sync::Arc;

use shared_registers::ids::{ClientId, Micros, OrderId};

use super::Replica;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::ledger::Verdict;
use crate::roster::slots::Standing;

impl Replica {
    /// Updates the standings of all clients, indexed by client id.
    pub fn set_clients(&mut self, now: Micros, standings: Arc<[Standing]>) {
        if standings == self.standings {
            return;
        }
        let clients = standings.len();
        if clients > self.pool.clients() {
            self.pool.grow(clients);
            self.suspicion.grow(clients);
            self.probation.grow(clients, &self.config);
            self.pace.grow(clients);
            self.unasked.grow(clients);
        }
        let sequencer = self.term.sequencer(self.config.n);
        let state = |standing: &Standing| (standing.member.version, standing.differs_at(sequencer));
        for (client, standing) in (0..).map(ClientId).zip(standings.iter()) {
            // After a change, the held copies have an old key, or the sequencer has discarded what
            // was forwarded. They are dropped, so that the timers start anew when the client
            // resends.
            let before = self.standings.get(client.index()).map_or((0, false), state);
            if before != state(standing) {
                self.pool.forget(client, (u64::MAX, u64::MAX));
                self.pace.excuse(now);
            }
        }
        self.standings = standings;
    }

    /// Classifies an incoming request. Its client is unknown unless the own host has its key.
    pub(super) fn verdict(&self, id: OrderId) -> Verdict {
        let known = match self.standings.get(id.client.index()) {
            Some(standing) => standing.member.key.is_some(),
            None => id.client.0 < self.config.clients,
        };
        let verdict = if known { self.ledger.verdict(id) } else { Verdict::Unknown };
        // After a seal, new requests belong to the cluster's next generation. Treating them as
        // unknown keeps them from being held and timed here (G3).
        let is_open = matches!(verdict, Verdict::Next | Verdict::Early);
        let is_sealed = self.successor().is_some() && !broken(Canary::G3DeliversAfter);
        if is_open && is_sealed { Verdict::Unknown } else { verdict }
    }

    /// Whether the sequencer's host has another key for the client than the own host (K4).
    pub(super) fn sequencer_lacks_key(&self, client: ClientId) -> bool {
        let sequencer = self.term.sequencer(self.config.n);
        let standing = self.standings.get(client.index()).filter(|_| !broken(Canary::K4Blames));
        standing.is_some_and(|standing| standing.differs_at(sequencer))
    }
}
