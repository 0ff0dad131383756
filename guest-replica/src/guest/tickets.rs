//! Gets the tickets that handshakes wait for from the host (E2).

use protocol::tickets::NoHost;
use shared_registers::channel::Party;

use super::Guest;
use crate::limits::SYNCS_PER_TICKET;
use crate::net::token_peer;

/// The operator's commands wait 2 s for a status. They are told of a slow host before that.
const OPERATOR_WAITS_MS: u64 = 1_800;

/// Whether slow syncs explain why the host is stalled, so that a ticket will come.
fn is_only_slow(NoHost { still_ms, sync_ms, sync_hangs }: NoHost) -> bool {
    !sync_hangs && still_ms < sync_ms.saturating_mul(SYNCS_PER_TICKET)
}

impl Guest<'_> {
    /// Continues the handshakes whose tickets have arrived, and asks for the others. Strangers can
    /// fill all slots, so this guest's own links come first.
    pub(super) fn exchange_tickets(&mut self) {
        let wanted =
            self.peers.wanted_tickets().next().or(self.connections.wanted_tickets().next());
        if wanted.is_none() && self.questions.is_empty() {
            return;
        }
        if let Some(notice) = self.why_no_tickets() {
            for (token, question) in Vec::from_iter(self.connections.wanted_tickets()) {
                let gives_up =
                    question.party == Party::Operator && notice.still_ms >= OPERATOR_WAITS_MS;
                if gives_up || !is_only_slow(notice) {
                    self.connections.say_no_host(token, notice, &mut self.counters);
                }
            }
        }
        let waiting =
            self.peers.wanted_tickets().chain(self.connections.wanted_tickets()).collect();
        for (token, ticket) in self.questions.exchange(waiting, &mut self.registers.files) {
            self.counters.tickets_used += 1;
            let ticket = ticket.mac_key();
            match token_peer(token) {
                Some(peer) => self.peers.advance(peer, Some(&ticket), self.now),
                None => self.connections.use_ticket(token, &ticket, &mut self.counters),
            }
        }
    }

    fn why_no_tickets(&self) -> Option<NoHost> {
        if !self.registers.has_bell() {
            return Some(NoHost::default());
        }
        let (still, disk) = (self.core.host_stalled_for()?, &self.observed.host_disk);
        let (sync_ms, sync_hangs) = (disk.longest_ms(), disk.hangs());
        Some(NoHost { still_ms: still.0 / 1_000, sync_ms, sync_hangs })
    }
}
