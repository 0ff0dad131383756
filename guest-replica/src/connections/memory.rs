//! Bounds the buffers of all connections of one client. The sizes of buffers go in. Above the
//! bound, unused memory is freed, and then connections are closed.

use shared_registers::ids::ClientId;
use shared_registers::link::Party;

use super::Connections;
use crate::limits::{CLIENT_BUFFER_BYTES, CONNECTIONS_PER_CLIENT, UNBOUNDED_CONNECTIONS};
use crate::net::Token;

impl Connections {
    /// Call this after the buffers of a connection may have grown.
    pub(super) fn limit_memory(&mut self, token: Token) {
        let Some(client) = self.measure(token) else { return };
        if !self.is_over_budget(client) {
            return;
        }
        let all = self.routes[client.index()].all.clone();
        for token in &all {
            self.table.entry(*token).and_modify(|connection| connection.link.shrink());
            self.measure(*token);
        }
        // The oldest may finish what they have begun.
        for token in all.into_iter().rev() {
            let bytes = self.table.get(&token).map_or(0, |connection| connection.bytes);
            if bytes > CLIENT_BUFFER_BYTES / CONNECTIONS_PER_CLIENT && self.is_over_budget(client) {
                self.close(token);
            }
        }
    }

    fn is_over_budget(&self, client: ClientId) -> bool {
        let route = &self.routes[client.index()];
        route.bytes > CLIENT_BUFFER_BYTES && route.all.len() > UNBOUNDED_CONNECTIONS
    }

    /// Brings the sum of a client's connection up to date, and returns that client.
    fn measure(&mut self, token: Token) -> Option<ClientId> {
        let connection = self.table.get_mut(&token)?;
        let Party::Client(client) = connection.party else { return None };
        let inbox = if connection.inbox.is_empty() { 0 } else { connection.inbox_bytes };
        let bytes = connection.link.capacity() + inbox;
        let sum = &mut self.routes[client.index()].bytes;
        *sum = *sum + bytes - std::mem::replace(&mut connection.bytes, bytes);
        Some(client)
    }
}
