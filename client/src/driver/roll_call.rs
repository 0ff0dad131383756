//! Finds out whether servers are there, without a request. Their statuses go in, which wait for no
//! disk and write nothing. The result is unverified, so it may only choose a time-out.

use std::time::Duration;

use protocol::messages::{Status, ToServer};
use tokio::time::Instant;

use super::Driver;
use crate::Client;

/// The shortest time between two questions to a server.
const INTERVAL: Duration = Duration::from_millis(900);
/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_millis(1400);
/// How long a host may stand still, as it does in a slow sync.
const HOST_STILL_MS: u64 = 5000;

/// What is known of one server.
#[derive(Default)]
pub(super) struct Presence {
    asked: Option<Instant>,
    /// The first question since its last answer.
    silent_since: Option<Instant>,
    unanswered: u64,
    /// Its host is down or stalled, or reaches too few others.
    is_cut_off: bool,
    sync_time: Duration,
}

impl Presence {
    pub(super) fn is_asked(&self) -> bool {
        self.unanswered > 0
    }

    /// A new connection shows that the server is there. The old one's questions get no answer.
    pub(super) fn on_renewed(&mut self) {
        self.silent_since = None;
        self.unanswered = 0;
    }

    pub(super) fn hear(&mut self, status: &Status, f: usize) {
        let counter = |name: &str| status.counters.iter().find(|it| it.0 == name).map(|it| it.1);
        let peers = counter("host_connected_to").map_or(f, |mask| mask.count_ones() as usize);
        self.unanswered -= 1;
        self.silent_since = None;
        self.is_cut_off =
            !status.host_up || peers < f || counter("host_still_ms") > Some(HOST_STILL_MS);
        self.sync_time = Duration::from_millis(counter("host_sync_ms").unwrap_or(0));
    }
}

impl Driver {
    fn roll_call(&mut self, now: Instant) -> Option<Duration> {
        let time = self.micros_at(now);
        let mut sync_times = Vec::new();
        self.presences.resize_with(self.connections.len(), Presence::default);
        for (connection, server) in self.connections.iter_mut().zip(&mut self.presences) {
            if !connection.is_open() {
                continue;
            }
            if server.asked.is_none_or(|asked| now >= asked + INTERVAL) {
                connection.send(&ToServer::Status);
                connection.silence.on_call(time);
                server.asked = Some(now);
                server.silent_since.get_or_insert(now);
                server.unanswered += 1;
            }
            if !server.is_cut_off && server.silent_since.is_none_or(|it| now < it + PATIENCE) {
                sync_times.push(server.sync_time);
            }
        }
        sync_times.iter().copied().max().filter(|_| sync_times.len() > self.config.f)
    }
}

impl Client {
    /// Asks the servers whether they are there, and judges by the earlier calls. If `f + 1` can
    /// work and have answered in time, returns the longest sync that they report.
    #[doc(hidden)]
    pub async fn roll_call(&self) -> Option<Duration> {
        self.run_in_driver(Driver::roll_call).await.ok()?
    }
}
