//! Replaces connections before their keys expire, and closes those that have expired (E3 to E5).
//!
//! A guest, the untrusted process that answers clients, holds no lasting secret. It gets a key for
//! each connection, the *ticket*, from its trusted host. If a connection could last for ever, an
//! intruder could keep a stolen ticket, and break-ins at different times would add up to `f + 1`
//! servers. So no connection is used for more than 90 s, and the client opens the next one well
//! before that.
//!
//! Expiry goes by the boot clock, which keeps running while the machine is suspended.
//!
//! `docs/internals/protocol` has the rules that labels such as E5 name, and a glossary.

use std::time::Duration;

use protocol::polls;
use protocol::queries;
use protocol::tickets::Renewals;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::ticket::boot_time;
use tokio::time::Instant;

use super::Driver;
use crate::config::ClientConfig;

/// The schedule of a client that connects now.
pub(super) fn schedule(config: &ClientConfig) -> Renewals {
    // Without randomness, all clients have the shortest period.
    Renewals::new(boot_time(), config.servers.len(), getrandom::u32().unwrap_or_default())
}

impl Driver {
    /// Closes the connections that have expired at `time`, and returns their servers.
    pub(super) fn close_expired(&mut self, now: Instant, time: Micros) -> Vec<ServerId> {
        let all = ServerId::all(self.connections.len());
        let closed =
            all.filter(|server| self.connections[server.index()].close_if_expired(now, time));
        let closed: Vec<_> = closed.collect();
        closed.iter().for_each(|server| self.on_lost(*server, now));
        closed
    }

    /// Begins the renewal that is due, if one is. Returns when there is something to do next.
    pub(super) fn renew_connections(&mut self, now: Instant) -> Instant {
        let time = boot_time();
        self.close_expired(now, time);
        if let Some(server) = self.renewals.take_due(time) {
            self.connections[server.index()].renew(now);
        }
        let expiries =
            self.connections.iter().filter_map(|connection| connection.expiry().left(time));
        let left = expiries.fold(self.renewals.due().since(time), Ord::min);
        now + Duration::from_micros(left.0)
    }

    /// Handles a new connection that has replaced an open one. What the server said on the old
    /// connection no longer counts (E5), and what may have been under way there is repeated (E4).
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
        }
    }
}
