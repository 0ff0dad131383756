//! Tells a slow cluster from one that has lost its quorum (Z10).
//!
//! Requests get no reply in either case, but the etcd front end should wait for slow disks, and
//! report a lost quorum soon. So it holds a *roll call*: it asks each server for its status. A
//! status waits for no disk and writes nothing, and it says how long the server's disk syncs take.
//!
//! A status comes from the server's *guest*, the untrusted process that speaks to clients, and
//! describes its *host*, the trusted machine that stores the records. Up to `f` guests may lie. So
//! every conclusion needs `f + 1` servers, and even then it may only choose a time-out.
//!
//! `docs/internals/protocol` has the rules that labels such as Z10 name, and a glossary.

pub(crate) mod survey;

use std::time::Duration;

use protocol::generation::SEALED_FOR;
use protocol::messages::Status;
use tokio::time::Instant;

use super::Driver;
use crate::Client;

/// The shortest time between two questions to a server.
const INTERVAL: Duration = Duration::from_millis(900);
/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_millis(1400);
/// How long a host may stand still, as it does in a slow sync.
const HOST_STILL_MS: u64 = 5000;
/// How long the servers may be away after they have shown a change of generation.
const CHANGE_PAUSE: Duration = Duration::from_secs(30);

/// What is known of one server.
#[derive(Default)]
pub(super) struct Presence {
    /// When the server was last asked for its status.
    asked: Option<Instant>,
    /// When the server got the first question since its last answer.
    silent_since: Option<Instant>,
    /// How many questions have no answer yet.
    unanswered: u64,
    /// The server reports that its host is down or stalled, or reaches fewer than `f` other hosts.
    is_cut_off: bool,
    /// How long a sync takes: on the server's own disk, or in the quorum that it waits for if that
    /// is slower.
    sync_time: Duration,
    /// The longest recent sync that the server reports of its own disk.
    own_sync_time: Duration,
    /// How long the server reports that its host has stood still.
    host_still: Duration,
    /// How long its last three answers took, the latest first.
    round_trips: [Option<Duration>; 3],
    /// When any byte last came from the server.
    last_bytes: Option<Instant>,
    /// One bit for each other host that the server's host is connected to, if its status says so.
    reached_hosts: Option<u64>,
    /// The term that the server reports. `None` while the server catches up.
    term: Option<u64>,
    /// Whether the server shows that its generation (the present set of servers and keys) ends: it
    /// has reported a seal, or has sent the plan of the next generation.
    pub(super) shows_change: bool,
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

    /// A lost connection was opened again. Its questions get no answer either, but the server counts
    /// as silent until it answers a new one.
    pub(super) fn on_reopened(&mut self) {
        self.unanswered = 0;
    }

    pub(super) fn on_bytes(&mut self, now: Instant) {
        self.last_bytes = Some(now);
    }

    /// Takes a status as the answer to one question. Call it only if [`Self::is_asked`].
    pub(super) fn hear(&mut self, status: &Status, f: usize, now: Instant) {
        let counter = |name: &str| {
            let found = status.counters.iter().find(|(known, _)| known == name);
            found.map(|(_, value)| *value)
        };
        self.reached_hosts = counter("host_connected_to");
        self.term = status.catching_up.is_none().then_some(status.term.0);
        // A status without this counter is no evidence of a cut, so assume enough peers.
        let peers = self.reached_hosts.map_or(f, |mask| mask.count_ones() as usize);
        self.shows_change = counter(SEALED_FOR).is_some_and(|next| next != 0);
        self.unanswered -= 1;
        // This answers the oldest open question, and questions are at least an interval apart.
        let later_questions = u32::try_from(self.unanswered).unwrap_or(u32::MAX);
        self.round_trips.rotate_right(1);
        self.round_trips[0] = self.asked.map(|asked| now - asked + INTERVAL * later_questions);
        self.host_still = Duration::from_millis(counter("host_still_ms").unwrap_or(0));
        self.own_sync_time = Duration::from_millis(counter("host_sync_ms").unwrap_or(0));
        self.silent_since = None;
        self.is_cut_off =
            !status.host_up || peers < f || counter("host_still_ms") > Some(HOST_STILL_MS);
        // A server with a fast disk still lags if the quorum needs a slow one. That lets `f + 1`
        // servers confirm a single slow disk. The lag spans two syncs, so half of it counts (P9).
        let of_quorum = counter("lag_ms").filter(|_| !is_broken(Canary::OwnDiskOnly));
        let sync_ms = counter("host_sync_ms").max(of_quorum.map(|lag| lag / 2));
        self.sync_time = Duration::from_millis(sync_ms.unwrap_or(0));
    }

    fn is_there(&self, now: Instant) -> bool {
        (!self.is_cut_off || is_broken(Canary::CountsCutOff))
            && self.silent_since.is_none_or(|since| now < since + PATIENCE)
    }
}

/// The longest sync time that `f + 1` servers confirm, or `None` if fewer are there. One of them is
/// correct, so liars cannot feign slow disks.
fn confirmed<'a>(
    servers: impl Iterator<Item = &'a Presence>,
    f: usize,
    now: Instant,
) -> Option<Duration> {
    let present = servers.filter(|server| server.is_there(now));
    let mut times: Vec<_> = present.map(|server| server.sync_time).collect();
    times.sort_unstable();
    let possible_liars = if is_broken(Canary::TrustsOne) { 0 } else { f };
    times.into_iter().nth_back(possible_liars)
}

/// Whether `f + 1` servers, and so a correct one, show that their generation has ended.
fn is_changing(servers: &[Presence], f: usize) -> bool {
    let witnesses = servers.iter().filter(|server| server.shows_change).count();
    let possible_liars = if is_broken(Canary::OneShowsAChange) { 0 } else { f };
    witnesses > possible_liars
}

impl Driver {
    fn ask_for_statuses(&mut self, now: Instant) {
        let time = self.micros_at(now);
        self.presences.resize_with(self.connections.len(), Presence::default);
        for (connection, server) in self.connections.iter_mut().zip(&mut self.presences) {
            if !connection.is_open() {
                continue;
            }
            if server.asked.is_none_or(|asked| now >= asked + INTERVAL) {
                connection.ask_for_brief_status();
                connection.silence.on_call(time);
                server.asked = Some(now);
                server.silent_since.get_or_insert(now);
                server.unanswered += 1;
            }
        }
    }

    fn roll_call(&mut self, now: Instant) -> Option<Duration> {
        self.ask_for_statuses(now);
        // All servers restart for a new generation. That pause is planned, so it counts as a slow
        // cluster and not as a lost quorum, which would end etcd's watches for good.
        if is_changing(&self.presences, self.config.f) {
            self.change_ends = Some(now + CHANGE_PAUSE);
        }
        if self.change_ends.is_some_and(|end| now < end) {
            return Some(CHANGE_PAUSE);
        }
        let servers = self.connections.iter().zip(&self.presences);
        let connected = servers.filter_map(|(link, server)| link.is_open().then_some(server));
        confirmed(connected, self.config.f, now)
    }
}

impl Client {
    /// Asks the servers for their status, without waiting: the result rests on the answers to
    /// earlier calls. If `f + 1` servers can work and have answered in time, returns the longest
    /// sync time that `f + 1` of them confirm. During a change of generation, returns the length of
    /// the pause that is allowed for it.
    pub async fn roll_call(&self) -> Option<Duration> {
        self.run_in_driver(Driver::roll_call).await.ok()?
    }
}

/// A deliberate break of the roll call (Z10) or the survey (Z11), which a test must notice. The
/// simulator has no roll call, so unit tests do that. Outside of tests, nothing is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    TrustsOne,
    OwnDiskOnly,
    CountsCutOff,
    OneMayAccuse,
    BelievesItsOwnWord,
    OneNamesTheTerm,
    OneShowsAChange,
}

#[cfg(not(test))]
const fn is_broken(_: Canary) -> bool {
    false
}

#[cfg(test)]
fn is_broken(canary: Canary) -> bool {
    tests::BROKEN.get() == Some(canary)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        pub(super) static BROKEN: Cell<Option<Canary>> = const { Cell::new(None) };
    }

    /// Requires that `check` passes, and that it fails with the canary.
    pub(super) fn catches(canary: Canary, check: fn()) {
        check();
        BROKEN.set(Some(canary));
        let result = std::panic::catch_unwind(check);
        BROKEN.set(None);
        assert!(result.is_err(), "{canary:?} survived");
    }

    fn saying(name: &'static str, value: u64) -> Presence {
        let counters = vec![(name.into(), value)];
        let mut server = Presence { unanswered: 1, ..Presence::default() };
        let whole = Status { host_up: true, counters, ..Status::default() };
        server.hear(&protocol::brief_status::of(&whole), 1, Instant::now());
        server
    }

    fn syncing(ms: u64) -> Presence {
        saying("host_sync_ms", ms)
    }

    fn confirmed_ms(servers: &[Presence]) -> Option<u128> {
        confirmed(servers.iter(), 1, Instant::now() + PATIENCE).map(|time| time.as_millis())
    }

    #[test]
    fn z10_a_liar_neither_feigns_slow_disks_nor_hides_them() {
        catches(Canary::TrustsOne, || {
            assert_eq!(confirmed_ms(&[1500, 0, 1500].map(syncing)), Some(1500));
            assert_eq!(confirmed_ms(&[2, u64::MAX, 1].map(syncing)), Some(2));
            assert_eq!(confirmed_ms(&[saying("lag_ms", u64::MAX), syncing(1)]), Some(1));
        });
    }

    #[test]
    fn z10_a_liar_cannot_feign_a_change_of_generation() {
        catches(Canary::OneShowsAChange, || {
            let sealed = |next: [u64; 3]| is_changing(&next.map(|id| saying(SEALED_FOR, id)), 1);
            assert!(sealed([7, 0, 7]) && !sealed([0, 7, 0]));
        });
    }

    #[test]
    fn z10_one_slow_disk_counts_if_the_quorum_needs_it() {
        catches(Canary::OwnDiskOnly, || {
            assert_eq!(confirmed_ms(&[syncing(3000), saying("lag_ms", 3000)]), Some(1500));
        });
    }

    #[test]
    fn z10_a_server_that_is_silent_or_cut_off_is_not_there() {
        catches(Canary::CountsCutOff, || {
            let silent = Presence { silent_since: Some(Instant::now()), ..syncing(1) };
            for absent in [silent, saying("host_connected_to", 0), saying("host_still_ms", 6000)] {
                assert_eq!(confirmed_ms(&[syncing(1), absent]), None);
            }
        });
    }
}
