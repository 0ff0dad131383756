//! Gets round bad paths to the servers (Z7, Z8). The silence of the connections goes in, and pings
//! and fresh connections come out. The session and the asker learn of each other's slow servers.

use protocol::client_session::Remedy;
use shared_registers::ids::{Micros, ServerId};
use tokio::time::Instant;

use super::Driver;

impl Driver {
    /// A call begins, so every server should say something soon.
    pub(super) fn expect_bytes(&mut self, now: Instant) {
        let time = self.micros_at(now);
        self.connections.iter_mut().for_each(|it| it.silence.on_call(time));
    }

    /// Call this after reading the connections, so that a pause of this process is no silence.
    pub(super) fn check_silences(&mut self, now: Instant) {
        let time = self.micros_at(now);
        let is_waiting = !self.queue.is_empty();
        for (id, connection) in self.connections.iter_mut().enumerate().filter(|it| it.1.is_open())
        {
            if connection.take_heard() {
                connection.silence.on_bytes(time);
                if let Some(presence) = self.presences.get_mut(id) {
                    presence.on_bytes(now);
                }
            }
            match connection.silence.take_due(time, is_waiting, || self.session.bytes_ahead()) {
                Some(Remedy::Ping) => connection.ping(),
                Some(Remedy::Dial) => connection.dial_spare(now),
                None => {}
            }
        }
    }

    pub(super) fn silence_deadline(&self) -> Option<Micros> {
        let open = self.connections.iter().filter(|it| it.is_open());
        open.filter_map(|it| it.silence.next_deadline(!self.queue.is_empty())).min()
    }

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
