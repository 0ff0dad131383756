//! Follows changes of the clients (K3, K4). Their standings go in. They decide which requests are
//! held and timed, and never which are delivered (K5).

use std::sync::Arc;

use shared_registers::ids::{ClientId, Micros, OrderId};

use super::Replica;
use crate::canary::{Canary, broken};
use crate::ledger::Verdict;
use crate::roster::slots::Standing;

impl Replica {
    /// Takes the standings of all clients, by id.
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
            // The copies have an old key, or the sequencer has discarded what was forwarded.
            if self.standings.get(client.index()).map_or((0, false), state) != state(standing) {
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
        // G3: such a request is for the next generation.
        let is_open = matches!(verdict, Verdict::Next | Verdict::Early);
        let is_sealed = self.successor().is_some() && !broken(Canary::G3DeliversAfter);
        if is_open && is_sealed { Verdict::Unknown } else { verdict }
    }

    /// K4: whether the sequencer's host has another key for the client than the own host.
    pub(super) fn sequencer_lacks_key(&self, client: ClientId) -> bool {
        let sequencer = self.term.sequencer(self.config.n);
        let standing = self.standings.get(client.index()).filter(|_| !broken(Canary::K4Blames));
        standing.is_some_and(|standing| standing.differs_at(sequencer))
    }
}
