//! A test cluster of production hosts in one thread, with register files in memory. A frame moves
//! only when the test moves it. Hosts are identified by number.
//!
//! The test plays the guests with [`Hosts::write`] and [`Hosts::read`], or uses real
//! [guests](crate::guests).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use host_agent::{Host, HostConfig, Input, Now, Turn};
use protocol::guest::registers::{GuestRegisters, Next};
use shared_registers::crypto::{ClusterId, Secret};
use shared_registers::host_side::{Counter, HostRegisters};
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{DropReason, Geometry, read};
use shared_registers::limits::RegisterLimits;
use shared_registers::record::Record;
use shared_registers::words::{Words, WordsMut};

use crate::invariants::CheckSchedule;
use crate::keys::{CLUSTER, host_keys};
use crate::memory::{FaultyWords, MakeWords, Memory};

/// A host of these tests.
pub type TestHost = Host<Memory, Memory>;

/// The configuration of a test cluster's hosts.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The number of hosts.
    pub n: usize,
    /// The number of clients.
    pub clients: u32,
    /// Payloads and rings.
    pub limits: RegisterLimits,
    /// The interval between exchanges of lengths.
    pub exchange: Micros,
    /// Durability `disk` (R6).
    pub durable: bool,
    /// Whether the hosts run the lease clock (L1).
    pub lease_clock: bool,
    /// The constructor of the register files.
    pub words: MakeWords,
}

impl Shape {
    /// Small rings, in files that support simulated power failures.
    pub fn small(n: usize) -> Shape {
        let (ring_bytes, write_ring_bytes) = (1 << 16, 1 << 16);
        let limits = RegisterLimits { max_payload_bytes: 1000, ring_bytes, write_ring_bytes };
        let (exchange, words) = (Micros::from_ms(25), FaultyWords::on_disk as MakeWords);
        let (durable, lease_clock) = (false, false);
        Shape { cluster: CLUSTER, n, clients: 3, limits, exchange, durable, lease_clock, words }
    }

    /// The file geometry of server `i`.
    pub fn geometry(&self, i: usize) -> Geometry {
        Geometry { n: self.n, server: id(i), cluster: self.cluster, limits: self.limits }
    }

    /// Creates an empty read file and an empty write file.
    pub fn files(&self, i: usize) -> (Memory, Memory) {
        let (geometry, memory) = (self.geometry(i), |bytes| Memory::new((self.words)(bytes)));
        (memory(geometry.read_file_bytes()), memory(geometry.write_file_bytes()))
    }

    /// Creates a process of host `i` on these registers.
    pub fn process(
        &self,
        i: usize,
        registers: HostRegisters<Memory, Memory>,
        now: Now,
    ) -> TestHost {
        let order_keys = host_keys(id(i), self.clients);
        let config =
            HostConfig { order_keys, exchange: self.exchange, lease_clock: self.lease_clock };
        Host::new(config, registers.durable(self.durable), now)
    }
}

/// The server of this number.
pub fn id(i: usize) -> ServerId {
    ServerId(i as u16)
}

/// All unordered pairs of servers.
pub fn pairs(n: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..n).flat_map(move |a| (a + 1..n).map(move |b| (a, b)))
}

/// A host, its files, and its guest's side of them.
pub struct Server {
    /// None while it is down.
    pub host: Option<TestHost>,
    /// The guest's side.
    pub guest: GuestRegisters<Memory, Memory>,
    /// The file that the host writes, and its guest reads.
    pub read: Memory,
    /// The file that the guest writes and its host reads.
    pub write: Memory,
    /// The last position that the test wrote a frame for.
    pub written: u64,
}

impl Server {
    /// Server `i`, with empty files.
    pub fn new(shape: &Shape, i: usize, now: Now) -> Server {
        let (geometry, (read, write)) = (shape.geometry(i), shape.files(i));
        let registers = HostRegisters::create(geometry, read.clone(), write.clone());
        read.sync().expect("it is a new disk");
        let host = Some(shape.process(i, registers.expect("files of the right size"), now));
        let guest = GuestRegisters::attach(geometry, read.clone(), write.clone());
        Server { host, guest: guest.expect("the same files"), read, write, written: 0 }
    }
}

/// A cluster of hosts and their links.
pub struct Hosts {
    /// The configuration. A change applies to hosts that start later.
    pub shape: Shape,
    /// All of them have the same clocks.
    pub now: Now,
    /// The servers, by number.
    pub servers: Vec<Server>,
    links: BTreeSet<(usize, usize)>,
    /// By host, how many records of each stream were exposed when its file was last synced in the
    /// background (R6).
    pub synced: Vec<Vec<u64>>,
    /// The host whose background syncs do not happen by themselves.
    pub slow_disk: Option<usize>,
    /// By host.
    checks: Vec<CheckSchedule>,
}

impl Hosts {
    /// Hosts with empty files, not connected.
    pub fn apart(shape: Shape) -> Hosts {
        let now = Now {
            wall: Micros(1_700_000_000_000_000),
            mono: Micros(1_000_000),
            raw: Micros(7_000_000),
        };
        let (servers, links, synced) =
            (Vec::new(), BTreeSet::new(), vec![vec![0; shape.n]; shape.n]);
        let checks = vec![CheckSchedule::default(); shape.n];
        let mut this = Hosts { shape, now, servers, links, synced, slow_disk: None, checks };
        this.servers = (0..shape.n).map(|i| this.server(i)).collect();
        this
    }

    /// `n` hosts with small rings, connected.
    pub fn new(n: usize) -> Hosts {
        Hosts::connected(Shape::small(n))
    }

    /// Hosts that are connected, and have exchanged their first lengths.
    pub fn connected(shape: Shape) -> Hosts {
        let mut this = Hosts::apart(shape);
        this.connect_all();
        this
    }

    /// Connects all hosts and delivers all pending frames.
    pub fn connect_all(&mut self) {
        for (a, b) in pairs(self.shape.n) {
            if !self.is_linked(a, b) {
                self.connect(a, b);
            }
        }
        self.settle();
    }

    /// A server with empty files.
    pub fn server(&self, i: usize) -> Server {
        Server::new(&self.shape, i, self.now)
    }

    /// A host that is up.
    pub fn host(&mut self, i: usize) -> &mut TestHost {
        self.servers[i].host.as_mut().expect("the host is down")
    }

    /// Lets host `i` tag its records until it restarts (T1).
    pub fn tag_records(&mut self, i: usize) {
        self.host(i).registers_mut().tag_records(Some(Secret::new([7; 32])));
    }

    /// The registers of host `i`.
    pub fn registers(&self, i: usize) -> &HostRegisters<Memory, Memory> {
        self.servers[i].host.as_ref().expect("the host is down").registers()
    }

    /// The guest's side of the registers of host `i`.
    pub fn guest(&mut self, i: usize) -> &mut GuestRegisters<Memory, Memory> {
        &mut self.servers[i].guest
    }

    /// Restarts guest `i` (P6). It continues after the frames that its host has taken.
    pub fn restart_guest(&mut self, i: usize) {
        let ((read, write), geometry) = (self.files(i), self.shape.geometry(i));
        let attached = GuestRegisters::attach(geometry, read, write);
        self.servers[i].guest = attached.expect("files of the right size");
        self.servers[i].written = self.registers(i).appended(id(i)).0;
    }

    /// The read file and the write file of server `i`.
    pub fn files(&self, i: usize) -> (Memory, Memory) {
        (self.servers[i].read.clone(), self.servers[i].write.clone())
    }

    /// Loads a word from the read file of host `i`.
    pub fn peek(&self, i: usize, word: usize) -> u64 {
        self.servers[i].read.load(word, Ordering::SeqCst)
    }

    /// Changes a word in the read file of host `i`.
    pub fn poke(&self, i: usize, word: usize, change: impl Fn(u64) -> u64) {
        self.servers[i].read.store(word, change(self.peek(i, word)), Ordering::SeqCst);
    }
}

/// Queries.
impl Hosts {
    /// A counter of a host.
    pub fn counter(&self, i: usize, counter: Counter) -> u64 {
        self.registers(i).counter(counter)
    }

    /// The sum of a counter over all hosts that are up.
    pub fn total(&self, counter: Counter) -> u64 {
        let hosts = self.servers.iter().filter_map(|server| server.host.as_ref());
        hosts.map(|host| host.registers().counter(counter)).sum()
    }

    /// How many frames it has dropped for this reason, as its guest sees it.
    pub fn dropped(&self, i: usize, reason: DropReason) -> u64 {
        self.servers[i].guest.counters()[Counter::dropped(reason)]
    }

    /// How many records of a stream it has.
    pub fn copied(&self, i: usize, writer: usize) -> u64 {
        self.registers(i).copied(id(writer)).0
    }

    /// How many records of each stream host `i` has.
    pub fn copied_all(&self, i: usize) -> Vec<u64> {
        (0..self.shape.n).map(|writer| self.copied(i, writer)).collect()
    }

    /// How many records of each stream it has exposed.
    pub fn exposed(&self, i: usize) -> Vec<u64> {
        self.registers(i).exposed_all().to_vec()
    }

    /// How many records of each stream host `i` has reclaimed.
    pub fn first(&self, i: usize) -> Vec<u64> {
        (0..self.shape.n).map(|writer| self.registers(i).first(id(writer)).0).collect()
    }

    /// Host `i`'s copy of record `seq` of a stream.
    pub fn record(&self, i: usize, writer: usize, seq: u64) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.registers(i).record(id(writer), Seq(seq), &mut bytes).then_some(bytes)
    }

    /// Like [`Self::record`], without the stamp.
    pub fn body(&self, i: usize, writer: usize, seq: u64) -> Option<Vec<u8>> {
        let record = self.record(i, writer, seq)?;
        Some(Record::decode(&record, self.shape.n).expect("hosts keep records").body.to_vec())
    }

    /// All records of a stream that it has, by number.
    pub fn records(&self, i: usize, writer: usize) -> impl Iterator<Item = (u64, Vec<u8>)> + '_ {
        let here = self.registers(i).first(id(writer)).0 + 1..=self.copied(i, writer);
        here.map(move |seq| (seq, self.record(i, writer, seq).expect("it is here")))
    }

    /// The hosts that have another history, as host `i` reports them (R12).
    pub fn differing(&self, i: usize) -> Vec<usize> {
        (0..self.shape.n).filter(|k| self.registers(i).differing() >> k & 1 == 1).collect()
    }

    /// For which hosts it waits, if it recovers (R6).
    pub fn waits(&self, i: usize) -> Option<Vec<usize>> {
        let hosts = self.servers[i].host.as_ref().expect("the host is down").waits_for()?;
        Some((0..self.shape.n).filter(|k| hosts >> k & 1 == 1).collect())
    }
}

/// Guests and frames.
impl Hosts {
    /// The guest writes `body` for the next position, and its host polls the write file.
    pub fn write(&mut self, i: usize, body: &[u8]) {
        self.write_only(i, body);
        self.poll_write_file(i);
    }

    /// Like [`Self::write`], but the host does not poll yet.
    pub fn write_only(&mut self, i: usize, body: &[u8]) {
        let server = &mut self.servers[i];
        server.written += 1;
        server.guest.write(Seq(server.written), body).expect("the write file has room");
    }

    /// A host polls its guest's write file.
    pub fn poll_write_file(&mut self, i: usize) -> Turn {
        let now = self.now;
        let looks =
            |host: &mut TestHost| host.step(now, Input::Guest).expect("only peers' frames fail");
        let turn = looks(self.host(i));
        let turn = if self.sync(i) { looks(self.host(i)) } else { turn };
        self.check_if_due(i);
        turn
    }

    /// Checks a host's invariants now and then. A killed host runs on without its stores, which no
    /// real process does.
    fn check_if_due(&mut self, i: usize) {
        if let Server { host: Some(host), read, .. } = &self.servers[i]
            && !read.is_killed()
            && self.checks[i].is_due()
        {
            host.check_invariants();
        }
    }

    /// Completes the background sync that a host asks for. Returns whether it asked for one.
    pub fn sync(&mut self, i: usize) -> bool {
        if self.slow_disk == Some(i) {
            return false;
        }
        let wanted = self.registers(i).wants_sync();
        // Reclaiming takes two syncs: one for the claims, one for the new start of the stream.
        for _ in 0..2 {
            if self.registers(i).wants_sync() {
                self.sync_now(i);
            }
        }
        wanted
    }

    /// Runs one background sync, as the host agent does every second.
    pub fn sync_now(&mut self, i: usize) {
        let sync = self.host(i).begin_sync();
        self.synced[i] = self.exposed(i);
        if self.servers[i].read.sync_from(sync.from).is_ok() {
            self.step(i, Input::Synced(sync));
        }
    }

    /// A host takes all that its guest has written. Returns whether there was anything.
    pub fn admit(&mut self, i: usize) -> bool {
        let up = |this: &Hosts| this.servers[i].host.as_ref().is_some_and(Host::has_frames);
        let any = up(self) || self.servers[i].host.is_some() && self.sync(i);
        while up(self) {
            self.poll_write_file(i);
        }
        any
    }

    /// The bodies of the records of `writer` that guest `i` has not read yet, with their stamps'
    /// `seen`.
    pub fn read(&mut self, i: usize, writer: usize) -> Vec<(Vec<u64>, Vec<u8>)> {
        let mut out = Vec::new();
        loop {
            match self.guest(i).next(id(writer)) {
                Next::Nothing => return out,
                Next::Reclaimed => panic!("the record was reclaimed"),
                Next::Damaged => panic!("a damaged record"),
                Next::Record(Record { stamp, body }) => {
                    assert_eq!(stamp.writer, id(writer), "R2");
                    out.push((stamp.seen.to_vec(), body.to_vec()));
                }
            }
            self.guest(i).advance(id(writer));
        }
    }

    /// One frame goes from `a` to `b`, if there is one.
    pub fn send(&mut self, a: usize, b: usize) -> bool {
        let (now, mut frame) = (self.now, Vec::new());
        if !self.is_linked(a, b) || !self.host(a).next_frame(id(b), &mut frame) {
            return false;
        }
        self.sync(b);
        self.host(b).step(now, Input::PeerFrame(id(a), &frame)).expect("hosts are honest");
        true
    }

    /// Delivers all pending frames from `a` to `b`. Returns their number.
    pub fn send_all(&mut self, a: usize, b: usize) -> usize {
        std::iter::from_fn(|| self.send(a, b).then_some(())).count()
    }

    /// Delivers the pending frames of every link once. Returns whether there were any.
    pub fn spread(&mut self) -> bool {
        let pairs = pairs(self.shape.n);
        pairs.map(|(a, b)| self.send_all(a, b) + self.send_all(b, a)).sum::<usize>() > 0
    }

    /// Delivers frames until no host has any to send.
    pub fn settle(&mut self) {
        while self.spread() {}
    }
}

/// Links, time, crashes and recovery.
impl Hosts {
    /// Whether the two hosts are connected.
    pub fn is_linked(&self, a: usize, b: usize) -> bool {
        self.links.contains(&(a.min(b), a.max(b)))
    }

    /// Connects two hosts.
    pub fn connect(&mut self, a: usize, b: usize) {
        self.links.insert((a.min(b), a.max(b)));
        self.step(a, Input::PeerUp(id(b)));
        self.step(b, Input::PeerUp(id(a)));
    }

    /// Their link breaks, if they have one; what was on its way is lost.
    pub fn cut(&mut self, a: usize, b: usize) {
        if self.links.remove(&(a.min(b), a.max(b))) {
            self.step(a, Input::PeerDown(id(b)));
            self.step(b, Input::PeerDown(id(a)));
        }
    }

    /// Connects a host with all that are up.
    pub fn join(&mut self, i: usize) {
        for other in (0..self.shape.n).filter(|other| *other != i) {
            if self.servers[other].host.is_some() {
                self.connect(i, other);
            }
        }
    }

    /// Passes an input to a host, if it is up. The input must not cause an error.
    pub fn step(&mut self, i: usize, input: Input<'_>) {
        let now = self.now;
        if let Some(host) = &mut self.servers[i].host {
            host.step(now, input).expect("nothing came from a peer");
        }
        self.check_if_due(i);
    }

    /// Time passes. Where an exchange's period ends, every host ticks.
    pub fn pass(&mut self, time: Micros) {
        let periods = |now: Now, period: Micros| now.mono.0 / period.0;
        let before = periods(self.now, self.shape.exchange);
        let Now { wall, mono, raw } = self.now;
        self.now = Now { wall: wall.plus(time), mono: mono.plus(time), raw: raw.plus(time) };
        if periods(self.now, self.shape.exchange) > before {
            (0..self.shape.n).for_each(|i| self.step(i, Input::Tick));
        }
    }

    /// An exchange's period passes, and every host ticks.
    pub fn tick(&mut self) {
        self.pass(self.shape.exchange);
    }

    /// Runs `count` exchanges of lengths and delivers the resulting frames.
    pub fn exchanges(&mut self, count: usize) {
        for _ in 0..count {
            self.tick();
            self.settle();
        }
    }

    /// Lets the time pass for which starting hosts wait for peers that are down (R13).
    pub fn outwait_absent_peers(&mut self) {
        self.exchanges(1);
        self.pass(Micros::from_ms(1_000));
        self.settle();
    }

    /// Crashes a host and breaks its links. Unsent frames are lost.
    pub fn crash(&mut self, i: usize) {
        self.servers[i].host = None;
        (0..self.shape.n).for_each(|other| self.cut(i, other));
    }

    /// Restarts a host on its existing files. It admits nothing until it is confirmed (R13).
    pub fn restart(&mut self, i: usize) {
        let mut registers = self.reopen(i, self.files(i));
        registers.begin_use(registers.header(read::BOOT));
        self.start(i, registers);
    }

    /// Like [`Self::restart`], but skips the wait for the peers. This is for tests of what a host
    /// knows from its own files, before any peer has told it.
    pub fn restart_confirmed(&mut self, i: usize) {
        self.restart(i);
        self.host(i).registers_mut().confirm();
    }

    /// Restarts a host in recovery, with the intact part of its files (R6).
    pub fn recover(&mut self, i: usize) {
        let (read, write) = self.files(i);
        let registers = HostRegisters::recover(self.shape.geometry(i), read, write, None);
        self.start(i, registers.expect("files of the right size"));
    }

    /// Starts a host in this `boot` of its machine, as the host agent does. It recovers if its
    /// files may lack records (R6).
    pub fn start_in_boot(&mut self, i: usize, boot: u64) {
        let (geometry, (read, write)) = (self.shape.geometry(i), self.files(i));
        let whole = HostRegisters::reopen(geometry, read.clone(), write.clone(), None).ok();
        let mut registers = whole.filter(|it| !it.may_lack_records(boot)).unwrap_or_else(|| {
            HostRegisters::recover(geometry, read, write, None).expect("files of the right size")
        });
        registers.begin_use(boot);
        self.start(i, registers);
    }

    /// The read file of host `i`, as a snapshot of its paused machine has it.
    pub fn copy_disk(&self, i: usize) -> Vec<u64> {
        let words = self.shape.geometry(i).read_bytes() as usize / 8;
        (0..words).map(|word| self.peek(i, word)).collect()
    }

    /// Puts such a copy back, and starts the host in another boot, without links (R13).
    pub fn put_back(&mut self, i: usize, copy: &[u64]) {
        self.roll_back(i, copy, self.now.mono.0 + 1);
    }

    /// Like [`Self::put_back`], but without a reboot, as when a volume is rolled back.
    pub fn put_back_without_reboot(&mut self, i: usize, copy: &[u64]) {
        self.roll_back(i, copy, self.peek(i, read::BOOT));
    }

    fn roll_back(&mut self, i: usize, copy: &[u64], boot: u64) {
        self.crash(i);
        self.pass(Micros::from_ms(1_000));
        self.servers[i] = self.server(i);
        copy.iter().enumerate().for_each(|(word, value)| self.poke(i, word, |_| *value));
        self.start_in_boot(i, boot);
        self.restart_guest(i);
    }

    fn reopen(&self, i: usize, (read, write): (Memory, Memory)) -> HostRegisters<Memory, Memory> {
        let registers = HostRegisters::reopen(self.shape.geometry(i), read, write, None);
        registers.expect("its files are whole")
    }

    fn start(&mut self, i: usize, registers: HostRegisters<Memory, Memory>) {
        self.servers[i].read.sync().expect("its disk works");
        self.servers[i].host = Some(self.shape.process(i, registers, self.now));
        self.servers[i].read.sync().expect("its disk works");
    }

    /// Creates a second process of host `i` on old files, after the host has recovered elsewhere or
    /// was retired.
    pub fn zombie(&self, i: usize, files: (Memory, Memory)) -> TestHost {
        self.shape.process(i, self.reopen(i, files), self.now)
    }

    /// Restarts a host in recovery, with new, empty files (R6).
    pub fn lose(&mut self, i: usize) {
        self.servers[i] = self.server(i);
        self.recover(i);
    }

    /// Crashes a host and deletes its files. It then starts to recover, connected to all live
    /// hosts.
    pub fn replace(&mut self, i: usize) {
        self.crash(i);
        self.lose(i);
        self.join(i);
    }
}
