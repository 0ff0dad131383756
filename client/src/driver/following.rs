//! Moves a running client to the cluster's next generation (G8).
//!
//! A *generation* is a fixed set of servers and keys. To change them, the operator signs a *plan*
//! for the next one. A server of that generation answers an outdated client's handshake with the
//! plan.
//!
//! The signature is not reason enough to move, because a signed plan may never start, and a lying
//! server could offer it to strand the client. So the client stays with its servers, and *probes*
//! the plan's servers on separate connections. It moves only when `f + 1` of them have
//! authenticated and report a stable checkpoint. Unanswered requests are then resent under the same
//! ids, so that none is ordered twice.
//!
//! `docs/internals/protocol` has the rules that labels such as G8 name, and a glossary.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use protocol::generation::Candidate;
use protocol::messages::{ToClient, ToServer};
use shared_registers::ids::ServerId;
use shared_registers::ticket::boot_time;
use tokio::time::Instant;

use super::{Driver, Polling, connections, renewing};
use crate::config::ClientConfig;
use crate::connection::{Connection, Incoming};
use crate::generation::save;
use crate::limits::MESSAGES_PER_PASS;

/// A probe asks this often at first, because its client waits meanwhile.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
/// An older probe pauses for its age divided by this number, because its plan may never start.
const PAUSE_PER_AGE: u32 = 50;
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The connections to the servers of a plan.
pub(super) struct Probe {
    /// The server that offered the plan first. Each server has at most one probe, so a liar can
    /// neither pile up probes nor displace those of other servers.
    from: ServerId,
    candidate: Candidate,
    config: ClientConfig,
    connections: Vec<Connection>,
    began: Instant,
    ask_at: Instant,
}

impl Probe {
    pub(super) fn next_deadline(&self) -> Instant {
        self.connections.iter().filter_map(Connection::next_deadline).fold(self.ask_at, Ord::min)
    }

    /// Reads the statuses of the plan's servers, and asks again when that is due. Returns whether
    /// the plan's generation has started.
    fn poll(&mut self, cx: &mut Context<'_>, now: Instant, scratch: &mut [u8]) -> bool {
        let pause = ((now - self.began) / PAUSE_PER_AGE).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        let mut is_due = now >= self.ask_at;
        for (server, connection) in (0..).map(ServerId).zip(&mut self.connections) {
            for _ in 0..MESSAGES_PER_PASS {
                match connection.poll_next(cx, now, scratch) {
                    Poll::Ready(Incoming::Open) => is_due = true,
                    Poll::Ready(Incoming::Message(ToClient::Status(status), _)) => {
                        self.candidate.on_status(server, &status);
                    }
                    Poll::Ready(Incoming::Lost) => {
                        self.candidate.forget(server);
                        connection.dial_after(now, pause);
                    }
                    Poll::Ready(_) => {}
                    Poll::Pending => break,
                }
            }
        }
        let time = boot_time();
        for (server, connection) in (0..).map(ServerId).zip(&mut self.connections) {
            // An expired key may be stolen, so what was said with it must not count below (E3, E5).
            if connection.close_if_expired(now, time) {
                self.candidate.forget(server);
            }
            if is_due {
                connection.send(&ToServer::Status);
                self.ask_at = now + pause;
            }
            connection.flush(cx);
        }
        self.candidate.has_started()
    }
}

impl Driver {
    /// Begins to probe the plan that a server has sent in place of a handshake, if it is valid.
    pub(super) fn take_offer(&mut self, from: ServerId, now: Instant) {
        let offered = self.connections[from.index()].offered_plan.take();
        let Some((offered, admin)) = offered.zip(self.config.admin_key) else { return };
        let Some(candidate) = Candidate::new(&offered, &self.config.cluster, &admin) else {
            return;
        };
        // The roll call counts every server that offers a valid plan, even a plan that is probed
        // already (Z10).
        if let Some(server) = self.presences.get_mut(from.index()) {
            server.shows_change = true;
        }
        if self.probes.iter().any(|probe| probe.candidate.signed() == candidate.signed()) {
            return;
        }
        let config = self.config.in_generation(&candidate.signed().plan);
        let connections = connections(&config);
        self.probes.retain(|probe| probe.from != from);
        self.probes.push(Probe { from, candidate, config, connections, began: now, ask_at: now });
    }

    /// Polls the probes, and moves to a generation that has started. Returns whether it did.
    pub(super) fn follow(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let started =
            self.probes.iter_mut().position(|probe| probe.poll(cx, now, &mut self.scratch));
        let Some(started) = started else { return false };
        let Probe { candidate, config, .. } = std::mem::take(&mut self.probes).swap_remove(started);
        let (n, cluster) = (config.servers.len(), config.cluster);
        tracing::info!(servers = n, "following the cluster to its next generation");
        if let Some(dir) = &config.dir
            && let Err(error) = save(dir, &self.config.cluster, candidate.signed())
        {
            let dir = dir.display();
            tracing::warn!(
                "cannot update cluster.toml in {dir}: {error}; copy it from the operator"
            );
        }
        // Pending outputs name servers of the old generation, so they go out before the switch.
        self.apply_outputs();
        // Dial anew. A server sends its news when a connection opens, and the probe has discarded
        // the news on its own connections.
        (self.connections, self.missed) = (connections(&config), vec![false; n]);
        (self.renewals, self.first) = (renewing::schedule(&config), 0);
        self.session.follow(self.micros_at(now), cluster, config.order_keys.clone());
        self.reading.follow(&config);
        self.news.follow(n);
        self.ending.search.follow(n);
        self.polling = Polling::new(n);
        self.presences.clear();
        if let Some(listening) = &mut self.listening {
            listening.listener.follow(cluster, n);
            listening.refused.clear();
        }
        self.f.store(config.f, Ordering::Relaxed);
        self.config = Arc::new(config);
        true
    }
}
