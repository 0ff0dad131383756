//! Renews the connections that use tickets, and closes those that have expired (E3 to E5). The
//! boot clock goes in, and events for the session and the listener come out.

use std::time::Duration;

use protocol::polls;
use protocol::queries;
use protocol::tickets::{KeyKind, Renewals};
use shared_registers::ids::{Micros, ServerId};
use shared_registers::ticket::boot_time;
use tokio::time::Instant;

use super::Driver;
use crate::config::ClientConfig;

/// The schedule of a client that connects now, if it uses tickets.
pub(super) fn schedule(config: &ClientConfig) -> Option<Renewals> {
    // Without randomness, all clients have the shortest period.
    let random = || getrandom::u32().unwrap_or_default();
    let has_tickets = config.key_kind == KeyKind::Ticket;
    has_tickets.then(|| Renewals::new(boot_time(), config.servers.len(), random()))
}

impl Driver {
    /// Reads the boot clock, unless this client uses fixed keys, which never expire.
    pub(super) fn ticket_time(&self) -> Option<Micros> {
        self.renewals.is_some().then(boot_time)
    }

    /// Closes the connections that have expired at `time`, and returns their servers.
    pub(super) fn close_expired(&mut self, now: Instant, time: Micros) -> Vec<ServerId> {
        let all = ServerId::all(self.connections.len());
        let closed = all.filter(|it| self.connections[it.index()].close_if_expired(now, time));
        let closed = Vec::from_iter(closed);
        closed.iter().for_each(|server| self.on_lost(*server, now));
        closed
    }

    /// Begins the renewal that is due, if one is. Returns when there is something to do next.
    pub(super) fn renew_connections(&mut self, now: Instant) -> Option<Instant> {
        let time = self.ticket_time()?;
        self.close_expired(now, time);
        let renewals = self.renewals.as_mut()?;
        if let Some(server) = renewals.take_due(time) {
            self.connections[server.index()].renew(now);
        }
        let expiries = self.connections.iter().filter_map(|it| it.expiry().left(time));
        let left = expiries.fold(renewals.due().since(time), Ord::min);
        Some(now + Duration::from_micros(left.0))
    }

    pub(super) fn on_renewed(&mut self, server: ServerId, now: Instant) {
        self.forget_notices_of(server);
        if let Some(presence) = self.presences.get_mut(server.index()) {
            presence.on_renewed();
        }
        self.session.renewed(server, &mut self.session_outputs);
        self.step_asker(queries::Input::Connected(server), now);
        self.step_poller(polls::Input::Connected(server), now);
        let now = self.micros_at(now);
        if let Some(listening) = &mut self.listening {
            listening.listener.renewed(now, server, &mut self.listener_outputs);
            listening.report_start();
        }
    }
}
