//! Bounds the buffers of all connections of one client, or of the operator. The sizes of buffers go
//! in. Above the bound, unused memory is freed, and then connections are closed.

use shared_registers::link::Party;

use super::Connections;
use crate::limits::{CLIENT_BUFFER_BYTES, CONNECTIONS_PER_CLIENT, UNBOUNDED_CONNECTIONS};
use crate::net::Token;

impl Connections {
    /// Call this after the buffers of a connection may have grown.
    pub(super) fn limit_memory(&mut self, token: Token) {
        let Some(party) = self.measure(token) else { return };
        if !self.is_over_budget(party) {
            return;
        }
        let all = self.of_account(party).to_vec();
        for token in &all {
            self.table.entry(*token).and_modify(|connection| connection.link.shrink());
            self.measure(*token);
        }
        // The oldest may finish what they have begun.
        for token in all.into_iter().rev() {
            let bytes = self.table.get(&token).map_or(0, |connection| connection.bytes);
            if bytes > CLIENT_BUFFER_BYTES / CONNECTIONS_PER_CLIENT && self.is_over_budget(party) {
                self.close(token);
            }
        }
    }

    fn is_over_budget(&mut self, party: Party) -> bool {
        self.account_mut(party).is_some_and(|it| it.bytes > CLIENT_BUFFER_BYTES)
            && self.of_account(party).len() > UNBOUNDED_CONNECTIONS
    }

    /// The connections that share a budget, oldest first.
    fn of_account(&self, party: Party) -> &[Token] {
        match party {
            Party::Client(client) => self.routes.of_client(client),
            Party::Operator => &self.of_operator,
            Party::Guest(_) | Party::Host(_) => &[],
        }
    }

    /// Brings the sums that include a connection up to date, and returns its party.
    pub(super) fn measure(&mut self, token: Token) -> Option<Party> {
        let connection = self.table.get_mut(&token)?;
        let inbox = if connection.inbox.is_empty() { 0 } else { connection.inbox_bytes };
        let (party, bytes) = (connection.party, connection.link.capacity() + inbox);
        let before = std::mem::replace(&mut connection.bytes, bytes);
        if let Some(budget) = connection.budget {
            let sum = &mut self.budget_bytes[budget as usize];
            *sum = *sum + bytes - before;
        }
        let account = self.account_mut(party)?;
        account.bytes = account.bytes + bytes - before;
        Some(party)
    }
}
