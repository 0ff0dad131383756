//! The event loop. It takes a plan and a seeded generator, runs events in the order of virtual
//! time, and produces a history.
//!
//! The engine reads no clock, and all randomness comes from the seed. Simultaneous events run in
//! the order in which they were scheduled. The handlers are in `hosts` (hosts and links), `servers`
//! (guests), `network` (payload network), `crowd` (clients) and `faults`.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use protocol::messages::{OrderMessage, ToClient, ToGuest, ToServer};
use protocol::news::News;
use protocol::queries::{NamedAnswer, QueryFrame};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::host_side::Sync;
use shared_registers::ids::{ClientId, Micros, ServerId};

use crate::crowd::Clients;
use crate::faults::Fault;
use crate::guest::strategies::When;
use crate::history::History;
use crate::hosts::{LinkChange, Trusted};
use crate::key_changes::Lists;
use crate::network::Payload;
use crate::plan::Plan;
use crate::queries::traffic::Traffic;
use crate::servers::Server;
use crate::tickets::{TicketEvent, Tickets};
use crate::unattended::Unattended;

/// A scheduled event.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// A host polls its guest's write file.
    HostPoll(ServerId),
    /// A host's exchange is due. The number is the epoch of the process.
    HostTick(ServerId, u64),
    /// A host learns that its link to a peer is up, or down.
    HostLink { host: ServerId, peer: ServerId, epoch: u64, link: LinkChange },
    /// A frame of a peer comes, on the link of this generation.
    HostFrame { to: ServerId, from: ServerId, generation: u64, bytes: Vec<u8> },
    /// A background sync of a host's read file finished. Data before these positions may be
    /// reclaimed.
    HostSynced { host: ServerId, epoch: u64, sync: Sync },
    /// Two hosts try to connect.
    LinkDial(ServerId, ServerId),
    /// A host agent restarts.
    HostStart(ServerId),
    /// A host agent that could reach only one peer crashes. It restarts after `back`.
    HostDies { host: ServerId, reached: ServerId, back: Micros },
    /// An operator retires a server.
    Retire(ServerId),
    /// A host agent learns that a server's incarnations below this number have ended.
    HostFloor { host: ServerId, server: ServerId, below: u32 },
    /// A guest's doorbell rings.
    GuestBell(ServerId),
    /// A guest's timer fires. The number is the epoch of the process.
    GuestTimer(ServerId, u64),
    /// A guest restarts.
    GuestStart(ServerId),
    /// A guest learns that a client's connection is gone.
    GuestLost { server: ServerId, client: ClientId, epoch: u64 },
    /// A guest learns that its connection to a snapshot source is closed.
    SourceLost { server: ServerId, source: ServerId, epoch: u64 },
    /// A client's message comes, on the connection of this generation.
    ToServer { client: ClientId, server: ServerId, generation: u64, message: ToServer },
    /// A guest's message comes to a client.
    ToClient { server: ServerId, client: ClientId, generation: u64, message: ToClient },
    /// A forwarded request arrives at a guest.
    Forward { from: ServerId, to: ServerId, epoch: u64, order: OrderMessage },
    /// A snapshot fetch or its answer arrives at a guest, on the connection of this generation.
    Transfer { from: ServerId, to: ServerId, epoch: u64, generation: u64, message: ToGuest },
    /// A client tries to connect.
    Dial { client: ClientId, server: ServerId },
    /// A client learns that its connection is up, or gone.
    ClientLink { client: ClientId, server: ServerId, epoch: u64, up: bool },
    /// A client's timer fires. The number is the epoch of the process.
    ClientTimer(ClientId, u64),
    /// A client's caller submits a message. The number is the epoch of the process.
    ClientSubmit(ClientId, u64),
    /// A client restarts.
    ClientStart(ClientId),
    /// A client crashes again soon after a restart. The number is the epoch of the process.
    ClientCrashAgain(ClientId, u64),
    /// A lying client sends its next lie.
    Lie(ClientId),
    /// A paused process resumes.
    Resume(Process),
    /// A partition of the payload network ends.
    PartitionEnd(u64),
    /// A fault is injected.
    Fault(Fault),
    /// A guest learns of a client's new connection.
    GuestAccepts { server: ServerId, client: ClientId, epoch: u64 },
    /// A guest's news comes to a client.
    News { server: ServerId, client: ClientId, generation: u64, news: News },
    /// A host gets the client list of this version.
    HostList(ServerId, u32),
    /// A peer's notice of its list comes, on the link of this generation.
    Notice { to: ServerId, from: ServerId, generation: u64, version: u32 },
    /// A client's process is replaced by one with the current keys, if there are any.
    ClientKeys(ClientId),
    /// A client's query comes, on the connection of this generation.
    Query { client: ClientId, server: ServerId, generation: u64, query: QueryFrame },
    /// A guest's answer to a query comes to a client.
    Answer { server: ServerId, client: ClientId, generation: u64, answer: NamedAnswer },
    /// A step in the life of a connection whose key expires.
    Ticket(TicketEvent),
}

/// A process that can be paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Process {
    Host(ServerId),
    Guest(ServerId),
}

impl Event {
    /// The process that receives the event, if it can be paused.
    fn process(&self) -> Option<Process> {
        match self {
            Event::HostPoll(s) | Event::HostTick(s, _) | Event::HostList(s, _) => {
                Some(Process::Host(*s))
            }
            Event::HostLink { host, .. } => Some(Process::Host(*host)),
            Event::HostFrame { to, .. } | Event::Notice { to, .. } => Some(Process::Host(*to)),
            Event::GuestBell(s) | Event::GuestTimer(s, _) => Some(Process::Guest(*s)),
            Event::GuestLost { server, .. }
            | Event::GuestAccepts { server, .. }
            | Event::SourceLost { server, .. }
            | Event::Query { server, .. }
            | Event::ToServer { server, .. } => Some(Process::Guest(*server)),
            Event::Forward { to, .. } | Event::Transfer { to, .. } => Some(Process::Guest(*to)),
            Event::Ticket(event) => event.process(),
            _ => None,
        }
    }
}

/// A process that is paused.
#[derive(Default)]
struct Pause {
    /// The events to handle when the process resumes.
    held: VecDeque<Event>,
    /// The process was alive when an event was held back.
    felt: bool,
}

struct Scheduled {
    at: Micros,
    tie: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    /// The earliest is the greatest, so that a heap gives it first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.tie).cmp(&(self.at, self.tie))
    }
}

/// How often each kind of fault was injected.
pub type FaultCounts = BTreeMap<Cow<'static, str>, u64>;

/// A running simulation.
pub struct Sim {
    pub(crate) plan: Plan,
    pub(crate) rng: ChaCha8Rng,
    /// For `tampering` and `sync_first`.
    pub(crate) disk_rng: ChaCha8Rng,
    pub(crate) now: Micros,
    heap: BinaryHeap<Scheduled>,
    tie: u64,
    steps: u64,
    paused: BTreeMap<Process, Pause>,
    pub(crate) servers: Vec<Server>,
    pub(crate) trusted: Trusted,
    pub(crate) payload: Payload,
    pub(crate) crowd: Clients,
    pub(crate) lists: Lists,
    pub(crate) traffic: Traffic,
    pub(crate) tickets: Tickets,
    pub(crate) unattended: Unattended,
    pub(crate) history: History,
    pub(crate) faults: FaultCounts,
    /// Servers that were retired, and which of their incarnations are over.
    pub(crate) retired: Vec<(ServerId, u32)>,
    /// The faults are over.
    pub(crate) healed: bool,
    /// The power fails everywhere as soon as a client is answered.
    pub(crate) strikes: bool,
}

impl Sim {
    /// Starts a cluster according to `plan`. All randomness comes from `rng`.
    pub fn new(plan: Plan, mut rng: ChaCha8Rng, history: History) -> Sim {
        let n = plan.n;
        let mut sim = Sim {
            servers: Vec::new(),
            trusted: Trusted::new(n),
            payload: Payload::new(plan.clients.len(), n),
            crowd: Clients::new(&plan, &mut rng),
            lists: Lists::new(&plan),
            traffic: Traffic::default(),
            tickets: Tickets::default(),
            unattended: Unattended::default(),
            now: Micros(0),
            heap: BinaryHeap::new(),
            tie: 0,
            steps: 0,
            paused: BTreeMap::new(),
            history,
            faults: FaultCounts::new(),
            retired: Vec::new(),
            healed: false,
            strikes: false,
            disk_rng: ChaCha8Rng::seed_from_u64(plan.hosts.seed),
            plan,
            rng,
        };
        for server in ServerId::all(n) {
            let server = Server::new(server, &sim.plan, &mut sim.rng);
            sim.servers.push(server);
        }
        for server in ServerId::all(n) {
            sim.start_host(server, false);
            sim.start_guest(server);
        }
        sim.start_clients();
        sim.count_break_ins();
        sim.plan_faults();
        sim
    }

    /// A cluster of three in which nothing goes wrong by itself, for tests.
    #[cfg(test)]
    pub(crate) fn calm(seed: u64) -> Sim {
        Sim::calm_but(seed, |_| {})
    }

    /// A fault-free cluster with small rings and clients that fill them.
    #[cfg(test)]
    pub(crate) fn calm_with_small_rings(seed: u64) -> Sim {
        Sim::calm_but(seed, |plan| {
            let rings = &mut plan.rings;
            (rings.ring_bytes, rings.filling, rings.orders_per_batch) = (1 << 15, 400, 16);
            plan.clients.iter_mut().for_each(|client| client.every = Micros(10_000));
        })
    }

    #[cfg(test)]
    fn calm_but(seed: u64, change: impl Fn(&mut Plan)) -> Sim {
        Sim::calm_of(1, seed, change)
    }

    /// A fault-free cluster of `2f + 1` servers.
    #[cfg(test)]
    pub(crate) fn calm_of(f: usize, seed: u64, change: impl Fn(&mut Plan)) -> Sim {
        let overrides = crate::plan::Overrides {
            calm: true,
            f: Some(f),
            large_rings: true,
            ..Default::default()
        };
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut plan = Plan::draw(&mut rng, &overrides);
        change(&mut plan);
        Sim::new(plan, rng, History::new(false))
    }

    /// A generator of its own for one part of the simulation.
    pub(crate) fn derive(rng: &mut ChaCha8Rng) -> ChaCha8Rng {
        ChaCha8Rng::from_rng(rng)
    }

    /// Schedules `event` after `delay`.
    pub(crate) fn after(&mut self, delay: Micros, event: Event) {
        self.at(self.now.plus(delay), event);
    }

    /// Schedules `event` for the time `at`.
    pub(crate) fn at(&mut self, at: Micros, event: Event) {
        self.tie += 1;
        self.heap.push(Scheduled { at: at.max(self.now), tie: self.tie, event });
    }

    /// Draws a duration from an inclusive range.
    pub(crate) fn draw_duration(&mut self, (from, to): (Micros, Micros)) -> Micros {
        Micros(self.rng.random_range(from.0..=to.0.max(from.0)))
    }

    /// Returns true with this probability, in thousandths.
    pub(crate) fn draw_chance(&mut self, thousandths: u32) -> bool {
        thousandths > 0 && self.rng.random_range(0..1000) < thousandths
    }

    /// Counts one fault of this kind.
    pub(crate) fn count(&mut self, kind: &'static str) {
        *self.faults.entry(Cow::Borrowed(kind)).or_default() += 1;
    }

    /// Counts each strategy of each Byzantine guest once, unless it is never active.
    fn count_break_ins(&mut self) {
        let strategies = self.plan.guests.iter().flatten().flatten();
        for strategy in strategies.filter(|strategy| strategy.when != When::Never) {
            let attack = Cow::Owned(format!("broken-in guest: {:?}", strategy.attack));
            *self.faults.entry(attack).or_default() += 1;
        }
    }

    /// How many events have happened.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// The virtual time.
    pub fn now(&self) -> Micros {
        self.now
    }

    /// The history so far.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Faults injected so far.
    pub fn fault_counts(&self) -> &FaultCounts {
        &self.faults
    }

    /// Runs the next event. There always is one, because hosts tick.
    pub(crate) fn step(&mut self) {
        let Scheduled { at, event, .. } = self.heap.pop().expect("the event queue is never empty");
        self.now = at;
        self.steps += 1;
        let kind = std::mem::discriminant(&event);
        self.history.trace((at, kind));
        match event.process() {
            Some(process) if self.paused.contains_key(&process) => self.hold(process, event),
            _ => self.handle(event),
        }
    }

    /// Holds an event back until its process resumes.
    fn hold(&mut self, process: Process, event: Event) {
        let Some(pause) = self.paused.get_mut(&process) else { return };
        pause.held.push_back(event);
        let (lives, kind) = match process {
            Process::Host(host) => (self.servers[host.index()].host.is_some(), "host pause"),
            Process::Guest(guest) => (self.servers[guest.index()].guest.is_some(), "guest pause"),
        };
        // A pause counts as a fault only if it delays an event of a live process.
        if lives && !std::mem::replace(&mut pause.felt, true) {
            self.count(kind);
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::HostPoll(host) => self.poll_write_file(host),
            Event::HostTick(host, epoch) => self.host_tick(host, epoch),
            Event::HostLink { host, peer, epoch, link } => self.host_link(host, peer, epoch, link),
            Event::HostFrame { to, from, generation, bytes } => {
                self.host_frame(to, from, generation, &bytes);
            }
            Event::HostSynced { host, epoch, sync } => self.host_synced(host, epoch, sync),
            Event::LinkDial(a, b) => self.link_dial(a, b),
            // Processes that were down when the faults ended were started then, or stay down.
            Event::HostStart(_) | Event::GuestStart(_) | Event::Retire(_) if self.healed => {}
            Event::ClientStart(_) if self.healed => {}
            Event::HostStart(host) => self.start_host(host, true),
            Event::HostDies { host, reached, back } => self.die_half_spread(host, reached, back),
            Event::Retire(server) => self.retire(server),
            Event::HostFloor { host, server, below } => self.host_floor(host, server, below),
            Event::GuestBell(server) => self.guest_bell(server),
            Event::GuestTimer(server, epoch) => self.guest_timer(server, epoch),
            Event::GuestStart(server) => self.start_guest(server),
            Event::GuestLost { server, client, epoch } => self.guest_lost(server, client, epoch),
            Event::SourceLost { server, source, epoch } => {
                self.guest_lost_source(server, source, epoch);
            }
            Event::ToServer { client, server, generation, message } => {
                self.reach_server(client, server, generation, message);
            }
            Event::ToClient { server, client, generation, message } => {
                self.reach_client(server, client, generation, message);
            }
            Event::Forward { from, to, epoch, order } => self.forwarded(from, to, epoch, order),
            Event::Transfer { from, to, epoch, generation, message } => {
                self.transferred((from, to), epoch, generation, message);
            }
            Event::Dial { client, server } => self.dial(client, server),
            Event::ClientLink { client, server, epoch, up } => {
                self.client_link(client, server, epoch, up);
            }
            Event::ClientTimer(client, epoch) => self.client_timer(client, epoch),
            Event::ClientSubmit(client, epoch) => self.submit_message(client, epoch),
            Event::ClientStart(client) => self.start_client(client),
            Event::ClientCrashAgain(client, epoch) => self.crash_client_again(client, epoch),
            Event::Lie(client) => self.lie(client),
            Event::Resume(process) => self.resume(process),
            Event::PartitionEnd(partition) => self.end_partition(partition),
            Event::Fault(fault) => self.inject(fault),
            Event::GuestAccepts { server, client, epoch } => {
                self.guest_accepts(server, client, epoch);
            }
            Event::News { server, client, generation, news } => {
                self.news_arrives(server, client, generation, news);
            }
            Event::HostList(host, version) => self.install_list(host, version),
            Event::Notice { to, from, generation, version } => {
                if self.is_linked(from, to, generation) {
                    self.hear_notice(to, from, version);
                }
            }
            Event::Ticket(event) => self.handle_ticket_event(event),
            Event::ClientKeys(client) => self.restart_with_new_keys(client),
            Event::Query { client, server, generation, query } => {
                self.query_arrives(client, server, generation, query);
            }
            Event::Answer { server, client, generation, answer } => {
                self.answer_arrives(server, client, generation, answer);
            }
        }
    }

    /// Pauses a process for `time` and holds its events back. An existing pause is not extended.
    pub(crate) fn pause(&mut self, process: Process, time: Micros) {
        if let Entry::Vacant(entry) = self.paused.entry(process) {
            entry.insert(Pause::default());
            self.after(time, Event::Resume(process));
        }
    }

    /// Resumes a process and handles its held events.
    pub(crate) fn resume(&mut self, process: Process) {
        for event in self.paused.remove(&process).unwrap_or_default().held {
            self.handle(event);
        }
    }

    /// Resumes all paused processes.
    pub(crate) fn resume_all(&mut self) {
        for process in self.paused.keys().copied().collect::<Vec<_>>() {
            self.resume(process);
        }
    }
}
