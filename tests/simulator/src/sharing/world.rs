//! The servers, the processes and the payload network between them. Scenes call its methods, and
//! violations end up in its report.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;

use coordination::{Reply, Revision};
use protocol::application::Bytes;
use protocol::client_session::Input;
use protocol::lanes::{Control, FIRST_LANE, OVER, Token, is_lane};
use protocol::messages::{Body, OrderMessage, ToClient, ToServer};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, Micros, OrderId, ServerId};
use testing::guests::{self, Guests};
use testing::hosts::id;
use testing::keys::order;

use super::checks::Checks;
use crate::Report;
use crate::plan::ms;
use crate::stepped::Level;
use crate::stepped::journal::Journal;
use crate::stepped::network::{FIRST_CONNECTION, Network, Received};
use crate::stepped::process::{self, Kind, Process};

/// `T_change`. It does not grow.
pub(super) const CHANGE: Micros = Micros::from_ms(600);
/// The longest step of time. Hosts must hear each other within `T_change`.
const LONGEST_STEP: Micros = Micros::from_ms(250);

enum Frame {
    ToServer(ClientId, ToServer),
    ToClient(Received),
}

/// The frames of one direction of a connection, each with its time of arrival.
type Line = VecDeque<(Micros, Frame)>;

pub(super) struct World {
    pub(super) rng: ChaCha8Rng,
    pub(super) guests: Guests,
    pub(super) processes: Vec<Process>,
    /// The compromised guest.
    pub(super) liar: usize,
    /// The first copy of each request that a process has sent.
    pub(super) sent: BTreeMap<OrderId, OrderMessage>,
    /// No further faults happen.
    pub(super) is_calm: bool,
    /// By connection and server, and whether the line leads to the server.
    lines: BTreeMap<(u64, usize, bool), Line>,
    /// The process that is cut off once a write of its has left.
    pub(super) doomed: Option<usize>,
    network: Network,
    signs: bool,
    started: usize,
    next_connection: u64,
    checks: Checks,
    journal: Journal,
}

impl World {
    pub(super) fn new(seed: u64, f: usize, level: Level, mut rng: ChaCha8Rng) -> World {
        let mut shape = guests::roomy(f);
        (shape.limits.ring_bytes, shape.limits.write_ring_bytes) = (1 << 17, 1 << 17);
        (shape.exchange, shape.lease_clock) = (Micros::from_ms(25), true);
        let mut config = guests::config(&shape);
        (config.replica.change, config.replica.change_cap) = (CHANGE, CHANGE);
        (config.replica.window, config.replica.orders_per_batch) = (4, 150);
        World {
            guests: Guests::running(shape, config, level.service()),
            network: Network::new(shape.n),
            processes: Vec::new(),
            liar: [0, 0, 1, 2][rng.random_range(0..4)],
            sent: BTreeMap::new(),
            is_calm: false,
            lines: BTreeMap::new(),
            doomed: None,
            signs: rng.random_bool(0.03),
            started: 0,
            next_connection: FIRST_CONNECTION,
            checks: Checks::default(),
            journal: Journal::new("sharing", seed).at_level(level),
            rng,
        }
    }

    pub(super) fn now(&self) -> Micros {
        self.guests.now()
    }

    pub(super) fn sequencer(&self) -> usize {
        self.guests.status(0).0.sequencer(self.guests.n()).index()
    }

    pub(super) fn count(&mut self, what: &'static str) {
        self.journal.count(self.now(), what);
    }

    /// Records the first violation.
    pub(super) fn fail(&mut self, why: String) {
        self.journal.fail(self.now(), &why);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.journal.has_failed()
    }

    pub(super) fn into_report(self) -> Report {
        self.journal.finish(self.guests.now(), [self.guests.report(0)])
    }

    /// Starts a process on a machine whose clock may be wrong by minutes.
    pub(super) fn start(&mut self, key: ClientId, kind: Kind) {
        self.count("process started");
        self.started += 1;
        let skew = [0, 0, -300_000_000, 300_000_000][self.rng.random_range(0..4)];
        let time = (self.now(), self.guests.hosts.now.wall.0.saturating_add_signed(skew));
        let cluster = (self.guests.n(), self.signs);
        self.processes.push(Process::new((self.started, key, kind), cluster, time, &mut self.rng));
    }

    /// Ends a process. What it has sent may still arrive.
    pub(super) fn stop(&mut self, index: usize, closes: bool) {
        self.count(if closes { "process ended" } else { "process crashed" });
        if closes {
            let now = self.now();
            self.processes[index].close(now);
            self.send_outbox(index);
        }
        for connection in self.processes.remove(index).connections.into_iter().flatten() {
            self.network.close(&mut self.guests, connection);
        }
    }

    pub(super) fn break_connections(&mut self, index: usize) {
        self.count("connections broken");
        (0..self.guests.n()).for_each(|server| self.disconnect(index, server));
    }

    fn disconnect(&mut self, index: usize, server: usize) {
        let (now, process) = (self.now(), &mut self.processes[index]);
        if let Some(connection) = process.connections[server].take() {
            self.network.close(&mut self.guests, connection);
            self.lines.remove(&(connection, server, false));
            process.step(now, Input::Disconnected(id(server)));
        }
    }

    pub(super) fn restart_guest(&mut self) {
        self.count("guest restarted");
        let server = self.rng.random_range(0..self.guests.n());
        (0..self.processes.len()).for_each(|index| self.disconnect(index, server));
        self.guests.restart_guest(server);
        self.guests.settle();
        let restored = self.guests.hosts.first(server).iter().any(|first| *first > 0);
        self.journal.report.section6.restored += u64::from(restored);
    }

    pub(super) fn cut_off_after_next_request(&mut self, index: usize) {
        self.processes[index].write(3);
        self.doomed = Some(self.processes[index].number);
    }

    pub(super) fn send_to_sequencer(&mut self, request: OrderMessage) {
        self.guests.send(self.sequencer(), request);
    }

    /// Sends the `OPEN` of a process that is not simulated, for this session or a new one.
    pub(super) fn open_for_stranger(
        &mut self,
        key: ClientId,
        session: Option<u64>,
    ) -> (u64, Token) {
        let fresh = FIRST_LANE + self.guests.hosts.now.wall.0 + self.rng.random_range(0..1 << 20);
        let (session, token) = (session.unwrap_or(fresh), self.rng.random());
        let window = if self.rng.random_bool(0.03) { 200 } else { 1 };
        let open = Control { token, window }.encode();
        self.send_to_sequencer(order(self.guests.n(), key.0, session, 1, &open));
        (session, token)
    }

    /// Lets client 0 write the watched key. Returns the revision, if it was answered at once.
    pub(super) fn change_watched_key(&mut self) -> Option<Revision> {
        let (session, payload) = (self.now().0, process::put(process::watched(), "last".into()));
        self.guests.send_all(&order(self.guests.n(), 0, session, 1, &payload));
        self.guests.settle();
        let reply = self.reply_to(ClientId(0), session);
        self.run_for(Micros::from_ms(100));
        Some(Reply::decode(&reply?).ok()?.revision)
    }

    /// The reply to a session that a guest has just sent.
    fn reply_to(&self, client: ClientId, session: u64) -> Option<Bytes> {
        let to_it = self.guests.received.iter().filter(|((to, _), _)| *to == client);
        to_it.flat_map(|(_, said)| said).find_map(|said| match said {
            ToClient::Reply(reply) if reply.session == session => match &reply.body {
                Body::Here(bytes) => Some(bytes.clone()),
                _ => None,
            },
            _ => None,
        })
    }

    pub(super) fn run_for(&mut self, time: Micros) {
        let end = self.now().plus(time);
        while !self.has_failed() {
            self.turn();
            if self.now() >= end {
                return;
            }
            let frames = self.lines.values().filter_map(|line| Some(line.front()?.0));
            let timers = self.processes.iter().filter_map(Process::next_deadline);
            let next = frames.chain(timers).fold(end, Ord::min).since(self.now());
            self.guests.hosts.pass(next.clamp(Micros::from_ms(5), LONGEST_STEP));
        }
    }

    fn turn(&mut self) {
        self.journal.report.steps += 1;
        self.move_frames();
        self.guests.settle();
        self.queue_answers();
        let now = self.now();
        for index in 0..self.processes.len() {
            self.connect(index);
            self.processes[index].act(now);
            self.send_outbox(index);
        }
        if let Err(why) = self.checks.check(&self.guests, &mut self.processes, self.liar) {
            self.fail(why);
        }
    }

    fn connect(&mut self, index: usize) {
        let (now, process) = (self.now(), &mut self.processes[index]);
        for server in 0..process.connections.len() {
            if process.connections[server].is_none() && !process.is_cut_off {
                self.next_connection += 1;
                process.connections[server] = Some(self.next_connection);
                self.network.open(&mut self.guests, server, self.next_connection, process.key);
                process.step(now, Input::Connected(id(server)));
            }
        }
    }

    fn queue(&mut self, line: (u64, usize, bool), frame: Frame) {
        let delay = if self.is_calm { Micros(0) } else { ms(&mut self.rng, 0, 20) };
        let at = self.now().plus(delay);
        self.lines.entry(line).or_default().push_back((at, frame));
    }

    fn send_outbox(&mut self, index: usize) {
        let (key, mut has_written) = (self.processes[index].key, false);
        for (server, message) in take(&mut self.processes[index].outbox) {
            let Some(connection) = self.processes[index].connections[server.index()] else {
                continue;
            };
            if let ToServer::Order(request) = &message {
                has_written |= process::writer_of(&request.payload).is_some();
                if self.sent.insert(request.id, request.clone()).is_none() {
                    self.maybe_collide(request.id);
                }
            }
            self.queue((connection, server.index(), true), Frame::ToServer(key, message));
        }
        let process = &mut self.processes[index];
        if has_written && self.doomed.take_if(|number| *number == process.number).is_some() {
            (process.is_cut_off, process.was_cut_off) = (true, true);
            self.break_connections(index);
        }
    }

    /// Another process has chosen the same session, is faster, and writes at once.
    fn maybe_collide(&mut self, OrderId { client, session, count }: OrderId) {
        if is_lane(session) && count == 1 && !self.is_calm && self.rng.random_bool(0.15) {
            self.count("two processes chose one session");
            let (_, token) = self.open_for_stranger(client, Some(session));
            self.guests.settle();
            let is_its = |reply: Bytes| reply.starts_with(&token);
            if !self.reply_to(client, session).is_some_and(is_its) {
                return;
            }
            let write = process::put(coordination::key!["other"], "a stranger's".into());
            for count in 2..self.rng.random_range(3..9) {
                self.send_to_sequencer(order(self.guests.n(), client.0, session, count, &write));
            }
        }
    }

    fn owner(&self, connection: u64, server: usize) -> Option<usize> {
        let has_it = |it: &Process| it.connections[server] == Some(connection);
        self.processes.iter().position(has_it)
    }

    fn move_frames(&mut self) {
        let now = self.now();
        for ((connection, server, to_server), mut line) in take(&mut self.lines) {
            let owner = self.owner(connection, server);
            let due = line.iter().take_while(|(at, _)| *at <= now).count();
            for (_, frame) in line.drain(..due) {
                match (frame, owner.map(|index| &mut self.processes[index])) {
                    (Frame::ToServer(key, message), _) => {
                        self.network.deliver(&mut self.guests, server, (connection, key), message);
                    }
                    (Frame::ToClient(Received::Message(message)), Some(process)) => {
                        process.step(now, Input::FromServer(id(server), message));
                    }
                    (Frame::ToClient(Received::News(news)), Some(process)) => {
                        process.hear(now, id(server), news)
                    }
                    (Frame::ToClient(Received::Answer(_)), _) => unreachable!("nobody queries"),
                    (_, None) => {}
                }
            }
            if !line.is_empty() {
                self.lines.insert((connection, server, to_server), line);
            }
        }
    }

    fn queue_answers(&mut self) {
        for (connection, server, frame) in self.network.take_frames(&mut self.guests) {
            let told = match frame {
                Received::Message(truth) => Received::Message(self.maybe_lie(server, truth)),
                other => other,
            };
            self.queue((connection, server.index(), false), Frame::ToClient(told));
        }
    }

    fn maybe_lie(&mut self, server: ServerId, truth: ToClient) -> ToClient {
        if server.index() != self.liar || self.is_calm || !self.rng.random_bool(0.2) {
            return truth;
        }
        self.count("false answer");
        match (truth, self.rng.random_bool(0.5)) {
            (ToClient::Reply(reply), true) => {
                ToClient::Stale { session: reply.session, count: OVER }
            }
            (ToClient::Reply(mut reply), false) => {
                let granted = Control { token: self.rng.random(), window: 200 }.encode();
                (reply.digest, reply.body) = (Digest::of(&[&granted]), Body::Here(granted.into()));
                ToClient::Reply(reply)
            }
            (_, true) => ToClient::Stale { session: u64::MAX - 1, count: 0 },
            (_, false) => ToClient::Stale { session: 1, count: 1 },
        }
    }
}
