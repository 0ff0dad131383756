//! One process with a shared key. Its servers' messages go in, and its own come out. It runs the
//! production session, and for a watch that of the coordination service too.

use std::collections::{BTreeMap, VecDeque};

use coordination::session::{self as service, Call, Handle, Session};
use coordination::{
    Batch, DEFAULT_SPACE, Key, Put, Range, Reply, Request, Revision, SpaceRequest, key,
};
use protocol::client_session::{ClientSession, Fallback, Input, Output, SessionConfig, Ticket};
use protocol::guest::Connection;
use protocol::messages::ToServer;
use protocol::news::{News, Tally};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{ClientId, Micros, OrderNumber, ServerId};
use testing::keys::{CLUSTER, order_keys, signing_key};

/// So long that a watcher's lane is idle between two renewals.
const LEASE: Micros = Micros::from_ms(300_000);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Command,
    Watcher,
    /// A program of a release without lanes.
    WithoutLane,
}

/// What a process has learned of one of its writes.
pub(crate) enum Outcome {
    Answered(Vec<u8>, OrderNumber),
    Failed(String),
}

pub(crate) struct Process {
    pub(crate) number: usize,
    pub(crate) key: ClientId,
    pub(crate) session: ClientSession,
    /// By server: the open connection.
    pub(crate) connections: Vec<Option<Connection>>,
    pub(crate) is_cut_off: bool,
    /// It has been cut off, so its lane may have been closed under its requests.
    pub(crate) was_cut_off: bool,
    pub(crate) outbox: Vec<(ServerId, ToServer)>,
    pub(crate) outcomes: Vec<Outcome>,
    /// Payloads that wait for room, with the watcher's call if they are its.
    backlog: VecDeque<(Option<Call>, Vec<u8>)>,
    in_flight: BTreeMap<Ticket, (Option<Call>, Vec<u8>)>,
    last_ticket: u64,
    writes: u64,
    tally: Tally,
    watcher: Option<Session>,
    /// While the watch runs: the revision of the last change that it has seen.
    seen: Option<Revision>,
    /// The watch has been asked for.
    has_begun: bool,
}

/// The key that watchers watch.
pub(crate) fn watched() -> Key {
    key!["watched"]
}

pub(crate) fn put(key: Key, value: String) -> Vec<u8> {
    let batch = Batch::default().then(Put::new(key, value));
    Request::Space(DEFAULT_SPACE.to_owned(), SpaceRequest::Batch(batch)).encode()
}

/// The process and the number of a write with this payload.
pub(crate) fn writer_of(payload: &[u8]) -> Option<(usize, u64)> {
    let text = String::from_utf8_lossy(payload);
    let mut words = text.split_once("write ")?.1.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

impl Process {
    pub(crate) fn new(
        (number, key, kind): (usize, ClientId, Kind),
        (n, signs): (usize, bool),
        (now, clock): (Micros, u64),
        rng: &mut ChaCha8Rng,
    ) -> Process {
        let config = SessionConfig {
            client: key,
            n,
            f: n / 2,
            cluster: CLUSTER,
            order_keys: order_keys(key, n),
            signing: signing_key(key),
            signs,
            session: clock,
            leap: 1,
            resend: Micros::from_ms(300),
            fetch: Micros::from_ms(20),
            note_every: Micros(u64::MAX),
            rate: 0,
            max_in_flight: 64,
            max_payload_bytes: 4096,
        };
        let mut process = Process {
            number,
            key,
            session: match kind {
                Kind::WithoutLane => ClientSession::new(config),
                _ => ClientSession::in_lane(config, rng.random(), Fallback::Refuse),
            },
            connections: vec![None; n],
            is_cut_off: false,
            was_cut_off: false,
            outbox: Vec::new(),
            outcomes: Vec::new(),
            backlog: VecDeque::new(),
            in_flight: BTreeMap::new(),
            last_ticket: 0,
            writes: 0,
            tally: Tally::new(n),
            watcher: (kind == Kind::Watcher).then(|| Session::new(rng.random(), LEASE)),
            seen: None,
            has_begun: false,
        };
        let space = DEFAULT_SPACE.to_owned();
        process.watch(now, service::Input::Lease { lease: Handle(1), space, ttl: LEASE });
        process.write(1);
        process
    }

    pub(crate) fn write(&mut self, requests: u64) {
        for _ in 0..requests {
            self.writes += 1;
            let key = if self.writes.is_multiple_of(7) { watched() } else { key!["other"] };
            let value = format!("write {} {} ", self.number, self.writes);
            self.backlog.push_back((None, put(key, value)));
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.backlog.is_empty() || !self.in_flight.is_empty()
    }

    pub(crate) fn describe(&self) -> String {
        let (unsent, unanswered) = (self.backlog.len(), Vec::from_iter(self.session.unanswered()));
        format!("{unsent} requests are unsent, its watch is at {:?}; {unanswered:?}", self.seen)
    }

    pub(crate) fn has_missed(&self, revision: Revision) -> bool {
        self.seen.is_some_and(|seen| seen < revision)
    }

    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        let watcher = self.watcher.as_ref().and_then(Session::next_deadline);
        self.session.next_deadline().into_iter().chain(watcher).min()
    }

    pub(crate) fn step(&mut self, now: Micros, input: Input) {
        if let Input::Disconnected(server) = input {
            self.tally.forget(server);
        }
        let mut outputs = Vec::new();
        self.session.step(now, input, &mut outputs);
        self.apply(now, outputs);
    }

    pub(crate) fn hear(&mut self, now: Micros, server: ServerId, news: News) {
        if self.tally.hear(server, news) {
            self.watch(now, service::Input::News(self.tally.believed().clone()));
        }
    }

    /// G8: continues with the `n` servers of the next generation.
    pub(crate) fn follow(&mut self, now: Micros, cluster: ClusterId, n: usize) {
        self.session.follow(now, cluster, order_keys(self.key, n));
        self.tally = Tally::new(n);
        self.outbox.clear();
    }

    /// Runs its timers, and submits what there is room for.
    pub(crate) fn act(&mut self, now: Micros) {
        self.step(now, Input::Tick);
        self.watch(now, service::Input::Timer);
        let mut outputs = Vec::new();
        // Before the switch, it tries again.
        let _ = self.session.want_room(now, self.backlog.len(), &mut outputs);
        let requests = std::iter::from_fn(|| {
            let (call, payload) = self.backlog.pop_front()?;
            self.last_ticket += 1;
            self.in_flight.insert(Ticket(self.last_ticket), (call, payload.clone()));
            Some((Ticket(self.last_ticket), payload))
        });
        self.session.broadcast_together(now, requests, &mut outputs);
        self.apply(now, outputs);
    }

    pub(crate) fn close(&mut self, now: Micros) {
        let mut outputs = Vec::new();
        self.session.close(now, &mut outputs);
        self.apply(now, outputs);
    }

    fn apply(&mut self, now: Micros, outputs: Vec<Output>) {
        for output in outputs {
            let (ticket, result) = match output {
                Output::Send(server, message) => {
                    self.outbox.push((server, message));
                    continue;
                }
                Output::Done { ticket, order, reply, .. } => (ticket, Ok((order, reply))),
                Output::Failed { ticket, why } => (ticket, Err(why)),
            };
            let (call, payload) = self.in_flight.remove(&ticket).expect("a request has one result");
            self.outcomes.push(match &result {
                Ok((order, _)) => Outcome::Answered(payload, *order),
                Err(why) => Outcome::Failed(format!("{why:?}")),
            });
            let Some(call) = call else { continue };
            let decode =
                |(order, reply): (_, Option<Vec<u8>>)| Some((order, Reply::decode(&reply?).ok()?));
            self.watch(
                now,
                match result.ok().and_then(decode) {
                    Some((order, reply)) => service::Input::Replied { call, order, reply },
                    None => service::Input::Failed { call, maybe_ordered: true },
                },
            );
        }
    }

    fn watch(&mut self, now: Micros, input: service::Input) {
        let mut outputs = Vec::new();
        let Some(watcher) = &mut self.watcher else { return };
        watcher.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                service::Output::Send { call, request } => {
                    self.backlog.push_back((Some(call), request.encode()));
                }
                service::Output::Valid { lease, .. }
                    if !std::mem::replace(&mut self.has_begun, true) =>
                {
                    let (id, range) = (Handle(2), Range::from(watched()));
                    self.watch(
                        now,
                        service::Input::Watch { id, lease, range, from: None, old: false },
                    );
                }
                service::Output::Started { revision, .. } => {
                    self.seen = self.seen.max(Some(revision))
                }
                service::Output::Changes { events, .. } => {
                    self.seen = self.seen.max(events.last().map(|event| event.at.revision));
                }
                service::Output::Stopped { .. } => self.seen = None,
                _ => {}
            }
        }
    }
}
