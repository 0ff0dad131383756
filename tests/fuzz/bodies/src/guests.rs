//! Fuzzes three guests on real hosts. Two guests are correct, and the third may be Byzantine.
//!
//! The input is a sequence of actions: clients send arbitrary messages, frames and records move,
//! and guests and hosts restart. A calm scenario also runs a full round after every action. It
//! therefore reaches deliveries and later terms, which other scenarios rarely do. The rings are
//! small, so a guest that was away needs a snapshot.
//!
//! After every action, the target checks that no progress is undone and that every queue is within
//! its bound. At the end it propagates all records and checks the following:
//!
//! * The correct guests have the same order (DA2, DA4).
//! * The order contains only requests that a client sent, each at most once (DA3).
//! * Reading the same streams in another interleaving gives the same result (section 4).

use std::collections::{BTreeMap, BTreeSet};

use arbitrary::{Arbitrary, Unstructured};
use protocol::application::Log;
use protocol::guest::Config;
use protocol::limits::OWN_FRAMES_IN_FLIGHT;
use protocol::messages::{Body as Bytes, ToClient, ToGuest, ToServer};
use protocol::oracle::{ClaimsAre, FullReading};
use protocol::replica::{Lookup, Replica};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, OrderId, OrderNumber, Position, Seq};
use shared_registers::order;
use shared_registers::record::{Body, Record};
use testing::guests::{self, Guests};
use testing::hosts::id;
use testing::keys::CLUSTER;

use crate::acts;
use crate::drafts::{BodyDraft, CLIENTS, Facts, N, OrderDraft, verifies};
use crate::files::shape;

/// Rings of this size are full after some hundred records.
const RING_BYTES: u64 = 1 << 14;
/// The guest that may be Byzantine: the first sequencer.
const LIAR: usize = 0;
/// A CHANGE and an opening are written also when the queue of frames is full.
const MAX_FRAMES: usize = OWN_FRAMES_IN_FLIGHT + 2;

#[derive(Arbitrary, Debug)]
enum Act<'a> {
    /// A client's request comes to a guest.
    Order { to: u8, order: OrderDraft },
    /// A guest receives `len` valid requests of a client's session 1, starting with the first
    /// request or a later one.
    Orders { to: u8, client: u8, from: u8, len: u8 },
    /// A client asks for a reply.
    Fetch { to: u8, order: OrderDraft },
    /// The guest that lies forwards a request.
    Forward { to: u8, order: OrderDraft },
    /// The guest that lies writes.
    Lie { body: BodyDraft<'a> },
    /// A host polls its guest's write file.
    Admit { server: u8 },
    /// This many frames go from one host to another.
    Relay { from: u8, to: u8, count: u8 },
    /// A guest reads this many records of each stream.
    Read { guest: u8, count: u8 },
    /// A guest reads its host's hints and drop notice, and acts.
    Idle { guest: u8 },
    /// Every host and guest takes one turn.
    Round,
    /// Time passes.
    Pass { ms: u16 },
    /// A link between hosts breaks, or is made.
    Link { between: u8, up: bool },
    /// A guest restarts, with nothing but its registers and its disk (P6).
    RestartGuest { guest: u8 },
    /// A host restarts with its files (R6).
    RestartHost { server: u8 },
    /// A guest's pending snapshot reaches its disk.
    Store { guest: u8 },
}

struct World {
    guests: Guests,
    /// All requests that clients sent with a right MAC for at least one host.
    sent: BTreeSet<(OrderId, Digest)>,
    /// What each guest had delivered when last seen: it never goes back.
    delivered: [OrderNumber; N],
}

/// Runs one scenario. See the [module](self) documentation.
pub(crate) fn run(bytes: &[u8]) {
    let mut bytes = Unstructured::new(bytes);
    let mode = bytes.arbitrary::<u8>().unwrap_or(0);
    let (lies, calm) = (mode & 3 != 0, mode & 12 != 0);
    let guests = Guests::with(shape(RING_BYTES), Config { stores: mode & 16 != 0, ..config() });
    let mut world = World { guests, sent: BTreeSet::new(), delivered: [OrderNumber(0); N] };
    if lies {
        world.guests.kill_guest(LIAR);
    }
    acts(&mut bytes, |act| {
        world.act(act);
        if calm {
            world.guests.round();
        }
        world.check();
    });
    world.settle();
    world.check();
    world.check_one_order();
    world.check_second_reading();
}

/// The configuration of the guests in these scenarios.
pub(crate) fn config() -> Config {
    let mut config = guests::config(&shape(RING_BYTES));
    // A batch of the maximum size must leave most of a ring free (R7).
    config.replica.orders_per_batch = 8;
    config.records_at_once = 1;
    config
}

impl World {
    fn act(&mut self, act: Act<'_>) {
        let server = |i: u8| usize::from(i) % N;
        match act {
            Act::Order { to, order } => {
                self.remember_sent(order);
                self.guests.send(server(to), order.message());
            }
            Act::Orders { to, client, from, len } => {
                let first = 1 + 4 * u64::from(from.saturating_sub(128));
                for count in first..first + u64::from(len % 64) {
                    let order = testing::keys::order(N, u32::from(client) % CLIENTS, 1, count, &[]);
                    self.sent.insert((order.id, order.digest));
                    self.guests.send(server(to), order);
                }
            }
            Act::Fetch { to, order } => {
                let OrderId { client, session, count } = order.id();
                self.guests.send_from_client(
                    server(to),
                    client,
                    ToServer::FetchReply { session, count },
                );
                let ago = 1 << (count % 64);
                self.guests.send_from_client(
                    server(to),
                    client,
                    ToServer::Sent { session, count, ago },
                );
            }
            Act::Forward { to, order } => {
                self.remember_sent(order);
                self.guests.send_from_guest(LIAR, server(to), ToGuest::Forward(order.message()));
            }
            Act::Lie { body } => self.lie(&body),
            Act::Admit { server: i } => {
                self.guests.hosts.admit(server(i));
            }
            Act::Relay { from, to, count } => {
                let (from, to) = (server(from), server(to));
                (0..count).all(|_| self.guests.hosts.send(from, to));
            }
            Act::Read { guest, count } => {
                (0..count).all(|_| self.guests.read(server(guest)));
            }
            Act::Idle { guest } => {
                self.guests.act(server(guest));
            }
            Act::Round => {
                self.guests.round();
            }
            Act::Pass { ms } => self.guests.hosts.pass(Micros::from_ms(u64::from(ms % 512))),
            Act::Link { between, up } => self.link(server(between), up),
            Act::RestartGuest { guest } => {
                let guest = server(guest);
                if self.guests.live().any(|live| live == guest) {
                    self.guests.restart_guest(guest);
                    self.delivered[guest] = OrderNumber(0);
                }
            }
            Act::RestartHost { server: i } => {
                self.guests.hosts.crash(server(i));
                self.guests.hosts.restart(server(i));
            }
            Act::Store { guest } => {
                self.guests.store(server(guest));
            }
        }
    }

    /// Remembers that a client made this request, if any host would take it.
    fn remember_sent(&mut self, order: OrderDraft) {
        if (0..N).any(|host| order.is_right_for(host)) {
            let digest = order::digest(&CLUSTER, order.id(), &order.payload());
            self.sent.insert((order.id(), digest));
        }
    }

    /// Collects the cluster state that nearly valid drafts need.
    fn facts(&self) -> Facts {
        let mut facts = Facts { chains: vec![Digest::of(&[&CLUSTER.0])], ..Facts::default() };
        for replica in self.replicas() {
            let status = replica.status();
            facts.chains.push(status.chain);
            facts.term = facts.term.max(status.term);
            facts.batch = facts.batch.max(Batch(status.committed));
        }
        let hosts = &self.guests.hosts;
        for (writer, exposed) in hosts.exposed(LIAR).into_iter().enumerate() {
            for (seq, bytes) in hosts.records(LIAR, writer).take_while(|(seq, _)| *seq <= exposed) {
                let record = Record::decode(&bytes, N).expect("only records are exposed");
                match Body::decode(record.body, N) {
                    Ok(Body::Change(change)) => {
                        let at = Position { writer: id(writer), seq: Seq(seq) };
                        facts.changes.push((change.term, at));
                    }
                    Ok(Body::Accept(accept)) => {
                        facts.chains.extend(accept.vote.map(|vote| vote.chain));
                    }
                    _ => {}
                }
            }
        }
        facts
    }

    fn lie(&mut self, body: &BodyDraft<'_>) {
        if self.guests.live().any(|live| live == LIAR) {
            return;
        }
        let body = body.encode(LIAR, &self.facts());
        if let Ok(Body::Propose(propose)) = Body::decode(&body, N) {
            let right = propose.orders.iter().filter(|order| verifies(LIAR, order));
            self.sent.extend(right.map(|order| (order.id, order.digest)));
        }
        let hosts = &mut self.guests.hosts;
        let next = Seq(hosts.copied(LIAR, LIAR) + 1);
        let _ = hosts.guest(LIAR).drop_notice();
        let _ = hosts.guest(LIAR).write(next, &body);
        hosts.admit(LIAR);
    }

    /// The link of two servers is named by the third.
    fn link(&mut self, between: usize, up: bool) {
        let (a, b) = ((between + 1) % N, (between + 2) % N);
        match up {
            true => self.guests.hosts.connect(a, b),
            false => self.guests.hosts.cut(a, b),
        }
    }

    /// The replicas of the correct guests that have one.
    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.guests.live().filter_map(|i| self.guests.guest(i).replica())
    }

    fn check(&mut self) {
        for ((client, _), said) in std::mem::take(&mut self.guests.received) {
            // An unknown client gets at most a refusal of its signature.
            let refused = |said: &ToClient| matches!(said, ToClient::Refused { .. });
            assert!(client.0 < CLIENTS || said.iter().all(refused), "reply to an unknown client");
        }
        for i in self.guests.live() {
            let guest = self.guests.guest(i);
            assert!(guest.frames_waiting() <= MAX_FRAMES, "frames pile up");
            guest.check_invariants();
            let Some(replica) = guest.replica() else { continue };
            assert!(self.delivered[i] <= replica.last_delivered());
            self.delivered[i] = replica.last_delivered();
        }
    }

    /// Connects all hosts and propagates all records. No time passes.
    fn settle(&mut self) {
        for between in 0..N {
            self.link(between, false);
            self.link(between, true);
        }
        self.guests.settle();
        while (0..N).fold(false, |any, i| self.guests.store(i) | any) {
            self.guests.settle();
        }
    }

    fn check_one_order(&self) {
        let mut logs = self.replicas().map(|replica| self.log(replica));
        let Some(first) = logs.next() else { return };
        for log in logs {
            let common = first.len().min(log.len());
            assert_eq!(first[..common], log[..common], "DA2, DA4: the orders differ");
        }
    }

    /// Checks that the result depends only on the records read (section 4). A second reader reads
    /// all records at once, with the streams in reverse order, and must reach the same result.
    fn check_second_reading(&self) {
        let application = || Box::new(Log) as _;
        for i in self.guests.live() {
            let hosts = &self.guests.hosts;
            let Some(first) = self.guests.guest(i).replica() else { continue };
            if hosts.first(i).iter().any(|first| *first > 0) {
                continue; // Records were reclaimed, so a full reading is impossible.
            }
            let stream = |writer| hosts.records(i, writer).map(|(_, record)| record).collect();
            let streams: Vec<_> = (0..N).map(stream).collect();
            let config = config().replica;
            let mut full = FullReading::new(config, &application, &streams, &mut |ready| ready - 1);
            let conclusions = |replica: &Replica| {
                let status = replica.status();
                (status.term, status.committed, status.chain, self.log(replica))
            };
            let second = conclusions(full.replica());
            assert_eq!(conclusions(first), second, "section 4: a second reading differs");
            full.compare(None, ClaimsAre::Read, &mut |_| 0)
                .expect("section 6: claims change nothing");
        }
    }

    /// Returns a replica's deliveries and checks each one (C2, DA3).
    fn log(&self, replica: &Replica) -> Vec<(OrderId, Digest, Micros)> {
        let (mut log, mut last) = (Vec::new(), BTreeMap::new());
        let mut time = Micros(0);
        while let Lookup::Found(ToClient::Delivery(delivery)) =
            replica.delivery(OrderNumber(log.len() as u64 + 1), true)
        {
            let (id, digest) = (delivery.id, delivery.digest);
            let Bytes::Here(payload) = &delivery.payload else { panic!("bytes were asked for") };
            assert_eq!(order::digest(&CLUSTER, id, payload), digest);
            assert!(self.sent.contains(&(id, digest)), "DA3: nobody sent {id}");
            let before: (u64, u64) =
                last.insert(id.client, (id.session, id.count)).unwrap_or_default();
            let next = id.session == before.0 && id.count == before.1 + 1;
            assert!(next || (id.session > before.0 && id.count == 1), "C2: {id} out of turn");
            assert!(time <= delivery.time, "C2: time goes back");
            time = delivery.time;
            log.push((id, digest, delivery.time));
        }
        // A scenario sends fewer requests than a guest retains. If that changes, fail here instead
        // of comparing empty logs.
        assert_eq!(log.len() as u64, replica.last_delivered().0, "deliveries have expired");
        log
    }
}
