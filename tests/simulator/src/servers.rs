//! The state of each simulated server: files, clocks and processes. This module also starts and
//! stops guests, passes events to them, and routes their output to the network and the history.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use host_agent::Host;
use protocol::roster::slots::Standing;
use protocol::{guest, replica};
use rand::{Rng, RngExt};
use rand_chacha::ChaCha8Rng;
use shared_registers::host_side::Tags;
use shared_registers::ids::{Batch, ClientId, Micros, OrderNumber, ServerId};
use shared_registers::layout::{Geometry, read, write};
use shared_registers::words::Words;

use crate::clock::Clock;
use crate::cluster;
use crate::engine::{Event, Sim};
use crate::faults::Timer;
use crate::guard::Guard;
use crate::guest::store::Disk;
use crate::guest::{Guest, GuestConfig, GuestInput, GuestOutput};
use crate::history::{Event as Happened, HighWaterMarks};
use crate::plan::Plan;
use crate::recovery::Loss;
use crate::service::faults::RawClock;
use testing::invariants::CheckSchedule;
use testing::memory::{FaultyWords, Memory};

/// Where virtual time begins for wall clocks: some day of 2023.
pub(crate) const EPOCH: Micros = Micros(1_700_000_000_000_000);

/// A guest gives up on a snapshot source that is silent for this long.
const SILENCE: Micros = Micros::from_ms(200);
/// Records per read. The value is small, so that a guest often acts before it has read everything.
const RECORDS_AT_ONCE: usize = 7;

/// A server: a host and a guest, and what they share.
pub(crate) struct Server {
    pub(crate) read: Memory,
    pub(crate) write: Memory,
    pub(crate) host: Option<Host<Memory, Memory>>,
    /// The host agent's epoch, which increases with each start and crash.
    pub(crate) host_epoch: u64,
    /// When to check the invariants of the present host process.
    pub(crate) host_checks: CheckSchedule,
    pub(crate) host_clock: Clock,
    pub(crate) raw_clock: RawClock,
    /// The maximum lengths of the host's queues, across restarts.
    pub(crate) longest: HighWaterMarks,
    /// Offset of the host's wall clock from its monotonic clock.
    pub(crate) wall: Micros,
    /// The host's next step is its last: only this many of its stores take effect.
    pub(crate) dies_after: Option<u64>,
    /// The crash must happen in a step that takes a frame from the guest.
    pub(crate) dies_admitting: bool,
    /// Until when the power fails after sending a proposal ahead, and for how long.
    pub(crate) loses_proposal: Option<(Micros, Micros)>,
    /// The damage to a host's files before it restarts (R6).
    pub(crate) loss: Option<Loss>,
    /// Names the boot of its machine.
    pub(crate) boot: u64,
    /// The host went down in a cluster-wide crash, or in a power failure beyond the `f` faults.
    pub(crate) crashed_with_all: bool,
    /// How often the host began to recover. `recovering` stays set across a crash.
    pub(crate) recoveries: u64,
    pub(crate) recovering: bool,
    /// The server is retired and has not returned.
    pub(crate) retired: bool,
    /// The records exposed to the guest before its host lost records, until a checkpoint covers
    /// them.
    pub(crate) shown_before: Option<Vec<u64>>,
    /// The stream's length when the guest's store was deleted. Cleared when a stable checkpoint
    /// that covers these records is stored.
    pub(crate) wiped: Option<u64>,
    /// The value of [`Self::host_generation`] when the guest started (R6).
    began_under: (u64, u64, u64),
    /// P8: where the previous guest's frames end in the write file, until the host has taken them.
    inherited: Option<u64>,
    /// The guest's last batch and delivery before the latest step in which it has delivered.
    before_delivery: Option<(Batch, OrderNumber)>,
    /// What the history knows of its registers: records copied and exposed, per stream.
    pub(crate) copied: Vec<u64>,
    pub(crate) exposed: Vec<u64>,
    /// The file `tags`, if the host tags its records (T2).
    pub(crate) tags: Option<Tags>,
    /// R10: whether the read file had the mark after the host's previous step.
    pub(crate) was_marked: bool,
    /// R10: whether the own ring was full before and after the present step.
    pub(crate) ring_waits: bool,
    /// Per stream: the reclaimed records that the history knows of.
    pub(crate) first: Vec<u64>,
    pub(crate) guard: Guard,
    pub(crate) guest: Option<Guest>,
    /// Whether the host knows that a guest is at its doorbell.
    pub(crate) attended: bool,
    pub(crate) guest_epoch: u64,
    pub(crate) config: GuestConfig,
    /// The last delivery and the last committed batch of a correct guest.
    pub(crate) delivered: OrderNumber,
    pub(crate) committed: Batch,
    guest_clock: Clock,
    timer: Option<Timer>,
    /// The time of the next background sync of the read file. `None` during a sync.
    pub(crate) sync_at: Option<Micros>,
    /// The host's next exchange.
    pub(crate) tick: Option<Timer>,
}

impl Server {
    pub(crate) fn new(me: ServerId, plan: &Plan, rng: &mut ChaCha8Rng) -> Server {
        let geometry =
            Geometry { cluster: plan.cluster(), ..cluster::geometry(me, plan.n, &plan.rings) };
        let mut clock = |offset: u64| Clock {
            offset: Micros(rng.random_range(0..offset)).plus(plan.least_offset()),
            drift_ppm: rng.random_range(-plan.processes.drift_ppm..=plan.processes.drift_ppm),
        };
        let (host_clock, guest_clock) = (clock(10_000_000), clock(10_000_000));
        let lying = plan.clients.iter().zip(0..).filter(|(client, _)| client.lying);
        let lying = lying.map(|(_, id)| (ClientId(id), cluster::order_keys(ClientId(id), plan.n)));
        let config = GuestConfig {
            me,
            n: plan.n,
            clients: plan.clients.len(),
            cluster: plan.cluster(),
            geometry,
            core: core_config(me, plan),
            coordination: plan.service.is_some(),
            tick_every: plan.timing.tick_every,
            start_pause: plan.queries.as_ref().and_then(|queries| queries.start_pause),
            strategies: plan.guests[me.index()].clone().unwrap_or_default(),
            seed: rng.next_u64(),
            lying: lying.collect(),
            script: plan.script.clone(),
            store: plan.hosts.store.map(|takes| (Disk::default(), takes)),
        };
        Server {
            read: memory(geometry.read_file_bytes(), plan),
            write: memory(geometry.write_file_bytes(), plan),
            host: None,
            host_epoch: 0,
            host_checks: CheckSchedule::default(),
            host_clock,
            raw_clock: RawClock::new(host_clock),
            longest: HighWaterMarks::default(),
            wall: EPOCH.plus(Micros(rng.random_range(0..5_000_000))),
            dies_after: None,
            dies_admitting: false,
            loses_proposal: None,
            loss: None,
            boot: 0,
            crashed_with_all: false,
            recoveries: 0,
            recovering: false,
            retired: false,
            shown_before: None,
            wiped: None,
            began_under: (0, 0, 0),
            inherited: None,
            before_delivery: None,
            copied: vec![0; plan.n],
            exposed: vec![0; plan.n],
            tags: None,
            was_marked: false,
            ring_waits: false,
            first: vec![0; plan.n],
            guard: Guard::new(geometry, None, Micros(0)),
            guest: None,
            attended: false,
            guest_epoch: 0,
            config,
            delivered: OrderNumber(0),
            committed: Batch(0),
            guest_clock,
            timer: None,
            sync_at: Some(Micros(0)),
            tick: None,
        }
    }

    /// Whether the server counts as faulty because it lost snapshots that may exist nowhere else.
    /// This lasts until it stores a stable checkpoint that covers its earlier claims. A guest
    /// without a store loses its snapshots at every restart.
    pub(crate) fn is_behind(&self) -> bool {
        let reclaimed = self.first.iter().any(|first| *first > 0);
        let forgets = self.config.store.is_none() && reclaimed;
        self.wiped.is_some() || forgets && self.guest.as_ref().is_some_and(|guest| !guest.serves())
    }
}

/// A register file of a server.
pub(crate) fn memory(bytes: u64, plan: &Plan) -> Memory {
    let on_disk = plan.hosts.loss_every.is_some() || plan.hosts.durable || plan.hosts.blackouts;
    Memory::new(if on_disk { FaultyWords::on_disk(bytes) } else { FaultyWords::new(bytes) })
}

fn core_config(me: ServerId, plan: &Plan) -> guest::Config {
    guest::Config {
        replica: replica_config(me, plan),
        verifier: cluster::verifier_of(plan),
        exchange: plan.timing.exchange,
        silence: SILENCE,
        records_at_once: RECORDS_AT_ONCE,
        stores: plan.hosts.store.is_some(),
    }
}

fn replica_config(me: ServerId, plan: &Plan) -> replica::Config {
    let limits = cluster::geometry(me, plan.n, &plan.rings).limits;
    replica::Config {
        me,
        n: plan.n,
        clients: plan.initial_clients(),
        cluster: plan.cluster(),
        max_payload_bytes: limits.max_payload_bytes,
        window: plan.timing.window,
        checkpoint_weight: limits.checkpoint_weight(),
        soft_batch_bytes: limits.soft_batch_bytes(),
        orders_per_batch: plan.rings.orders_per_batch,
        change: plan.timing.change,
        change_cap: plan.timing.change_cap,
        host_down: plan.timing.host_down,
        signatures: plan.timing.signatures,
        retain_messages: cluster::RETAIN_MESSAGES,
        retain_bytes: cluster::RETAIN_BYTES,
    }
}

impl Sim {
    pub(crate) fn is_byzantine(&self, server: ServerId) -> bool {
        self.plan.guests[server.index()].is_some()
    }

    /// A guest starts on whatever the files hold.
    pub(crate) fn start_guest(&mut self, server: ServerId) {
        let correct = !self.is_byzantine(server);
        // A machine that lost its power may have lost what was in this file alone.
        let counts = correct && !self.plan.hosts.durable;
        let entry = &mut self.servers[server.index()];
        if entry.guest.is_some() {
            return;
        }
        if entry.loss.is_some() {
            // The files are about to be replaced, so the guest waits for its host.
            return self.after(Micros(50_000), Event::GuestStart(server));
        }
        entry.guest_epoch += 1;
        entry.timer = None;
        (entry.delivered, entry.committed) = (OrderNumber(0), Batch(0));
        let now = entry.guest_clock.show(self.now);
        let (read_file, write_file) = (entry.read.clone(), entry.write.clone());
        let head = |entry: &Server| entry.write.load(write::HEAD, Ordering::Relaxed);
        let before = head(entry);
        entry.guard.on_start(self.now, (read_file.clone(), write_file.clone()));
        entry.guest = Some(Guest::start(now, &entry.config, read_file, write_file));
        entry.began_under = entry.host_generation();
        entry.inherited = correct.then(|| head(entry));
        entry.before_delivery = None;
        // After the read file was lost, the write file may hold invalid frames.
        let emptied = counts && entry.recoveries == 0 && head(entry) != before;
        self.history.push(self.now, Happened::GuestStarted { server, correct });
        if emptied {
            self.history.push(self.now, Happened::Emptied { server });
        }
        self.update_doorbell(server);
        self.step_guest(server, GuestInput::Registers);
    }

    /// A guest's process, or its whole machine, is gone.
    pub(crate) fn stop_guest(&mut self, server: ServerId) {
        let entry = &mut self.servers[server.index()];
        if entry.guest.take().is_some() {
            entry.guest_epoch += 1;
            self.history.push(self.now, Happened::GuestStopped { server });
            for client in self.crowd.ids() {
                self.break_connection(client, server);
            }
            self.break_transfers(server);
            self.update_doorbell(server);
        }
    }

    pub(crate) fn guest_lost_source(&mut self, server: ServerId, source: ServerId, epoch: u64) {
        if self.servers[server.index()].guest_epoch == epoch {
            self.step_guest(server, GuestInput::SourceLost(source));
        }
    }

    pub(crate) fn guest_bell(&mut self, server: ServerId) {
        self.step_guest(server, GuestInput::Registers);
    }

    pub(crate) fn guest_timer(&mut self, server: ServerId, epoch: u64) {
        let entry = &mut self.servers[server.index()];
        // It may be late: its process was paused.
        if entry.guest_epoch == epoch
            && let Some(timer) = entry.timer.take_if(|timer| timer.at <= self.now)
        {
            self.count_timer_fault(timer);
            self.step_guest(server, GuestInput::Timer);
        }
    }

    pub(crate) fn guest_accepts(&mut self, server: ServerId, client: ClientId, epoch: u64) {
        if self.servers[server.index()].guest_epoch == epoch {
            self.step_guest(server, GuestInput::ClientConnected(client));
        }
    }

    pub(crate) fn guest_lost(&mut self, server: ServerId, client: ClientId, epoch: u64) {
        if self.servers[server.index()].guest_epoch == epoch {
            self.step_guest(server, GuestInput::ClientLost(client));
        }
    }

    pub(crate) fn step_guest(&mut self, server: ServerId, input: GuestInput) {
        let entry = &mut self.servers[server.index()];
        if entry.guest.is_some() && entry.began_under != entry.host_generation() {
            // R6: the records that the guest has read may be gone, so it restarts.
            self.stop_guest(server);
            return self.start_guest(server);
        }
        let standings = entry.guest.is_some().then(|| self.refresh_standings(server)).flatten();
        if let GuestInput::FromClient(client, _) = input {
            if self.refuses_key(server, client) {
                return self.step_guest_with(server, standings, GuestInput::Timer);
            }
            self.check_heard(server, client);
        }
        self.step_guest_with(server, standings, input);
    }

    fn step_guest_with(
        &mut self,
        server: ServerId,
        standings: Option<Arc<[Standing]>>,
        input: GuestInput,
    ) {
        let entry = &mut self.servers[server.index()];
        let Some(guest) = &mut entry.guest else { return };
        let (mut out, before) = (Vec::new(), guest.progress());
        if let Some(standings) = standings {
            guest.set_clients(entry.guest_clock.show(self.now), standings);
        }
        guest.step(entry.guest_clock.show(self.now), input, &mut out);
        if before.map(|(_, order)| order) != guest.progress().map(|(_, order)| order) {
            entry.before_delivery = before;
        }
        let before = entry.before_delivery;
        entry.inherited.take_if(|end| entry.read.load(read::CONSUMED, Ordering::Relaxed) == *end);
        let wrote = |end: &mut u64| entry.write.load(write::HEAD, Ordering::Relaxed) != *end;
        if entry.inherited.take_if(wrote).is_some() {
            self.history.push(self.now, Happened::WroteEarly { server });
        }
        if before.is_some_and(|before| self.answers_early(server, before, &out)) {
            self.history.push(self.now, Happened::AnsweredEarly { server });
        }
        let mut rings = false;
        for output in out {
            if self.plan.queries.is_some() {
                self.traffic.note_confirmed(server, &output);
            }
            match output {
                GuestOutput::ToClient(client, message) => {
                    self.send_to_client(server, client, message);
                }
                GuestOutput::ToGuest(to, order) => self.send_forward(server, to, order),
                GuestOutput::Transfer(to, message) => self.send_transfer(server, to, &message),
                GuestOutput::News(client, news) => self.announce(server, client, news),
                GuestOutput::Answer(client, answer) => self.give_answer(server, client, answer),
                GuestOutput::RingHost => rings = true,
                GuestOutput::Note(event) => {
                    // Ignore the reports of Byzantine guests.
                    if !self.is_byzantine(server) {
                        self.note_progress(server, &event);
                        self.history.push(self.now, event);
                    }
                }
            }
        }
        self.ask_for_vouchers(server);
        if rings {
            let delay = self.draw_duration((Micros(5), Micros(100)));
            self.after(delay, Event::HostPoll(server));
        }
        self.arm_guest(server);
    }

    /// Follows what a correct guest says of its replica.
    fn note_progress(&mut self, server: ServerId, event: &Happened) {
        let entry = &mut self.servers[server.index()];
        match event {
            Happened::Delivered { order, .. } => entry.delivered = *order,
            Happened::Committed { batch, .. } => entry.committed = *batch,
            Happened::Restored { order, checkpoint, .. } => {
                (entry.delivered, entry.committed) = (*order, checkpoint.batch);
            }
            Happened::Stable { checkpoint, .. } => self.note_stable(checkpoint),
            _ => {}
        }
    }

    /// Sets the guest's timer, early or late if that is among the faults.
    fn arm_guest(&mut self, server: ServerId) {
        let entry = &self.servers[server.index()];
        let Some(deadline) = entry.guest.as_ref().and_then(Guest::next_deadline) else { return };
        let (at, epoch) = (entry.guest_clock.when(deadline), entry.guest_epoch);
        if entry.timer.is_some_and(|set| set.at <= at) {
            return;
        }
        let timer = self.skewed(at);
        let entry = &mut self.servers[server.index()];
        if entry.timer.is_none_or(|set| set.at > timer.at) {
            entry.timer = Some(timer);
            self.at(timer.at, Event::GuestTimer(server, epoch));
        }
    }
}
