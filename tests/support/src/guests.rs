//! A test cluster of production guests and hosts in one thread. A test sends requests and advances
//! time, and then inspects the replies and each guest's state.
//!
//! The payload network has no delay. Guests are identified by server number. To simulate a
//! Byzantine guest, [kill](Guests::kill_guest) it and write its records with [`Guests::forge`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use protocol::application::{Application, Log};
use protocol::guest::port::{self, Connections, Driver, Port, Watch};
use protocol::guest::{Action, Config, Connection, Event, Guest};
use protocol::limits::PIECE_BYTES;
use protocol::messages::{self, OrderMessage, Status, ToClient, ToGuest, ToServer};
use protocol::news::News;
use protocol::queries::{AnswerFrame, NamedAnswer, QueryFrame};
use protocol::replica::{self, Lookup, Replica};
use protocol::signing::Verifier;
use protocol::snapshot::Snapshot;
use protocol::transfer;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, Seq, ServerId, Term};
use shared_registers::limits::{MAX_ORDERS_PER_BATCH, RegisterLimits};
use shared_registers::record::{Body, Record};

use crate::bodies::encoded;
use crate::hosts::{Hosts, Shape, id};
use crate::invariants::CheckSchedule;
use crate::keys::{CLUSTER, publics};
use crate::memory::{FaultyWords, Memory};

/// The initial `T_change`.
pub const CHANGE_MS: u64 = 100;
/// A host counts as down after its link is broken for this long.
pub const HOST_DOWN_MS: u64 = 20;
/// Maximum number of rounds to become idle. This is far more than the number of records.
const ROUNDS: usize = 10_000;

/// `2f + 1` hosts with large rings.
pub fn roomy(f: usize) -> Shape {
    let (ring_bytes, write_ring_bytes) = (1 << 23, 1 << 22);
    let limits = RegisterLimits { max_payload_bytes: 4096, ring_bytes, write_ring_bytes };
    let (n, exchange) = (2 * f + 1, Micros::from_ms(10));
    Shape {
        cluster: CLUSTER,
        n,
        clients: 4,
        limits,
        exchange,
        durable: false,
        lease_clock: false,
        words: FaultyWords::new,
    }
}

/// The guest configuration for hosts of this shape. Set `me` for each guest.
pub fn config(shape: &Shape) -> Config {
    let replica = replica::Config {
        me: ServerId(0),
        n: shape.n,
        clients: shape.clients,
        cluster: shape.cluster,
        max_payload_bytes: shape.limits.max_payload_bytes,
        window: 16,
        checkpoint_weight: shape.limits.checkpoint_weight(),
        soft_batch_bytes: shape.limits.soft_batch_bytes(),
        orders_per_batch: MAX_ORDERS_PER_BATCH,
        change: Micros::from_ms(CHANGE_MS),
        change_cap: Micros::from_ms(64 * CHANGE_MS),
        host_down: Micros::from_ms(HOST_DOWN_MS),
        signatures: false,
        retain_messages: 10_000,
        retain_bytes: 1 << 24,
    };
    Config {
        replica,
        verifier: Verifier::new(shape.cluster, publics(shape.clients)),
        exchange: shape.exchange,
        silence: Micros::from_ms(200),
        records_at_once: 1024,
        stores: false,
    }
}

/// What a guest has besides its registers.
#[derive(Default)]
struct GuestSlot {
    /// `None` if the guest is down or the test plays its part.
    guest: Option<Guest<'static>>,
    /// The snapshots that the guest waits to have stored, oldest first.
    storing: VecDeque<Arc<Snapshot>>,
    /// The snapshots on its disk.
    stored: Vec<Arc<Snapshot>>,
    checks: CheckSchedule,
}

/// Guests and their hosts.
pub struct Guests {
    /// The hosts.
    pub hosts: Hosts,
    /// What each client got from each server, in the order in which it came.
    pub received: BTreeMap<(ClientId, ServerId), Vec<ToClient>>,
    /// The news that each client got from each server, likewise.
    pub news: BTreeMap<(ClientId, ServerId), Vec<News>>,
    /// The answers to queries, each with its connection and server.
    pub answers: Vec<(Connection, ServerId, AnswerFrame)>,
    /// The answers to queries that have asked for the state's name, each with its server.
    pub named_answers: Vec<(ServerId, NamedAnswer)>,
    /// The subscriptions and fetches that were refused because the order is private (N3).
    pub refused: Vec<(ClientId, ServerId)>,
    /// A guest that ignores all requests of a session, as a compromised one may.
    pub ignored: Option<(usize, u64)>,
    /// How long a step takes in which a replica delivers requests. The guest's next turn has the
    /// hosts' time again, so let that much time pass before it.
    pub execution_time: Micros,
    application: fn() -> Box<dyn Application>,
    config: Config,
    slots: Vec<GuestSlot>,
}

/// A driver that only collects. Its actions reach other guests when the port is done.
#[derive(Default)]
struct Collector {
    actions: Vec<Action>,
    answers: Vec<(Connection, AnswerFrame)>,
    named_answers: Vec<NamedAnswer>,
    /// Whether the guest has read or written a record.
    used_registers: bool,
    execution_time: Micros,
    delivered: OrderNumber,
}

impl Driver for Collector {
    fn execute(&mut self, action: Action) -> Option<Event<'static>> {
        self.actions.push(action);
        None
    }

    fn answer_query(&mut self, to: Connection, named: &NamedAnswer) -> bool {
        let NamedAnswer { answer, state, .. } = named;
        if named.number() != answer.number {
            self.named_answers.push(named.clone());
            return true;
        }
        assert_eq!(*state, None, "these clients do not ask for the state's name (U20)");
        self.answers.push((to, answer.clone()));
        true
    }

    /// These hosts never sleep.
    fn ring(&mut self) {}

    fn after_write(&mut self, _: Seq) {
        self.used_registers = true;
    }
}

impl Watch for Collector {
    fn before(&mut self, _: &Record<'_>) {
        self.used_registers = true;
    }

    fn after(&mut self, now: Micros, replica: &Replica, _: port::Results<'_, '_>) -> Micros {
        let before = std::mem::replace(&mut self.delivered, replica.last_delivered());
        if before == self.delivered { now } else { now.plus(self.execution_time) }
    }
}

impl Connections for Collector {
    fn is_open(&self, _: Connection) -> bool {
        true
    }

    fn has_room(&self, _: Connection) -> bool {
        true
    }

    fn send(&mut self, to: Connection, message: ToClient) {
        self.execute(Action::Reply(to, message));
    }
}

impl Guests {
    /// Starts `2f + 1` servers that are ready for requests.
    pub fn new(f: usize) -> Guests {
        let shape = roomy(f);
        Guests::with(shape, config(&shape))
    }

    /// Like [`Self::new`], with the given shape and configuration.
    pub fn with(shape: Shape, config: Config) -> Guests {
        Guests::running(shape, config, || Box::new(Log))
    }

    /// Like [`Self::with`], with the given application.
    pub fn running(
        shape: Shape,
        config: Config,
        application: fn() -> Box<dyn Application>,
    ) -> Guests {
        let mut this = Guests::down(Hosts::connected(shape), config, application);
        (0..shape.n).for_each(|i| this.restart_guest(i));
        this.settle();
        this
    }

    /// Guests of these hosts. None of them has [started](Self::restart_guest) yet.
    pub fn down(hosts: Hosts, config: Config, application: fn() -> Box<dyn Application>) -> Guests {
        let slots = (0..hosts.shape.n).map(|_| GuestSlot::default()).collect();
        let (received, news, answers, refused, ignored) = Default::default();
        Guests {
            hosts,
            named_answers: Vec::new(),
            execution_time: Micros(0),
            received,
            news,
            answers,
            refused,
            ignored,
            application,
            config,
            slots,
        }
    }

    /// The number of servers.
    pub fn n(&self) -> usize {
        self.slots.len()
    }

    /// What time it is for all guests.
    pub fn now(&self) -> Micros {
        self.hosts.now.mono
    }

    /// A guest that is up.
    pub fn guest(&self, i: usize) -> &Guest<'static> {
        self.slots[i].guest.as_ref().expect("the guest is down")
    }

    /// Like [`Self::guest`], to change its settings.
    pub fn guest_mut(&mut self, i: usize) -> &mut Guest<'static> {
        self.slots[i].guest.as_mut().expect("the guest is down")
    }

    /// The replica of guest `i`.
    pub fn replica(&self, i: usize) -> &Replica {
        self.guest(i).replica().expect("the guest is still catching up")
    }

    /// The guests that are up.
    pub fn live(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.n()).filter(|i| self.slots[*i].guest.is_some())
    }
}

/// Crashes, restarts and forged records.
impl Guests {
    /// Stops a guest, to simulate a crash or a takeover by an attacker.
    pub fn kill_guest(&mut self, i: usize) {
        self.slots[i].guest = None;
    }

    /// Crashes a host and its guest.
    pub fn kill_host(&mut self, i: usize) {
        self.kill_guest(i);
        self.hosts.crash(i);
    }

    /// Replaces a guest with a fresh one (P6), which reads all available records.
    pub fn restart_guest(&mut self, i: usize) {
        self.hosts.admit(i);
        self.hosts.spread();
        self.hosts.restart_guest(i);
        let mut config = self.config.clone();
        config.replica.me = id(i);
        let guest = port::start(config, Box::new(self.application), self.hosts.guest(i));
        (self.slots[i].guest, self.slots[i].storing) = (Some(guest), VecDeque::new());
        while self.read(i) {}
    }

    /// Writes a body in place of guest `i`.
    pub fn forge(&mut self, i: usize, body: &Body<'_>) {
        let next = Seq(self.hosts.copied(i, i) + 1);
        self.forge_at(i, next, &encoded(body));
    }

    /// Like [`Self::forge`], with arbitrary bytes and position.
    pub fn forge_at(&mut self, i: usize, seq: Seq, bytes: &[u8]) {
        let registers = self.hosts.guest(i);
        let _ = registers.drop_notice();
        registers.write(seq, bytes).expect("the write file has room");
        self.hosts.admit(i);
        self.hosts.spread();
    }
}

/// Scheduling and time.
impl Guests {
    /// Runs rounds until the cluster is idle. No time passes.
    pub fn settle(&mut self) {
        let comes_to_rest = (0..ROUNDS).any(|_| !self.round());
        assert!(comes_to_rest, "the cluster never becomes idle");
    }

    /// Gives every host and guest one turn. Returns whether anything happened.
    pub fn round(&mut self) -> bool {
        let mut any = self.hosts_round();
        for i in 0..self.n() {
            any |= self.turn(i);
        }
        any
    }

    fn hosts_round(&mut self) -> bool {
        let admitted = (0..self.n()).fold(false, |any, i| any | self.hosts.admit(i));
        self.hosts.spread() | admitted
    }

    /// Like [`Self::settle`], but a guest sleeps until its host rings. Returns how often each guest
    /// woke up.
    pub fn settle_by_ringing(&mut self) -> Vec<u32> {
        let mut looks = vec![0; self.n()];
        (0..self.n()).for_each(|i| self.doze(i));
        for _ in 0..ROUNDS {
            let mut any = self.hosts_round();
            for (i, looks) in looks.iter_mut().enumerate() {
                if self.hosts.servers[i].host.as_mut().is_some_and(|host| host.must_ring()) {
                    (any, *looks) = (true, *looks + 1);
                    self.turn(i);
                    self.doze(i);
                }
            }
            if !any {
                return looks;
            }
        }
        panic!("the cluster never becomes idle");
    }

    /// Puts a guest to sleep after it has handled the records that it waits for.
    fn doze(&mut self, i: usize) {
        while let Some(guest) = &self.slots[i].guest {
            let (wanted, registers) = (guest.wanted(), &mut self.hosts.servers[i].guest);
            registers.doze(wanted);
            if !registers.has_news(wanted) {
                return;
            }
            self.turn(i);
        }
    }

    /// Gives a guest a whole turn. Returns whether it did anything.
    pub fn turn(&mut self, i: usize) -> bool {
        self.drive(i, |port, driver| {
            let turn = port.turn(true, driver).expect("a claimed snapshot is valid");
            assert_eq!(turn.damaged, None, "a host exposed a damaged record");
            turn.more
        })
    }

    /// A turn in which the guest reads but does not act. Returns whether there was anything.
    pub fn read(&mut self, i: usize) -> bool {
        self.drive(i, |port, driver| {
            let read = port.read(driver).expect("a claimed snapshot is valid");
            assert_eq!(read.damaged, None, "a host exposed a damaged record");
            port.finish_turn(driver) || read.more
        })
    }

    /// A turn in which the guest acts but does not read. Returns whether it did anything.
    pub fn act(&mut self, i: usize) -> bool {
        self.drive(i, |port, driver| {
            port.act(true);
            port.finish_turn(driver)
        })
    }

    /// Does `work` with a guest that is up, and applies its actions. Returns whether the guest did
    /// anything, or `work` says that it has more to do.
    fn drive(
        &mut self,
        i: usize,
        work: impl FnOnce(&mut Port<'_, 'static, Memory, Memory>, &mut Collector) -> bool,
    ) -> bool {
        let (now, mut driver, mut out) = (self.now(), Collector::default(), Vec::new());
        let GuestSlot { guest: Some(guest), checks, .. } = &mut self.slots[i] else { return false };
        driver.execution_time = self.execution_time;
        driver.delivered = guest.replica().map(Replica::last_delivered).unwrap_or_default();
        let more = work(&mut Port::new(now, guest, self.hosts.guest(i), &mut out), &mut driver);
        assert!(out.is_empty(), "actions are left after the turn: {out:?}");
        if checks.is_due() {
            guest.check_invariants();
        }
        self.answers.extend(driver.answers.into_iter().map(|(to, answer)| (to, id(i), answer)));
        self.named_answers.extend(driver.named_answers.into_iter().map(|named| (id(i), named)));
        self.apply_actions(i, driver.actions) || driver.used_registers || more
    }

    /// Stops checking the invariants of a server's guests, for a test that damages their state.
    pub fn stop_checking(&mut self, i: usize) {
        self.slots[i].checks = CheckSchedule::NEVER;
    }

    /// Time passes, a millisecond at a time.
    pub fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            self.hosts.pass(Micros::from_ms(1));
            self.settle();
        }
    }

    /// Time passes until `done`, at most `ms`; returns how many milliseconds it took.
    pub fn pass_until(&mut self, ms: u64, done: impl Fn(&Guests) -> bool) -> u64 {
        for passed in 0..ms {
            self.settle();
            if done(self) {
                return passed;
            }
            self.pass(1);
        }
        panic!(
            "timed out after {ms} ms: {:?}",
            self.live().map(|i| self.status(i)).collect::<Vec<_>>()
        );
    }
}

/// The payload network, and the guests' disks.
impl Guests {
    /// Passes an event to a guest, if it is up, and finishes its turn. Returns whether the guest
    /// did anything.
    pub fn step(&mut self, i: usize, event: Event<'_>) -> bool {
        if let Event::Client(_, _, ToServer::Order(order))
        | Event::Guest(_, _, ToGuest::Forward(order)) = &event
            && self.ignored == Some((i, order.id.session))
        {
            return false;
        }
        self.drive(i, |port, driver| {
            port.receive(event, driver);
            port.finish_turn(driver)
        })
    }

    /// Passes a client's message to a guest.
    pub fn send_from_client(&mut self, to: usize, client: ClientId, message: ToServer) {
        self.step(to, Event::Client(Connection::from(client.0), client, message));
    }

    /// A client's request reaches a guest.
    pub fn send(&mut self, to: usize, order: OrderMessage) {
        self.send_from_client(to, order.id.client, ToServer::Order(order));
    }

    /// Sends a request to all guests.
    pub fn send_all(&mut self, order: &OrderMessage) {
        (0..self.n()).for_each(|to| self.send(to, order.clone()));
    }

    /// Asks a guest for the bytes of a reply.
    pub fn fetch_reply(&mut self, to: usize, OrderId { client, session, count }: OrderId) {
        self.send_from_client(to, client, ToServer::FetchReply { session, count });
    }

    /// Passes a client's query to a guest, if it is up.
    pub fn query(&mut self, to: usize, from: (Connection, ClientId), query: &QueryFrame) {
        self.drive(to, |port, driver| {
            port.query(from, (query, true), driver);
            port.finish_turn(driver)
        });
    }

    /// Like [`Self::query`], but the guest's turn is still to come.
    pub fn query_before_turn(&mut self, to: usize, client: ClientId, query: &QueryFrame) {
        self.drive(to, |port, driver| {
            port.query((client.0.into(), client), (query, true), driver);
            false
        });
    }

    /// Lets a guest try its polls again, as the guest program does after each turn.
    pub fn retry_polls(&mut self, i: usize) {
        for on in self.guest(i).due_polls() {
            self.drive(i, |port, driver| {
                port.retry_poll(on, true, driver);
                false
            });
        }
    }

    /// Passes a message from guest `from` to guest `to`.
    pub fn send_from_guest(&mut self, from: usize, to: usize, message: ToGuest) {
        self.step(to, Event::Guest(from as Connection, id(from), message));
    }

    /// The snapshots that the guest waits to have stored, oldest first.
    pub fn storing(&self, i: usize) -> &VecDeque<Arc<Snapshot>> {
        &self.slots[i].storing
    }

    /// The snapshots on the guest's disk.
    pub fn stored(&mut self, i: usize) -> &mut Vec<Arc<Snapshot>> {
        &mut self.slots[i].stored
    }

    /// Stores the guest's oldest pending snapshot. Returns whether there was one.
    pub fn store(&mut self, i: usize) -> bool {
        let Some(snapshot) = self.slots[i].storing.pop_front() else { return false };
        let checkpoint = snapshot.checkpoint().clone();
        self.slots[i].stored.push(snapshot);
        self.step(i, Event::Stored(checkpoint));
        true
    }

    fn apply_actions(&mut self, i: usize, out: Vec<Action>) -> bool {
        let any = !out.is_empty();
        for action in out {
            match action {
                Action::ToClient(client, answer) => self.answer(i, client, answer),
                Action::Reply(on, answer) => self.answer(i, ClientId(on as u32), answer),
                Action::News(client, news) => {
                    self.news.entry((client, id(i))).or_default().push(news)
                }
                Action::Private(on) => self.refused.push((ClientId(on as u32), id(i))),
                Action::Forward(to, order) => {
                    assert_ne!(to, id(i), "forwarded to itself");
                    self.send_from_guest(i, to.index(), ToGuest::Forward(order));
                }
                Action::Ask(to, _) if self.slots[to.index()].guest.is_none() => {
                    self.step(i, Event::SourceLost(to));
                }
                Action::Ask(to, question) => self.send_from_guest(i, to.index(), question),
                Action::Piece(on, piece) => {
                    self.step(on as usize, Event::Answer(id(i), piece));
                }
                Action::StoredPiece(on, digest, from) => {
                    let mut disk = self.slots[i].stored.iter();
                    let found = disk.find_map(|kept| kept.read_at(&digest, from, PIECE_BYTES));
                    let piece = transfer::answer(digest, from, found);
                    self.step(on as usize, Event::Answer(id(i), piece));
                }
                Action::Store(snapshot) => self.slots[i].storing.push_back(snapshot),
                Action::Settle(at) => self.slots[i]
                    .stored
                    .retain(|kept| (kept.checkpoint().term, kept.checkpoint().batch) >= at),
                Action::Load { digest, .. } => {
                    let mut disk = self.slots[i].stored.iter();
                    let found = disk.find_map(|kept| kept.read_at(&digest, 0, usize::MAX));
                    let found = found.map(|(_, bytes)| bytes.into());
                    self.step(i, Event::Loaded(digest, found));
                }
                Action::Checked { whole, .. } => assert!(whole, "the disk altered a snapshot"),
                Action::Note(_) => {}
                Action::Write { .. } | Action::Port(_) => unreachable!("the port executes these"),
            }
        }
        any
    }

    fn answer(&mut self, from: usize, to: ClientId, answer: ToClient) {
        self.received.entry((to, id(from))).or_default().push(answer);
    }
}

/// Queries.
impl Guests {
    /// A guest's status report.
    pub fn report(&self, i: usize) -> Status {
        port::status(self.now(), self.guest(i), &self.hosts.servers[i].guest)
    }

    /// The term that a guest is in, and its last delivery.
    pub fn status(&self, i: usize) -> (Term, OrderNumber) {
        let status = self.report(i);
        (status.term, status.delivered)
    }

    /// One of the counters in its report.
    pub fn counter(&self, i: usize, name: &str) -> u64 {
        let counters = self.report(i).counters;
        counters.iter().find(|(n, _)| n == name).expect("a counter of that name").1
    }

    /// Whether every live server has delivered `count` messages.
    pub fn delivered(&self, count: u64) -> bool {
        self.live().all(|i| self.status(i).1.0 == count)
    }

    /// The deliveries of guest `i`, as client, request count and payload.
    pub fn log(&self, i: usize) -> Vec<(u32, u64, Vec<u8>)> {
        let mut log = Vec::new();
        while let Lookup::Found(ToClient::Delivery(delivery)) =
            self.replica(i).delivery(OrderNumber(log.len() as u64 + 1), true)
        {
            let messages::Body::Here(payload) = delivery.payload else { panic!("bytes are there") };
            log.push((delivery.id.client.0, delivery.id.count, payload.into()));
        }
        log
    }

    /// Checks that all live servers have the same order; returns it.
    pub fn one_order(&self) -> Vec<(u32, u64, Vec<u8>)> {
        let mut logs = self.live().map(|i| self.log(i));
        let first = logs.next().expect("at least one guest is up");
        assert!(logs.all(|log| log == first), "the servers disagree");
        first
    }

    /// The replies to a client's request `count`: server, order number, and whether it has the
    /// bytes.
    pub fn replies(&self, client: u32, count: u64) -> Vec<(usize, u64, bool)> {
        let all = self.received.iter().filter(|((to, _), _)| to.0 == client);
        let all = all.flat_map(|((_, from), said)| said.iter().map(move |said| (from, said)));
        let replies = all.filter_map(|(from, said)| match said {
            ToClient::Reply(reply) if reply.count == count => {
                let bytes = matches!(reply.body, messages::Body::Here(_));
                Some((from.index(), reply.order.0, bytes))
            }
            _ => None,
        });
        replies.collect()
    }
}
