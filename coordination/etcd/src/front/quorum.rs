//! Tells a slow cluster from one without a quorum. Replies, overdue requests and roll calls go in.
//!
//! The quorum is lost when no request has been answered for too long. How long that is depends on
//! whether enough servers are there, and on how slow their disks and the last requests were.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::limits::{
    LATENCY_MEMORY, MAX_SILENCE, PROBE_INTERVAL, REQUEST_TIMEOUT, ROLL_CALL_TIMEOUT,
    SYNCS_PER_REQUEST, WATCHED_PROBE_INTERVAL,
};
use crate::locked;

pub(super) struct Quorum {
    exists: watch::Sender<bool>,
    signs: Mutex<Signs>,
}

struct Signs {
    last_reply: Instant,
    /// Since when a reply is missed.
    doubted: Option<Instant>,
    /// The longest sync that `f + 1` servers confirm (Z10). `None` if too few are there.
    sync_time: Option<Duration>,
    /// The longest recent request, and its end.
    latency: Duration,
    measured: Instant,
    /// The end of the last outage. Earlier requests say nothing about the cluster's speed.
    found: Instant,
}

impl Signs {
    fn latency(&self, now: Instant) -> Duration {
        if now < self.measured + LATENCY_MEMORY { self.latency } else { Duration::ZERO }
    }

    fn allowed_silence(&self, now: Instant) -> Duration {
        let Some(sync_time) = self.sync_time else { return REQUEST_TIMEOUT };
        let slowness = (sync_time.min(MAX_SILENCE) * SYNCS_PER_REQUEST).max(2 * self.latency(now));
        (2 * REQUEST_TIMEOUT + slowness).min(MAX_SILENCE)
    }

    fn doubt(&mut self, since: Instant) {
        let since = since.max(self.last_reply);
        self.doubted = Some(self.doubted.map_or(since, |earlier| earlier.min(since)));
    }
}

impl Quorum {
    pub(super) fn new(now: Instant) -> Quorum {
        let signs = Signs {
            last_reply: now,
            doubted: None,
            sync_time: None,
            latency: Duration::ZERO,
            measured: now,
            found: now,
        };
        Quorum { exists: watch::Sender::new(true), signs: Mutex::new(signs) }
    }

    pub(super) fn exists(&self) -> bool {
        *self.exists.borrow()
    }

    pub(super) async fn lost(&self) {
        let _ = self.exists.subscribe().wait_for(|exists| !exists).await;
    }

    pub(super) fn silence(&self) -> Duration {
        locked(&self.signs).last_reply.elapsed()
    }

    /// Whether only an ordered request can tell more.
    pub(super) fn needs_probe(&self, now: Instant) -> bool {
        let signs = locked(&self.signs);
        let silence = now - signs.last_reply;
        let is_watched = self.exists.receiver_count() > 0;
        (signs.doubted.is_some() && silence >= PROBE_INTERVAL)
            || (is_watched && silence >= WATCHED_PROBE_INTERVAL)
    }

    pub(super) fn on_reply(&self, sent: Instant, now: Instant) {
        let mut signs = locked(&self.signs);
        signs.last_reply = now;
        signs.doubted = None;
        signs.sync_time.get_or_insert_default();
        if !self.exists() {
            signs.found = now;
            self.exists.send_replace(true);
        } else if sent >= signs.found && now - sent >= signs.latency(now) {
            signs.latency = now - sent;
            signs.measured = now;
        }
    }

    pub(super) fn on_overdue(&self, sent: Instant, now: Instant) {
        let mut signs = locked(&self.signs);
        signs.doubt(sent);
        self.judge(&signs, now);
    }

    pub(super) fn on_roll_call(&self, sync_time: Option<Duration>, now: Instant) {
        let mut signs = locked(&self.signs);
        signs.sync_time = sync_time;
        if sync_time.is_none() {
            signs.doubt(now.checked_sub(ROLL_CALL_TIMEOUT).unwrap_or(now));
        }
        self.judge(&signs, now);
    }

    fn judge(&self, signs: &Signs, now: Instant) {
        if signs.doubted.is_some_and(|since| now >= since + signs.allowed_silence(now)) {
            self.exists.send_if_modified(std::mem::take);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The seconds until a request without an answer counts as a lost quorum.
    fn patience(quorum: &Quorum, sent: Instant, sync_time: Option<Duration>) -> Option<u32> {
        (3..100).find(|&seconds| {
            quorum.on_roll_call(sync_time, sent + SECOND * seconds);
            quorum.on_overdue(sent, sent + SECOND * seconds);
            !quorum.exists()
        })
    }

    #[test]
    fn slow_disks_get_more_time_than_absent_servers_up_to_a_bound() {
        let start = Instant::now();
        for (sync_ms, seconds) in [(None, 3), (Some(1), 6), (Some(1500), 18), (Some(u64::MAX), 30)]
        {
            let sync_time = sync_ms.map(Duration::from_millis);
            assert_eq!(patience(&Quorum::new(start), start, sync_time), Some(seconds));
        }
    }

    #[test]
    fn slow_replies_give_more_time_for_a_while_but_an_outage_does_not() {
        let start = Instant::now();
        let at = |seconds: u32| start + SECOND * seconds;
        let quorum = Quorum::new(start);
        quorum.on_reply(start, at(4));
        assert_eq!(patience(&quorum, at(4), Some(Duration::ZERO)), Some(14));
        quorum.on_reply(at(4), at(60));
        quorum.on_reply(at(5), at(60));
        assert_eq!(patience(&quorum, at(60), Some(Duration::ZERO)), Some(6));
    }

    #[test]
    fn an_idle_front_end_orders_nothing_until_servers_are_absent() {
        let quorum = Quorum::new(Instant::now());
        let later = Instant::now() + 1000 * SECOND;
        quorum.on_roll_call(Some(Duration::ZERO), later);
        assert!(!quorum.needs_probe(later));
        quorum.on_roll_call(None, later);
        assert!(quorum.needs_probe(later) && quorum.exists());
        quorum.on_roll_call(None, later + 2 * SECOND);
        assert!(!quorum.exists());
    }
}
