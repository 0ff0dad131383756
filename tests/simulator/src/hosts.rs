//! Runs the hosts and the trusted network. It passes events to the production hosts, and
//! schedules their frames. `observing` adds the changes in their registers to the history.
//!
//! A link is a connection: frames arrive in order or not at all. When a link breaks, frames in
//! flight are lost, and each end notices at a different time. A link holds a limited number of
//! frames, so a crashing host may have sent its newest records to only some peers.

mod ahead;
mod observing;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use host_agent::{Host, HostConfig, Input, Now, PeerFault};
use protocol::canary::{Canary, broken};
use rand::RngExt;
use shared_registers::crypto::{ClusterId, Digest, Secret};
use shared_registers::host_side::{Counter, HostRegisters, Sync};
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::read;
use shared_registers::limits::{AHEAD_FROM_US, LINK_SEND_BYTES, MAX_FRAMES_PER_TURN};
use shared_registers::record::Record;
use shared_registers::words::{Words, WordsMut};
use testing::invariants::CheckSchedule;
use testing::memory::Memory;

use crate::cluster;
use crate::engine::{Event, Sim};
use crate::faults::STORES_BEFORE_DEATH;
use crate::history::{Event as Happened, RecordSeen};
use crate::plan::MAX_LINK_FRAMES;
use crate::records;
use crate::recovery::OpenedFiles;

/// The interval between background syncs of a read file.
const SYNC_EVERY: Micros = Micros::from_ms(1_000);

/// A change of a link's state, with the generation of the connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LinkChange {
    Up(u64),
    Down(u64),
}

/// One direction of a link.
#[derive(Clone, Default)]
struct Direction {
    in_flight: usize,
    bytes: usize,
    /// The next frame comes after this.
    floor: Micros,
    /// The last connection that the receiver was told is up.
    told: u64,
}

/// The link between two hosts.
#[derive(Clone, Default)]
struct Link {
    up: bool,
    /// The connection's generation. Data sent in an earlier generation is lost.
    generation: u64,
    /// Not connected again before this.
    down_until: Micros,
    /// From the lower number to the higher, and back.
    ways: [Direction; 2],
}

/// The trusted network.
pub(crate) struct Trusted {
    n: usize,
    links: Vec<Link>,
    /// By stream: a description of every record that any host has held.
    records: Vec<Vec<Arc<RecordSeen>>>,
    /// By stream: the bytes of those records.
    pub(crate) streams: Vec<Vec<Vec<u8>>>,
}

impl Trusted {
    pub(crate) fn new(n: usize) -> Trusted {
        let (records, streams) = (vec![Vec::new(); n], vec![Vec::new(); n]);
        Trusted { n, links: vec![Link::default(); n * n], records, streams }
    }

    fn link(&mut self, a: ServerId, b: ServerId) -> &mut Link {
        &mut self.links[a.min(b).index() * self.n + a.max(b).index()]
    }

    fn direction(&mut self, from: ServerId, to: ServerId) -> &mut Direction {
        &mut self.link(from, to).ways[usize::from(from > to)]
    }
}

impl Sim {
    fn host_now(&mut self, host: ServerId) -> Now {
        let server = &mut self.servers[host.index()];
        let mono = server.host_clock.show(self.now);
        Now { wall: mono.plus(server.wall), mono, raw: server.raw_clock.read(self.now) }
    }

    /// A host agent starts, on an empty file or on the one that it left.
    pub(crate) fn start_host(&mut self, host: ServerId, again: bool) {
        let (n, now) = (self.plan.n, self.host_now(host));
        let order_keys = cluster::host_keys(host, self.plan.initial_clients());
        let lease_clock = self.plan.service.is_some();
        let config = HostConfig { order_keys, exchange: self.plan.timing.exchange, lease_clock };
        if self.servers[host.index()].host.is_some() {
            return;
        }
        if self.servers[host.index()].retired {
            self.announce_retirements();
        }
        let mut found = if again { self.reopen_files(host) } else { self.make_files(host) };
        let has = |hosts: u32| hosts >> host.0 & 1 == 1;
        let key = has(self.plan.hosts.tagged).then(|| Secret::new(self.disk_rng.random()));
        self.servers[host.index()].tags = found.registers.tag_records(key).cloned();
        if has(self.plan.hosts.sending_ahead) {
            self.servers[host.index()].read.store(
                read::USUAL_SYNC,
                AHEAD_FROM_US,
                Ordering::Relaxed,
            );
        }
        let registers = found.registers.durable(self.plan.hosts.durable);
        self.servers[host.index()].read.sync().expect("memory");
        // Capture the state of the file before the host's first step changes it.
        let copied = ServerId::all(n).map(|writer| registers.copied(writer).0).collect();
        let mut exposed = registers.exposed_all().into_vec();
        let last = |writer| registers.last_change(writer, registers.copied(writer));
        let changes = ServerId::all(n).map(last).collect();
        let server = &mut self.servers[host.index()];
        if found.recovers {
            server.reset_observed_counts(&registers);
        }
        let mut process = Host::new(config, registers, now);
        process.keep_syncing_first_for(self.plan.hosts.linger);
        if has(self.plan.hosts.always_first) {
            process.always_sync_first();
        }
        if found.lags {
            exposed = process.registers().exposed_all().into_vec();
        }
        server.host = Some(process);
        server.host_checks = CheckSchedule::default();
        (server.attended, server.was_marked) = (false, true);
        server.host_epoch += 1;
        (server.dies_after, server.tick, server.crashed_with_all) = (None, None, false);
        server.sync_at = Some(Micros(0));
        let epoch = server.host_epoch;
        let recovers = found.recovers;
        let started = Happened::HostStarted { host, recovers, copied, exposed, changes };
        self.history.push(self.now, started);
        self.load_list(host);
        self.after(Micros(1), Event::HostTick(host, epoch));
        for peer in ServerId::all(n).filter(|peer| *peer != host) {
            let delay = self.draw_duration((Micros(100), Micros(20_000)));
            self.after(delay, Event::LinkDial(host, peer));
        }
        // Before any link is up.
        self.schedule_retired_check(host, Micros(50));
        self.observe(host);
        self.after_host_step(host);
        self.update_doorbell(host);
    }

    /// R8: notifies a host when its guest connects to the doorbell or disconnects.
    pub(crate) fn update_doorbell(&mut self, host: ServerId) {
        let server = &mut self.servers[host.index()];
        let here = server.guest.is_some();
        if server.host.is_none() || server.attended == here {
            return;
        }
        server.attended = here;
        if here {
            self.step_host(host, Input::Greet);
        }
        self.step_host(host, Input::AtDoorbell(here));
    }

    /// A host's first start.
    fn make_files(&mut self, host: ServerId) -> OpenedFiles {
        let server = &mut self.servers[host.index()];
        let (read, write) = (server.read.clone(), server.write.clone());
        let registers = HostRegisters::create(server.config.geometry, read, write);
        let mut registers = registers.expect("the files match the geometry");
        registers.set_header(read::BOOT, server.boot);
        registers.begin_use(server.boot);
        server.read.sync().expect("memory");
        OpenedFiles { registers, recovers: false, lags: false }
    }

    /// A host agent is gone; its file stays.
    pub(crate) fn crash_host(&mut self, host: ServerId) {
        let server = &mut self.servers[host.index()];
        if server.host.take().is_none() {
            return;
        }
        server.host_epoch += 1;
        server.dies_after = None;
        server.read.revive();
        self.history.push(self.now, Happened::HostCrashed { host });
        for peer in ServerId::all(self.plan.n).filter(|peer| *peer != host) {
            self.break_link(host, peer, Micros(0));
        }
    }

    pub(crate) fn poll_write_file(&mut self, host: ServerId) {
        self.step_host(host, Input::Guest);
    }

    pub(crate) fn host_tick(&mut self, host: ServerId, epoch: u64) {
        if self.servers[host.index()].host_epoch == epoch {
            // The period follows the host's drifting clock, and the timer may be early or late.
            let clock = self.servers[host.index()].host_clock;
            let due = clock.when(clock.show(self.now).plus(self.plan.timing.exchange));
            let timer = self.skewed(due);
            if let Some(now) = self.servers[host.index()].tick.replace(timer) {
                self.count_timer_fault(now);
            }
            self.at(timer.at, Event::HostTick(host, epoch));
            self.step_host(host, Input::Tick);
            self.retire_by_time_out(host);
        }
    }

    pub(crate) fn host_link(
        &mut self,
        host: ServerId,
        peer: ServerId,
        epoch: u64,
        link: LinkChange,
    ) {
        if self.servers[host.index()].host_epoch != epoch {
            return;
        }
        // Ignore notifications about a connection that was replaced.
        let told = &mut self.trusted.direction(peer, host).told;
        match link {
            LinkChange::Up(generation) if generation > *told => {
                *told = generation;
                self.step_host(host, Input::PeerUp(peer));
            }
            LinkChange::Down(generation) if generation >= *told => {
                self.step_host(host, Input::PeerDown(peer));
            }
            LinkChange::Up(_) | LinkChange::Down(_) => {}
        }
    }

    pub(crate) fn host_frame(
        &mut self,
        to: ServerId,
        from: ServerId,
        generation: u64,
        bytes: &[u8],
    ) {
        if !self.is_linked(from, to, generation) {
            return;
        }
        self.history.trace((from, to, bytes));
        let direction = self.trusted.direction(from, to);
        (direction.in_flight, direction.bytes) =
            (direction.in_flight - 1, direction.bytes - bytes.len());
        self.step_host(to, Input::PeerFrame(from, bytes));
        self.pump_link(from, to);
    }

    /// Two hosts connect, if they can.
    pub(crate) fn link_dial(&mut self, a: ServerId, b: ServerId) {
        let lives = |s: ServerId| self.servers[s.index()].host.is_some();
        if !lives(a) || !lives(b) {
            return; // A host dials when it starts.
        }
        let now = self.now;
        let link = self.trusted.link(a, b);
        if link.up {
            return;
        }
        if now < link.down_until {
            let at = link.down_until;
            return self.at(at, Event::LinkDial(a, b));
        }
        link.up = true;
        link.generation += 1;
        let generation = link.generation;
        for (host, peer) in [(a, b), (b, a)] {
            let at = now.plus(self.draw_duration(self.plan.trusted.delay));
            let direction = self.trusted.direction(peer, host);
            (direction.in_flight, direction.bytes, direction.floor) = (0, 0, at);
            let epoch = self.servers[host.index()].host_epoch;
            let link = LinkChange::Up(generation);
            self.at(at, Event::HostLink { host, peer, epoch, link });
        }
    }

    /// Breaks a link for at least `down_for`. Frames in flight are lost, and both ends notice
    /// later. Returns false if the link was already down.
    pub(crate) fn break_link(&mut self, a: ServerId, b: ServerId, down_for: Micros) -> bool {
        let until = self.now.plus(down_for);
        let link = self.trusted.link(a, b);
        link.down_until = link.down_until.max(until);
        if !std::mem::take(&mut link.up) {
            return false;
        }
        let generation = link.generation;
        link.generation += 1;
        let mut latest = Micros(0);
        for (host, peer) in [(a, b), (b, a)] {
            // Not before it learned that the link was up.
            let floor = self.trusted.direction(peer, host).floor.max(self.now);
            let at = floor.plus(self.draw_duration((Micros(1), Micros(30_000))));
            latest = latest.max(at);
            let epoch = self.servers[host.index()].host_epoch;
            let link = LinkChange::Down(generation);
            self.at(at, Event::HostLink { host, peer, epoch, link });
        }
        let redial = latest.plus(self.draw_duration((Micros(1_000), Micros(100_000))));
        self.at(redial, Event::LinkDial(a, b));
        true
    }

    /// A link that is down may come up again.
    pub(crate) fn allow_reconnect(&mut self, a: ServerId, b: ServerId) {
        let now = self.now;
        self.trusted.link(a, b).down_until = now;
    }

    /// All links come up again soon.
    pub(crate) fn reconnect_all_links(&mut self) {
        for a in ServerId::all(self.plan.n) {
            for b in ServerId::all(self.plan.n).filter(|b| a < *b) {
                self.trusted.link(a, b).down_until = self.now;
                self.after(Micros(100_000), Event::LinkDial(a, b));
            }
        }
    }

    pub(crate) fn step_host(&mut self, host: ServerId, input: Input<'_>) {
        self.allow_marks_as_planned(host);
        let (now, before) = (self.host_now(host), self.admitted(host));
        let server = &mut self.servers[host.index()];
        let Some(process) = &mut server.host else { return };
        process.registers_mut().wake();
        let peer = match &input {
            Input::PeerFrame(peer, _) => Some(*peer),
            _ => None,
        };
        let dies = match &input {
            // Crash only in a step that has writes to tear.
            Input::Guest if process.has_frames() => server.dies_after.take(),
            Input::PeerFrame(..) if !server.dies_admitting => server.dies_after.take(),
            _ => None,
        };
        match (dies, self.now.0 % 4) {
            // Often just before or within the consuming of an admitted frame (R3, T4).
            (Some(0..STORES_BEFORE_DEATH), stores @ 0..2) if matches!(input, Input::Guest) => {
                server.read.kill_at_word(read::CONSUMED_CRCS, stores);
            }
            (Some(stores), _) => server.read.kill_after(stores),
            (None, _) => {}
        }
        let is_full = |file: &Memory| file.load(read::STREAM_FULL, Ordering::Relaxed) != 0;
        let was_full = is_full(&server.read) && !matches!(input, Input::Greet);
        let checkpoints = process.registers().counter(Counter::Checkpoints);
        // The step runs on after a kill, and may trip over its own lost stores. A real process does
        // not get that far.
        let step = catch_unwind(AssertUnwindSafe(|| process.step(now, input)));
        let reclaims = process.registers().counter(Counter::Checkpoints) > checkpoints;
        server.ring_waits = was_full && is_full(&server.read);
        if dies.is_some() || server.read.is_killed() {
            assert!(server.read.has_lost() || step.is_ok(), "host {host} panicked before its kill");
            return self.crash_in_step(host, dies.is_none());
        }
        match step.unwrap_or_else(|panic| resume_unwind(panic)) {
            Ok(turn) if turn.more => self.after(Micros(20), Event::HostPoll(host)),
            Ok(_) => {}
            Err(PeerFault::Over { .. }) if self.servers[host.index()].retired => {
                return self.stop_retired_host(host);
            }
            Err(fault) => {
                let (peer, what) = (peer.unwrap_or(host), fault.to_string());
                self.history.push(self.now, Happened::HostFault { host, peer, what });
                self.break_link(host, peer, Micros(0));
            }
        }
        self.check_no_difference(host);
        self.check_host_if_due(host);
        let queues = self.servers[host.index()].host.as_ref().map(Host::queues);
        queues.into_iter().flatten().for_each(|queue| self.measure(host, queue));
        if !self.servers[host.index()].recovering {
            let admitted = self.admitted(host) - before;
            self.measure(host, ("records admitted in one turn", admitted, MAX_FRAMES_PER_TURN));
        }
        self.observe(host);
        if reclaims {
            self.check_copies(host, "takes a checkpoint for stable");
        }
        self.check_mark(host);
        self.after_host_step(host);
    }

    /// R12: no disk goes back here, so no liar and no other fault may separate two hosts.
    fn check_no_difference(&mut self, host: ServerId) {
        let Some(process) = &self.servers[host.index()].host else { return };
        if let Some(peer) = ServerId::all(self.plan.n).find(|peer| process.differs_from(*peer)) {
            let what = "is taken to have another history (R12)".to_owned();
            self.history.push(self.now, Happened::HostFault { host, peer, what });
        }
    }

    /// Ends a host that was killed, or `lost_power`, during its last step.
    fn crash_in_step(&mut self, host: ServerId, lost_power: bool) {
        assert!(!self.healed, "host {host} is killed after the faults have ended");
        let torn = self.servers[host.index()].read.has_lost();
        self.count(match (lost_power, torn) {
            (true, _) => "power failure during a change of the sync mode",
            (false, true) => "host crash in mid-step",
            (false, false) => "host crash",
        });
        let time = self.plan.processes.host_crash_every.map_or(Micros(0), |(_, most)| most);
        let back = self.draw_duration((Micros(100), time));
        self.after(back, Event::HostStart(host));
        if lost_power {
            self.lose_power(host);
        }
        self.crash_host(host);
        self.check_mark(host);
        // The step may have discarded unexposed records before it was cut off.
        self.note_forgotten(host);
        self.restart_guest_after_loss(host, back);
    }

    /// The length of a running host's own stream.
    fn admitted(&self, host: ServerId) -> usize {
        let process = self.servers[host.index()].host.as_ref();
        process.map_or(0, |process| process.registers().copied(host).0 as usize)
    }

    /// Records the current length of a host's queue.
    fn measure(&mut self, host: ServerId, queue: (&'static str, usize, usize)) {
        let news = self.servers[host.index()].longest.update(u32::from(host.0), queue);
        if let Some(event) = news {
            self.history.push(self.now, event);
        }
    }

    /// Does what the agent does after a step: sends frames, rings the doorbell and sleeps.
    fn check_host_if_due(&mut self, host: ServerId) {
        let server = &mut self.servers[host.index()];
        if let Some(process) = &server.host
            && server.host_checks.is_due()
        {
            process.check_invariants();
        }
    }

    fn after_host_step(&mut self, host: ServerId) {
        self.send_ahead(host);
        for peer in ServerId::all(self.plan.n).filter(|peer| *peer != host) {
            self.pump_link(host, peer);
        }
        let bell = self.draw_duration((Micros(5), Micros(100)));
        let Some(process) = &mut self.servers[host.index()].host else { return };
        if process.must_ring() {
            self.after(bell, Event::GuestBell(host));
        }
        let Some(process) = &mut self.servers[host.index()].host else { return };
        process.registers_mut().doze();
        if process.has_frames() || process.registers().wants_commit() {
            self.after(Micros(20), Event::HostPoll(host));
        }
        if self.plan.hosts.durable {
            // What was synced counts from now on.
            self.observe(host);
        }
        self.sync_if_due(host);
        self.note_recovery(host);
    }

    /// R6: the agent syncs the read file in the background, unless each record counts only when
    /// synced.
    fn sync_if_due(&mut self, host: ServerId) {
        let (takes, now) = (self.draw_duration((Micros(100), Micros(30_000))), self.now);
        let server = &mut self.servers[host.index()];
        let Some(process) = &mut server.host else { return };
        let registers = process.registers();
        let due = server.sync_at.is_some_and(|at| at <= now || registers.wants_sync());
        if due && !registers.syncs_first() {
            server.sync_at = None;
            let (sync, epoch) = (process.begin_sync(), server.host_epoch);
            self.after(takes, Event::HostSynced { host, epoch, sync });
            self.note_marks(host);
        }
    }

    pub(crate) fn host_synced(&mut self, host: ServerId, epoch: u64, sync: Sync) {
        let server = &mut self.servers[host.index()];
        if server.host_epoch == epoch && server.host.is_some() {
            server.read.sync_from(sync.from).expect("memory");
            server.sync_at = Some(self.now.plus(SYNC_EVERY));
            self.step_host(host, Input::Synced(sync));
            self.note_synced(host);
        }
    }

    /// R9: adds the synced counts to the history, if the host reports them to its guest.
    fn note_synced(&mut self, host: ServerId) {
        let server = &self.servers[host.index()];
        let registers = server.host.as_ref().map(Host::registers);
        if self.plan.hosts.durable && registers.is_some_and(|registers| !registers.syncs_first()) {
            let upto = ServerId::all(self.plan.n).map(|w| server.said_synced(w)).collect();
            self.history.push(self.now, Happened::Synced { host, upto });
        }
    }

    /// When the next frame on a link arrives.
    fn next_arrival(&mut self, from: ServerId, to: ServerId) -> Micros {
        let at = self.now.plus(self.draw_duration(self.plan.trusted.delay));
        let floor = &mut self.trusted.direction(from, to).floor;
        *floor = at.max(floor.plus(Micros(1)));
        *floor
    }

    /// Whether a link still has the connection of this generation.
    pub(crate) fn is_linked(&mut self, a: ServerId, b: ServerId, generation: u64) -> bool {
        self.trusted.link(a, b).generation == generation
    }

    /// Gives a link as many frames as it holds.
    fn pump_link(&mut self, from: ServerId, to: ServerId) {
        self.allow_marks_as_planned(from);
        let link = self.trusted.link(from, to);
        let generation = link.generation;
        if link.up
            && let Some(notice) = self.take_notice(from, to, generation)
        {
            let at = self.next_arrival(from, to);
            self.at(at, notice);
        }
        while self.trusted.link(from, to).up
            && self.trusted.direction(from, to).in_flight < self.plan.trusted.window
            && self.trusted.direction(from, to).bytes < LINK_SEND_BYTES
        {
            let mut bytes = Vec::new();
            let Some(host) = &mut self.servers[from.index()].host else { return };
            if !host.next_frame(to, &mut bytes) {
                return;
            }
            if counts_more(&bytes, self.plan.n, |writer| host.registers().exposed(writer)) {
                let what = "counts unexposed records in its LENGTHS (R6)".to_owned();
                self.history.push(self.now, Happened::HostFault { host: to, peer: from, what });
            }
            if !Record::decode(&bytes[1..], self.plan.n).is_ok_and(|it| it.stamp.writer == from) {
                self.check_copies(from, "tells a peer of other streams");
            }
            if broken(Canary::R3Twin) && to.0 % 2 == 1 {
                bytes = forked_frame(bytes, self.plan.n);
            }
            let at = self.next_arrival(from, to);
            let direction = self.trusted.direction(from, to);
            (direction.in_flight, direction.bytes) =
                (direction.in_flight + 1, direction.bytes + bytes.len());
            let (frames, held) = (direction.in_flight, direction.bytes);
            self.at(at, Event::HostFrame { to, from, generation, bytes });
            // The last frame may exceed the link's capacity.
            let geometry = cluster::geometry(from, self.plan.n, &self.plan.rings);
            let largest = 1 + geometry.max_record_bytes();
            self.measure(from, ("bytes on a link", held, LINK_SEND_BYTES + largest));
            self.measure(from, ("frames on a link", frames, MAX_LINK_FRAMES));
        }
    }
}

impl Trusted {
    /// R6: truncates a stream to `end` records.
    pub(crate) fn forget(&mut self, writer: ServerId, end: u64) {
        self.records[writer.index()].truncate(end as usize);
        self.streams[writer.index()].truncate(end as usize);
    }

    /// Describes a record for the history. Identical copies share one description.
    fn note(&mut self, writer: ServerId, seq: Seq, bytes: &[u8], id: ClusterId) -> Arc<RecordSeen> {
        let digest = Digest::of(&[bytes]);
        let stream = &mut self.records[writer.index()];
        let index = (seq.0 - 1) as usize;
        if let Some(known) = stream.get(index).filter(|known| known.digest == digest) {
            return known.clone();
        }
        let record = Arc::new(records::describe(writer, seq, bytes, self.n, &id));
        if index == stream.len() {
            stream.push(record.clone());
            self.streams[writer.index()].push(bytes.to_vec());
        }
        record
    }
}

/// Only for [`Canary::R3Twin`]: the altered frame that half of the hosts receive. It simulates two
/// hosts that share the first server's id and admit different records.
fn forked_frame(frame: Vec<u8>, n: usize) -> Vec<u8> {
    let Ok(mut record) = Record::decode(&frame[1..], n) else { return frame };
    if record.stamp.writer != ServerId(0) {
        return frame;
    }
    record.stamp.time = record.stamp.time.plus(Micros(1));
    let mut other = vec![frame[0]];
    Record::encode(&record.stamp, record.body, &mut other);
    other
}

/// Whether `frame` is a LENGTHS frame that counts more records of a stream than `exposed` says.
fn counts_more(frame: &[u8], n: usize, exposed: impl Fn(ServerId) -> Seq) -> bool {
    // The kind (1) and nine bytes of flags come first. Each stream then has a count and a floor.
    let Some(([1, ..], streams)) = frame.split_first_chunk::<10>() else { return false };
    let counts = streams.chunks(12).take(n).filter_map(|stream| stream.first_chunk());
    (0..).zip(counts).any(|(k, count)| u64::from_le_bytes(*count) > exposed(ServerId(k)).0)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use shared_registers::layout::{LinkState, hint_word};
    use shared_registers::words::Words;

    use super::*;

    /// Whether every host says that its link to every other is up (R8).
    fn all_linked(sim: &Sim) -> bool {
        let up = |host: ServerId, peer: ServerId| {
            let word = hint_word(peer, 0);
            let state = sim.servers[host.index()].read.load(word, Ordering::Relaxed);
            host == peer || state == LinkState::Up as u64
        };
        let all = ServerId::all(sim.plan.n);
        all.clone().all(|host| all.clone().all(|peer| up(host, peer)))
    }

    fn pass(sim: &mut Sim, time: Micros) {
        let end = sim.now.plus(time);
        while sim.now < end {
            sim.step();
        }
    }

    /// The notification that an old link closed may arrive after the new link is up. Applying it to
    /// the new link would disconnect the two hosts forever.
    #[test]
    fn a_host_that_comes_back_at_once_is_linked_again() {
        for seed in 0..50 {
            let mut sim = Sim::calm(seed);
            pass(&mut sim, Micros(300_000));
            assert!(all_linked(&sim), "seed {seed}");
            sim.crash_host(ServerId(0));
            sim.start_host(ServerId(0), true);
            pass(&mut sim, Micros(300_000));
            assert!(all_linked(&sim), "seed {seed}");
        }
    }

    #[test]
    fn two_runs_differ_in_which_hosts_frames_differ_in_one_byte() {
        let trace = |byte| {
            let mut sim = Sim::calm(1);
            let (from, to) = (ServerId(0), ServerId(1));
            let direction = sim.trusted.direction(from, to);
            (direction.in_flight, direction.bytes) = (1, 1);
            // Its link is not up: nobody looks at what comes.
            sim.host_frame(to, from, 0, &[byte]);
            sim.history().hash()
        };
        assert_eq!(trace(7), trace(7));
        assert_ne!(trace(7), trace(8));
    }
}
