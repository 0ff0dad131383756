//! Injects lost files, damaged files, power failures and retirements, and tracks the recovery of
//! hosts (R6).
//!
//! A restarting host opens its files as the agent does (`host-agent/src/files.rs`). It reuses them
//! if they are intact and no record can be missing. Otherwise it recovers.
//!
//! A server counts as faulty from its loss until it has recovered and a stable checkpoint covers
//! all records that its guest saw before. Until then, it may have forgotten what it told others.

use std::sync::atomic::Ordering;

use host_agent::Input;
use rand::{Rng, RngExt};
use shared_registers::host_side::HostRegisters;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::{HEADER_BYTES, floor_from_word, floor_word, read, stream_word};
use shared_registers::record::Checkpoint;
use shared_registers::words::{Words, WordsMut};

use crate::cluster;
use crate::engine::{Event, Sim};
use crate::history::Event as Happened;
use crate::servers::{Server, memory};
use crate::tampering::Tampered;
use testing::memory::Memory;

/// The interval between reads of the list of retired servers.
const RETIRED_LOOK: Micros = Micros::from_ms(1_000);

/// The extra restart delay of one guest after some power failures.
const GUEST_LATE: Micros = Micros::from_ms(800);

/// The damage to a host's files before it restarts (R6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// They are gone, and its guest with them.
    Gone,
    /// The read file is truncated.
    CutShort,
    /// One bit of the read file is flipped.
    Damaged,
    /// A power failure loses some of the unsynced pages.
    Power,
    /// A power failure after the system has written all pages.
    PowerLate,
    /// A power failure loses all changes since the last sync.
    PowerEarly,
}

impl Loss {
    /// Whether the loss also stops the guest.
    pub(crate) fn takes_guest(self) -> bool {
        !matches!(self, Loss::CutShort | Loss::Damaged)
    }

    pub(crate) fn is_power(self) -> bool {
        matches!(self, Loss::Power | Loss::PowerLate | Loss::PowerEarly)
    }

    fn name(self) -> &'static str {
        match self {
            Loss::Gone => "host file: gone",
            Loss::CutShort => "host file: cut short",
            Loss::Damaged => "host file: damaged",
            Loss::Power => "host file: power failure",
            Loss::PowerLate => "host file: power failure, all written",
            Loss::PowerEarly => "host file: power failure, nothing written",
        }
    }
}

/// The result of opening a server's files.
pub(crate) struct OpenedFiles {
    pub(crate) registers: HostRegisters<Memory, Memory>,
    pub(crate) recovers: bool,
    /// It lost its power: words of the file may lag behind what was shown.
    pub(crate) lags: bool,
}

impl Server {
    /// Opens the files of a restarting host like `files::open`. Also returns whether it must
    /// recover.
    fn open(&mut self, too_short: bool) -> (HostRegisters<Memory, Memory>, bool) {
        let geometry = self.config.geometry;
        let files = || (self.read.clone(), self.write.clone());
        let (read, write) = files();
        let reopen = || HostRegisters::reopen(geometry, read, write, self.tags.clone()).ok();
        let whole = (!too_short).then(reopen);
        let whole = whole.flatten().filter(|registers| !registers.may_lack_records(self.boot));
        let recovers = whole.is_none();
        let mut registers = whole.unwrap_or_else(|| {
            let (read, write) = files();
            HostRegisters::recover(geometry, read, write, self.tags.clone())
                .expect("files of their size")
        });
        registers.begin_use(self.boot);
        self.read.sync().expect("memory");
        (registers, recovers)
    }

    /// R6: the host's recovery count, incarnation and recovery state. A guest must restart when
    /// this value changes.
    pub(crate) fn host_generation(&self) -> (u64, u64, u64) {
        let word = |which| self.read.load(which, Ordering::Acquire);
        (self.recoveries, word(read::INCARNATION), word(read::RECOVERING))
    }

    /// R6: whether the host is recovering.
    pub(crate) fn recovers(&self) -> bool {
        self.host.as_ref().is_some_and(|host| host.waits_for().is_some())
    }

    /// R6: whether the server may have lost records, so that its earlier statements may not hold.
    pub(crate) fn has_forgotten(&self) -> bool {
        self.loss.is_some() || self.retired || self.shown_before.is_some() || self.recovers()
    }

    /// Lowers the counts known to the history to what the registers still hold.
    pub(crate) fn reset_observed_counts(&mut self, registers: &HostRegisters<Memory, Memory>) {
        for (writer, known) in ServerId::all(self.copied.len()).zip(&mut self.copied) {
            *known = registers.copied(writer).0.min(*known);
        }
        self.exposed = registers.exposed_all().into_vec();
    }

    fn forget(&mut self) {
        let before = self.shown_before.take().unwrap_or_else(|| vec![0; self.exposed.len()]);
        let most = before.iter().zip(&self.exposed).map(|(a, b)| *a.max(b));
        self.shown_before = Some(most.collect());
    }
}

impl Sim {
    /// Draws a kind of data loss.
    pub(crate) fn draw_loss(&mut self) -> Loss {
        let all = [Loss::Gone, Loss::CutShort, Loss::Damaged, Loss::Power, Loss::PowerLate];
        all[[0, 0, 0, 1, 2, 2, 3, 3, 4][self.rng.random_range(0..9)]]
    }

    /// Applies the pending loss to a server's files, and opens them.
    pub(crate) fn reopen_files(&mut self, host: ServerId) -> OpenedFiles {
        let loss = self.servers[host.index()].loss.take();
        let said = |writer| self.servers[host.index()].said_synced(writer);
        let said = Vec::from_iter(ServerId::all(self.plan.n).map(said));
        if let Some(loss) = loss {
            self.count(loss.name());
            self.apply_loss(host, loss);
            if !(loss.is_power() && self.plan.hosts.durable) {
                self.traffic.excuse(host);
            }
        }
        let tampered = self.tamper(host, loss);
        let server = &mut self.servers[host.index()];
        let is_whole = tampered.is_none() && server.needs_no_recovery(loss);
        let (registers, recovers) = server.open(loss == Some(Loss::CutShort));
        let needless = (is_whole && recovers).then(|| "recovers without need (T4, R10)".to_owned());
        if let Some(fault) = needless.or_else(|| tampered?.unnoticed(&registers)) {
            self.blame(host, fault);
        }
        let server = &mut self.servers[host.index()];
        if recovers {
            server.recoveries += 1;
            server.recovering = true;
            server.forget();
            self.count("host recovers");
        } else if loss == Some(Loss::Damaged) {
            // A flipped bit that lowers a count by unexposed records alone goes unnoticed.
            let left = |writer| registers.copied(writer).0;
            self.note_left(host, ServerId::all(self.plan.n).map(left).collect());
        } else if loss.is_some_and(Loss::is_power) {
            self.note_lost_copies(host, &said, &registers.exposed_all());
        }
        let lags = loss.is_some_and(Loss::is_power);
        OpenedFiles { registers, recovers, lags }
    }

    /// Often adds damage that a CRC misses to a loss that counts as one of the `f` faults.
    fn tamper(&mut self, host: ServerId, loss: Option<Loss>) -> Option<Tampered> {
        let tampered = match (loss?, self.disk_rng.random_range(0..3)) {
            (Loss::Damaged, 0) => self.damage_header(host),
            (Loss::Damaged, _) => self.tear_record(host),
            (Loss::PowerLate, _) => self.forge_record(host),
            _ => None,
        };
        tampered.inspect(|_| self.count("host file: damage that no CRC shows"))
    }

    fn apply_loss(&mut self, host: ServerId, loss: Loss) {
        let geometry = cluster::geometry(host, self.plan.n, &self.plan.rings);
        let server = &mut self.servers[host.index()];
        match loss {
            Loss::Gone => {
                server.read = memory(geometry.read_file_bytes(), &self.plan);
                server.tags = None;
                server.write = memory(geometry.write_file_bytes(), &self.plan);
            }
            Loss::CutShort => {
                let len = server.read.len();
                let kept = self.rng.random_range(0..len);
                // As the host agent does, discard a header that was cut short.
                let kept = if 8 * (kept as u64) < HEADER_BYTES { 0 } else { kept };
                server.read.clear(kept, len - kept);
            }
            Loss::Damaged => {
                let writer = ServerId(self.rng.random_range(0..self.plan.n as u16));
                let ring = geometry.stream_ring(writer);
                // Damage only data that is checked: records, floors and their counts.
                let word = match self.rng.random_range(0..8) {
                    0 => floor_word(writer),
                    1 => stream_word(writer, read::COPIED_SEQ),
                    _ => ring.base + self.rng.random_range(0..(ring.bytes / 8) as usize),
                };
                let bit = 1 << self.rng.random_range(0..64);
                let value = server.read.load(word, Ordering::Relaxed) ^ bit;
                server.read.store(word, value, Ordering::Relaxed);
            }
            Loss::Power | Loss::PowerLate | Loss::PowerEarly => {
                server.boot += 1;
                let rng = &mut self.rng;
                for file in [&server.read, &server.write] {
                    file.power_failure(|| match loss {
                        Loss::PowerLate => true,
                        Loss::PowerEarly => false,
                        _ => rng.next_u32() & 1 == 1,
                    });
                }
            }
        }
    }

    /// Cuts a host off from all peers but one, and schedules its crash with data loss.
    pub(crate) fn spread_to_one(&mut self, host: ServerId, back: Micros, loss: Loss) {
        if !self.may_fail(host) || self.servers[host.index()].host.is_none() {
            return;
        }
        self.servers[host.index()].loss = Some(loss);
        let n = self.plan.n as u16;
        let reached = ServerId((host.0 + self.rng.random_range(1..n)) % n);
        for other in ServerId::all(self.plan.n).filter(|other| ![host, reached].contains(other)) {
            self.break_link(host, other, back);
        }
        let delay = self.draw_duration((Micros(1_000), Micros(60_000)));
        self.after(delay, Event::HostDies { host, reached, back });
    }

    /// Performs the crash that [`Self::spread_to_one`] scheduled. The peer with the host's last
    /// records is unreachable for a while, so the one missing answer may be the one that matters.
    pub(crate) fn die_half_spread(&mut self, host: ServerId, reached: ServerId, back: Micros) {
        if self.healed || self.servers[host.index()].loss.is_none() {
            return;
        }
        self.count("host crash, half spread");
        self.crash_host(host);
        let back = Micros(back.0 % 100_000);
        for other in ServerId::all(self.plan.n).filter(|other| *other != reached) {
            let apart = self.draw_duration((Micros(0), Micros(600_000)));
            self.break_link(other, reached, back.plus(apart));
            if other != host {
                self.allow_reconnect(host, other);
            }
        }
        self.after(back, Event::HostStart(host));
        self.restart_guest_after_loss(host, back);
        if self.may_fail(reached) && self.draw_chance(self.plan.hosts.retired) {
            // No host waits for the retired peer. It returns with records that no other host has.
            self.crash_host(reached);
            self.retire(reached);
            let back = self.draw_duration((Micros(50_000), Micros(800_000)));
            self.after(back, Event::HostStart(reached));
        }
    }

    /// Stops a crashed host's guest and schedules its restart, if the loss affects the guest.
    pub(crate) fn restart_guest_after_loss(&mut self, host: ServerId, back: Micros) {
        if self.servers[host.index()].loss.is_some_and(Loss::takes_guest) {
            self.stop_guest(host);
            self.after(back.plus(Micros(50_000)), Event::GuestStart(host));
        }
    }

    /// Records the end of a recovery. Called after each step of a host.
    pub(crate) fn note_recovery(&mut self, host: ServerId) {
        let server = &mut self.servers[host.index()];
        let Some(process) = &server.host else { return };
        let now = process.waits_for().is_some();
        if std::mem::replace(&mut server.recovering, now) <= now {
            return;
        }
        let end = process.registers().copied(host).0;
        let geometry = cluster::geometry(host, self.plan.n, &self.plan.rings);
        let synced = ServerId::all(self.plan.n).filter(|writer| *writer != host).all(|writer| {
            let ring = geometry.stream_ring(writer);
            server.read.is_synced(ring.base..ring.base + (ring.bytes / 8) as usize)
        });
        server.retired = false;
        self.trusted.forget(host, end);
        for server in &mut self.servers {
            if let Some(shown) = &mut server.shown_before {
                // No checkpoint will cover the vanished records.
                shown[host.index()] = shown[host.index()].min(end);
            }
        }
        self.history.push(self.now, Happened::HostRecovered { host, end, synced });
    }

    /// A guest dies, and its store is deleted.
    pub(crate) fn wipe_guest(&mut self, server: ServerId, back: Micros) {
        let entry = &self.servers[server.index()];
        let Some((disk, _)) = entry.config.store.clone().filter(|_| entry.guest.is_some()) else {
            return;
        };
        if !self.may_fail(server) {
            return;
        }
        self.count("guest wiped");
        self.stop_guest(server);
        disk.wipe();
        let entry = &mut self.servers[server.index()];
        entry.wiped = Some(entry.copied[server.index()]);
        self.after(back, Event::GuestStart(server));
    }

    /// Destroys the register files and snapshots of some servers in a power failure. Together with
    /// all other faulty servers they are at most `f`.
    fn destroy_disks(&mut self, back: Micros) {
        for server in ServerId::all(self.plan.n) {
            let entry = &self.servers[server.index()];
            let runs = entry.host.is_some() && entry.guest.is_some();
            if runs && self.may_fail(server) && self.draw_chance(300) {
                self.count("disk destroyed in a power failure");
                self.wipe_guest(server, back);
                self.servers[server.index()].loss = Some(Loss::Gone);
            }
        }
    }

    /// Crashes all guests, or all guests and hosts, or cuts the power of all machines. Only a power
    /// failure with durability `process` can lose answered requests.
    pub(crate) fn kill_all(&mut self, most: Micros) {
        let what = if self.plan.hosts.blackouts { 2 } else { self.rng.random_range(0..3) };
        self.count(["all guests die", "all processes die", "power failure everywhere"][what]);
        if what == 2 && !self.plan.hosts.durable {
            self.history.push(self.now, Happened::Blackout);
        }
        // What one machine has on its disk the others get from it.
        let nothing = self.now.0.is_multiple_of(2) != self.plan.hosts.durable;
        let power = if nothing { Loss::PowerEarly } else { Loss::Power };
        // One guest restarts late, so the others may have to proceed without its last votes.
        let late = self
            .plan
            .hosts
            .blackouts
            .then(|| ServerId(self.rng.random_range(0..self.plan.n as u16)));
        if self.plan.hosts.blackouts {
            self.destroy_disks(most);
        }
        let gone = (what == 2).then(|| self.draw_never_returning()).flatten();
        for server in ServerId::all(self.plan.n) {
            let back = self.draw_duration((Micros(100), most));
            if what > 0 && self.servers[server.index()].host.is_some() {
                let loss = &mut self.servers[server.index()].loss;
                if what == 2 && loss.is_none() {
                    *loss = Some(power);
                }
                self.crash_host(server);
                self.servers[server.index()].crashed_with_all = gone != Some(server);
                if gone == Some(server) {
                    self.count("power failure everywhere, and one never returns");
                    self.stop_guest(server);
                    continue;
                }
                self.after(back, Event::HostStart(server));
            }
            self.stop_guest(server);
            let back = self.draw_duration((Micros(100), most));
            let later = if late == Some(server) { GUEST_LATE } else { Micros(0) };
            self.after(back.plus(later), Event::GuestStart(server));
        }
    }

    /// R10: a server that does not boot again after a power failure of all, if the others can do
    /// without it.
    fn draw_never_returning(&mut self) -> Option<ServerId> {
        let (hosts, n) = (&self.plan.hosts, self.plan.n);
        let all_marked = hosts.durable && hosts.always_first.trailing_ones() as usize >= n;
        let server = ServerId(self.disk_rng.random_range(0..n as u16));
        (all_marked && self.plan.processes.stay_down && self.may_fail(server)).then_some(server)
    }

    /// Ends the faulty state of servers whose losses this stable checkpoint covers.
    pub(crate) fn note_stable(&mut self, checkpoint: &Checkpoint) {
        for (me, server) in ServerId::all(self.plan.n).zip(&mut self.servers) {
            let Some((disk, _)) = &server.config.store else { continue };
            let stored =
                |upto: &mut u64| checkpoint.cut[me.index()] >= *upto && disk.covers(me, *upto);
            server.wiped.take_if(stored);
        }
        for server in self.servers.iter_mut().filter(|server| !server.recovering) {
            let covers = |shown: &mut Vec<u64>| {
                shown.iter().zip(&checkpoint.cut).all(|(shown, cut)| shown <= cut)
            };
            server.shown_before.take_if(covers);
        }
    }

    /// Retires a server whose host is down.
    pub(crate) fn retire(&mut self, server: ServerId) {
        if self.servers[server.index()].host.is_some() {
            return;
        }
        // As `difato retire`: all incarnations that any file here knows of are over.
        let floor = |of: &Server| of.read.load(floor_word(server), Ordering::Relaxed);
        let floors = self.servers.iter().map(|of| floor_from_word(floor(of)).unwrap_or(0));
        let below = floors.max().unwrap_or(0) | 1;
        if self.retired.contains(&(server, below)) {
            return; // Already retired, and it has not begun to recover since.
        }
        self.count("server retired");
        self.traffic.excuse(server);
        self.servers[server.index()].retired = true;
        self.retired.push((server, below));
        if self.draw_chance(500) {
            // The operator removes the files at once, before the host reports its retirement.
            self.servers[server.index()].loss = Some(Loss::Gone);
            self.stop_guest(server);
            self.after(RETIRED_LOOK, Event::GuestStart(server));
        }
        self.history.push(self.now, Happened::Retired { server });
        ServerId::all(self.plan.n).for_each(|host| self.schedule_retired_check(host, RETIRED_LOOK));
    }

    /// Schedules a host's check for retired servers. Agents check at startup and periodically.
    pub(crate) fn schedule_retired_check(&mut self, host: ServerId, within: Micros) {
        for (server, below) in self.retired.clone() {
            let delay = self.draw_duration((Micros(1), within));
            self.after(delay, Event::HostFloor { host, server, below });
        }
    }

    /// Informs all running hosts of the retirements. A retired server is started only after they
    /// have all checked, which they do every second.
    pub(crate) fn announce_retirements(&mut self) {
        for (server, below) in self.retired.clone() {
            for host in ServerId::all(self.plan.n).filter(|host| *host != server) {
                self.step_host(host, Input::Floor(server, below));
            }
        }
    }

    /// Performs a check that [`Self::schedule_retired_check`] scheduled.
    pub(crate) fn host_floor(&mut self, host: ServerId, server: ServerId, below: u32) {
        let process = self.servers[host.index()].host.as_ref();
        let knows = process.is_none_or(|process| below <= process.registers().floor(server));
        // A host on another machine has a different list.
        if !knows && (host != server || self.draw_chance(500)) {
            self.step_host(host, Input::Floor(server, below));
        }
    }

    /// Stops a host that has learned of its retirement. The operator removes its files.
    pub(crate) fn stop_retired_host(&mut self, host: ServerId) {
        self.count("retired host with its old files");
        self.crash_host(host);
        self.servers[host.index()].loss = Some(Loss::Gone);
        self.stop_guest(host);
        if self.healed {
            self.start_host(host, true);
            return self.start_guest(host);
        }
        let back = self.draw_duration((Micros(1_000), Micros(1_000_000)));
        self.after(back, Event::HostStart(host));
        self.after(back.plus(Micros(50_000)), Event::GuestStart(host));
    }

    /// At the end of the faults, a retired server returns without its files or stays down.
    pub(crate) fn return_retired(&mut self, host: ServerId) {
        let entry = &mut self.servers[host.index()];
        if entry.retired && !entry.recovers() {
            entry.loss = Some(Loss::Gone);
            self.crash_host(host);
            self.stop_guest(host);
        }
    }
}
