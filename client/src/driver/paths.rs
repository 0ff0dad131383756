//! Works around dead connections and slow servers (Z7, Z8).
//!
//! TCP needs 12 s to notice that a firewall has dropped a connection, and a lease can expire in
//! less. So the client pings a connection that is silent when it should not be. If the silence
//! lasts, the client dials a second connection to replace it. Any byte on the old connection ends
//! the attempt, so a server that is only slow keeps its connection. The timing is in
//! [`Silence`](protocol::client_session::Silence).
//!
//! The session (ordered requests) and the asker (reads) each find servers that are slow to send
//! long results. This module passes each one's findings to the other, so that only one late result
//! is paid for.
//!
//! `docs/internals/protocol` has the rules that labels such as Z8 name, and a glossary.

use protocol::client_session::Remedy;
use shared_registers::ids::{Micros, ServerId};
use tokio::time::Instant;

use super::Driver;

impl Driver {
    /// A call begins, so every server should say something soon.
    pub(super) fn expect_bytes(&mut self, now: Instant) {
        let time = self.micros_at(now);
        self.connections.iter_mut().for_each(|connection| connection.silence.on_call(time));
    }

    /// Pings or redials the connections that have been silent for too long. Call this after reading
    /// the connections, so that a pause of this process does not count as silence.
    pub(super) fn check_silences(&mut self, now: Instant) {
        let time = self.micros_at(now);
        let is_waiting = !self.queue.is_empty();
        for (id, connection) in self.connections.iter_mut().enumerate() {
            if !connection.is_open() {
                continue;
            }
            if connection.take_heard() {
                connection.silence.on_bytes(time);
                if let Some(presence) = self.presences.get_mut(id) {
                    presence.on_bytes(now);
                }
            }
            // A ping may queue behind a long request, so those bytes extend its time-out.
            match connection.silence.take_due(time, is_waiting, || self.session.bytes_ahead()) {
                Some(Remedy::Ping) => connection.ping(),
                Some(Remedy::Dial) => connection.dial_spare(now),
                None => {}
            }
        }
    }

    pub(super) fn silence_deadline(&self) -> Option<Micros> {
        let open = self.connections.iter().filter(|connection| connection.is_open());
        let is_waiting = !self.queue.is_empty();
        open.filter_map(|connection| connection.silence.next_deadline(is_waiting)).min()
    }

    /// Reports the bytes that have come from a server. The session and the asker compare these
    /// counts to tell a slow server from a slow link of the client's own (Z8).
    pub(super) fn count_received(&mut self, server: ServerId) {
        let bytes = self.connections[server.index()].take_received();
        self.session.on_bytes(server, bytes);
        self.reading.asker.on_bytes(server, bytes);
    }

    pub(super) fn share_slow_servers(&mut self, now: Instant) {
        if let Some(server) = self.reading.asker.take_slow_server() {
            tracing::debug!(%server, "slow to send results; asking other servers");
            self.session.avoid(self.micros_at(now), server, &mut self.session_outputs);
        }
        if let Some(server) = self.session.take_slow_server() {
            tracing::debug!(%server, "slow to send replies; asking other servers");
            self.reading.asker.avoid(self.micros_at(now), server);
        }
    }
}
