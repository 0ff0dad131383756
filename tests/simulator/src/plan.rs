//! Draws the parameters of a run from a seeded generator: the cluster, the faulty participants and
//! the fault rates. The resulting [`Plan`] is plain data, and `faults` executes it.

use protocol::lanes::sharing_from_the_start;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::ClusterId;
use shared_registers::ids::Micros;
use shared_registers::limits::MAX_ORDERS_PER_BATCH;

use crate::cluster::CLUSTER;
use crate::defaults::Defaults;
use crate::guest::script::Script;
use crate::guest::strategies::{self, Strategy};
use crate::key_changes::KeyPlan;
use crate::queries::QueryPlan;
use crate::service::{self, ServicePlan};

/// The maximum virtual duration of the fault phase.
pub const MAX_FAULTS: Micros = Micros::from_ms(12_000);

/// Most frames that a link of the trusted network holds in any plan.
pub const MAX_LINK_FRAMES: usize = 32;

/// Parameters that are fixed instead of drawn from the seed.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// The maximum number of faulty servers.
    pub f: Option<usize>,
    /// No faults at all.
    pub calm: bool,
    /// Rings that hold a whole run: nothing is ever reclaimed.
    pub large_rings: bool,
    /// All machines lose their power again and again, with this durability.
    pub blackouts: Option<Durability>,
    /// The cluster runs the coordination service.
    pub coordination: bool,
    /// Clients of the coordination service read without ordering.
    pub queries: bool,
    /// Clients are added, revoked and rotated, and renew their connections.
    pub key_changes: bool,
    /// Which seeds have a new cluster's defaults. They heed only `f`, `calm` and `blackouts`.
    pub defaults: Defaults,
    /// Most runs with durability `disk` use marked records. Seeds that were recorded without them
    /// would take another course.
    pub marks: bool,
}

impl Overrides {
    /// Whether no mode is chosen. The command then gives most seeds the defaults.
    pub fn is_plain(&self) -> bool {
        let has_mode = self.large_rings || self.coordination || self.queries || self.key_changes;
        !has_mode && self.blackouts.is_none()
    }
}

/// The guarantee that hosts give for exposed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Records survive a process crash.
    Process,
    /// Records survive a power failure.
    Disk,
}

/// Everything that is drawn before a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The maximum number of faulty servers.
    pub f: usize,
    /// The number of servers.
    pub n: usize,
    /// Timing of the cluster.
    pub timing: Timing,
    /// Ring sizes and load.
    pub rings: RingPlan,
    /// Per server: the strategies of its guest, if it is Byzantine.
    pub guests: Vec<Option<Vec<Strategy>>>,
    /// The state shared by all Byzantine guests.
    pub script: Script,
    /// The clients.
    pub clients: Vec<ClientPlan>,
    /// The payload network's faults.
    pub payload: PayloadPlan,
    /// The trusted network's faults.
    pub trusted: TrustedPlan,
    /// Faults of processes, clocks and timers.
    pub processes: ProcessPlan,
    /// Faults of the hosts' files (R6) and the guests' snapshots (section 6).
    pub hosts: HostPlan,
    /// How long the faults last.
    pub duration: Micros,
    /// Set if the cluster runs the coordination service.
    pub service: Option<ServicePlan>,
    /// Set if keys change.
    pub keys: Option<KeyPlan>,
    /// Set if clients read without ordering.
    pub queries: Option<QueryPlan>,
    /// Whether the cluster has all defaults of a new coordination cluster.
    pub defaults: bool,
    /// With the defaults, tickets age this many times as quickly during the faults.
    pub ticket_haste: u64,
}

/// Faults of the hosts' files (R6) and the guests' snapshots (section 6).
#[derive(Clone, Copy, Debug, Default)]
pub struct HostPlan {
    /// Durability `disk`.
    pub durable: bool,
    /// Mean time between possible data losses of hosts, and the maximum downtime.
    pub loss_every: Option<(Micros, Micros)>,
    /// The probability that a server is retired while its host is down, in thousandths.
    pub retired: u32,
    /// The time to write a snapshot, if guests store snapshots on disk.
    pub store: Option<Micros>,
    /// Mean time between deletions of a snapshot store, and the guest's maximum downtime.
    pub wipe_every: Option<(Micros, Micros)>,
    /// Mean time between cluster-wide crashes, and the maximum downtime.
    pub all_every: Option<(Micros, Micros)>,
    /// Whether every cluster-wide crash is a power failure.
    pub blackouts: bool,
    /// The hosts that tag their records (T1), one bit each.
    pub tagged: u32,
    /// The hosts that always sync first (R10), one bit each.
    pub always_first: u32,
    /// How long the others go on syncing first after a peer has returned.
    pub linger: Micros,
    /// Mean time between power failures of single hosts, and the maximum downtime (R10).
    pub power_every: Option<(Micros, Micros)>,
    /// From when on the guests allow marked records (Y9).
    pub marks_from: Option<Micros>,
    /// The hosts that send proposals ahead (Y1), one bit each.
    pub sending_ahead: u32,
    /// The seed of these faults, and of damage that a CRC misses.
    pub seed: u64,
}

/// Ring sizes and load. `K` of section 6 is a quarter of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingPlan {
    /// Bytes of the ring of one stream.
    pub ring_bytes: u64,
    /// Largest payload.
    pub max_payload_bytes: usize,
    /// Maximum requests per batch. The largest batch must leave most of a ring free (R7).
    pub orders_per_batch: usize,
    /// Exclusive upper bound on the padding of a payload, in bytes.
    pub filling: usize,
    /// Requests of one client in the whole run.
    pub orders: u64,
    /// Mean time between a client's requests, at most.
    pub every: Micros,
}

/// The cluster's settings.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// `T_change`.
    pub change: Micros,
    /// The limit up to which `T_change` doubles.
    pub change_cap: Micros,
    /// How long a link must be broken for its host to count as down.
    pub host_down: Micros,
    /// Period of the hosts' exchange of lengths.
    pub exchange: Micros,
    /// `T_resend` of clients.
    pub resend: Micros,
    /// `W` (V2).
    pub window: u64,
    /// Clients sign all their requests (section 7).
    pub signatures: bool,
    /// The approximate interval between a client's wait reports (P7). Disabled with large rings.
    pub note_every: Micros,
    /// How often guards want a tick (L3).
    pub tick_every: Option<Micros>,
}

/// The behaviour of a client.
#[derive(Clone, Copy, Debug)]
pub struct ClientPlan {
    /// Whether the client lies instead of following the protocol.
    pub lying: bool,
    /// A special attack, in addition to or instead of the usual lies.
    pub trick: Option<Trick>,
    /// It listens to the one order.
    pub listens: bool,
    /// Requests that it has in flight at most.
    pub in_flight: usize,
    /// Mean time between its requests.
    pub every: Micros,
    /// Mean time between its crashes, if it crashes.
    pub crash_every: Option<Micros>,
    /// Whether the client stays down after a crash.
    pub stays_down: bool,
    /// Its clock may have gone back when it restarts.
    pub clock_back: bool,
    /// Whether the client crashes again right after renewing a stale session, with its clock
    /// set back again.
    pub relapses: bool,
}

/// What a lying client has specialised in (section 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trick {
    /// Requests whose MACs are right for one host alone, one at a time.
    OneHost,
    /// Invalid signatures and signatures of other clients, mixed with valid ones.
    Forges,
}

/// Faults of the payload network. Probabilities are per message, in thousandths.
#[derive(Clone, Copy, Debug, Default)]
pub struct PayloadPlan {
    /// Shortest and longest delay when nothing is wrong.
    pub delay: (Micros, Micros),
    /// A message is lost.
    pub loss: u32,
    /// A message comes twice.
    pub duplicate: u32,
    /// A message is held up for up to [`Self::held_up`], so that others overtake it.
    pub reorder: u32,
    /// The maximum extra delay of a reordered message.
    pub held_up: Micros,
    /// A bit of it flips: its connection ends.
    pub flip: u32,
    /// Its bytes, altered, are given to a decoder.
    pub hostile: u32,
    /// Mean time between broken connections.
    pub reset_every: Option<Micros>,
    /// Mean time between partitions, and how long one lasts at most.
    pub partition_every: Option<(Micros, Micros)>,
}

/// Faults of the trusted network.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrustedPlan {
    /// Shortest and longest delay of a frame.
    pub delay: (Micros, Micros),
    /// Frames that one link holds.
    pub window: usize,
    /// Mean time between broken links, and how long one stays down at most.
    pub down_every: Option<(Micros, Micros)>,
}

/// Faults of processes, clocks and timers.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessPlan {
    /// Mean time between crashes of hosts, and how long one is down at most.
    pub host_crash_every: Option<(Micros, Micros)>,
    /// Thousandths of those crashes that hit in the middle of a step.
    pub mid_step: u32,
    /// Thousandths of those that take the guest with them.
    pub with_guest: u32,
    /// Hosts that are down when the faults end stay so.
    pub stay_down: bool,
    /// Mean time between crashes of guests, and how long one is down at most.
    pub guest_crash_every: Option<(Micros, Micros)>,
    /// Mean time between pauses of processes, and how long one lasts at most.
    pub pause_every: Option<(Micros, Micros)>,
    /// Mean time between pauses long enough to leave a guest behind, and their maximum duration.
    pub lag_every: Option<(Micros, Micros)>,
    /// Mean time between jumps of hosts' wall clocks.
    pub clock_jump_every: Option<Micros>,
    /// Thousandths of timers that go off early.
    pub early_timers: u32,
    /// Thousandths of timers that go off late, and by how much at most.
    pub late_timers: (u32, Micros),
    /// Largest drift of a clock.
    pub drift_ppm: i32,
}

pub(crate) fn ms(rng: &mut ChaCha8Rng, from: u64, to: u64) -> Micros {
    Micros(rng.random_range(from * 1000..=to * 1000))
}

/// A probability in thousandths, up to `most`; half of the time there is none.
pub(crate) fn rate(rng: &mut ChaCha8Rng, most: u32) -> u32 {
    if rng.random_bool(0.5) { rng.random_range(1..=most) } else { 0 }
}

/// A mean interval; half of the time there is none.
pub(crate) fn every(rng: &mut ChaCha8Rng, from: u64, to: u64) -> Option<Micros> {
    rng.random_bool(0.5).then(|| ms(rng, from, to))
}

/// A mean interval and a maximum duration. Half of the time there is none.
pub(crate) fn interval_and_duration(
    rng: &mut ChaCha8Rng,
    every_ms: (u64, u64),
    most: u64,
) -> Option<(Micros, Micros)> {
    Some((every(rng, every_ms.0, every_ms.1)?, ms(rng, 1, most)))
}

impl Plan {
    /// Draws everything.
    pub fn draw(rng: &mut ChaCha8Rng, overrides: &Overrides) -> Plan {
        if overrides.defaults == Defaults::Always {
            return Plan::draw_with_defaults(rng, overrides);
        }
        if !overrides.queries {
            return Plan::draw_without_queries(rng, overrides);
        }
        let mut queries = rng.clone();
        queries.set_stream(7);
        let with_service = QueryPlan::overrides(overrides, &mut queries);
        let mut plan = Plan::draw_without_queries(rng, &with_service);
        QueryPlan::add_to(&mut plan, overrides, &mut queries);
        plan
    }

    pub(crate) fn draw_without_queries(rng: &mut ChaCha8Rng, overrides: &Overrides) -> Plan {
        let mut disks = rng.clone();
        disks.set_stream(5);
        let mut keys = rng.clone();
        keys.set_stream(6);
        // Where nothing else goes wrong, a change of keys must cause no sequencer change.
        let calm = overrides.calm
            || overrides.key_changes && !overrides.coordination && keys.random_bool(0.25);
        let overrides = &Overrides { calm, ..overrides.clone() };
        let mut plan = Plan::draw_cluster(rng, overrides);
        if overrides.coordination {
            service::plan::add_service(&mut plan, rng, overrides);
        }
        plan.hosts.durable |= plan.defaults;
        if !overrides.calm && !overrides.large_rings {
            plan.draw_disks_and_ticks(&mut disks);
        }
        if overrides.key_changes {
            KeyPlan::add_to(&mut plan, calm, &mut keys);
        }
        plan
    }

    /// The cluster's id. That of a new cluster switches on lanes (M1) and the large limits.
    pub fn cluster(&self) -> ClusterId {
        let new = ClusterId(coordination::with_large_mark(sharing_from_the_start(CLUSTER).0));
        if self.defaults { new } else { CLUSTER }
    }

    /// The number of clients with which the cluster is created.
    pub fn initial_clients(&self) -> u32 {
        (self.clients.len() - self.keys.map_or(0, |keys| keys.added)) as u32
    }

    fn draw_disks_and_ticks(&mut self, rng: &mut ChaCha8Rng) {
        let hosts = &mut self.hosts;
        hosts.seed = rng.random();
        // All hosts, some as during an upgrade, or none.
        hosts.tagged = [u32::MAX, u32::MAX, rng.random(), 0][rng.random_range(0..4)];
        hosts.always_first =
            [u32::MAX, u32::MAX, u32::MAX, rng.random(), 0][rng.random_range(0..5)];
        hosts.linger = ms(rng, 0, 200);
        let power_every = interval_and_duration(rng, (200, 2_000), 300);
        hosts.power_every = power_every.filter(|_| hosts.durable && hosts.store.is_some());
        self.timing.tick_every = rng.random_bool(0.25).then(|| ms(rng, 100, 400));
    }

    /// The least offset of a clock. Clocks that are slewed need one.
    pub(crate) fn least_offset(&self) -> Micros {
        self.service.map_or(Micros(0), |_| MAX_FAULTS)
    }

    fn draw_cluster(rng: &mut ChaCha8Rng, overrides: &Overrides) -> Plan {
        // Newer parameters use separate random streams, so that regression seeds keep their runs.
        let mut later = rng.clone();
        later.set_stream(1);
        let mut laps = rng.clone();
        laps.set_stream(2);
        let mut signs = rng.clone();
        signs.set_stream(3);
        let drawn = [1, 1, 1, 1, 1, 1, 2, 2, 2, 3][rng.random_range(0..10)];
        let f = overrides.f.unwrap_or(drawn);
        let n = 2 * f + 1;
        let mut plan = Plan {
            f,
            n,
            timing: Timing::draw(rng),
            rings: RingPlan::draw(&mut laps, overrides),
            guests: vec![None; n],
            script: Script::default(),
            clients: Vec::new(),
            payload: PayloadPlan::calm(),
            trusted: TrustedPlan::calm(),
            processes: ProcessPlan::default(),
            hosts: HostPlan::default(),
            duration: ms(rng, 1_000, MAX_FAULTS.0 / 1000),
            service: None,
            keys: None,
            queries: None,
            defaults: overrides.defaults == Defaults::Always,
            ticket_haste: 1,
        };
        if plan.rings != RingPlan::LARGE {
            plan.timing.note_every = Micros::from_ms(100);
        }
        // Each part has its own generator, so an extra draw in one part does not change the others.
        let mut part = || ChaCha8Rng::from_rng(rng);
        let (clients, guests) = (&mut part(), &mut part());
        let count = clients.random_range(1..=5);
        plan.clients = (0..count).map(|i| ClientPlan::draw(clients, i, overrides.calm)).collect();
        for client in &mut plan.clients {
            client.every = client.every.min(plan.rings.every);
        }
        plan.timing.signatures = signs.random_bool(0.25) && !overrides.large_rings;
        if overrides.calm {
            return plan;
        }
        for client in &mut plan.clients {
            client.relapses = later.random_bool(0.5) && client.clock_back;
        }
        plan.guests = strategies::break_in(guests, f);
        plan.payload = PayloadPlan::draw(&mut part());
        plan.trusted = TrustedPlan::draw(&mut part());
        plan.processes = ProcessPlan::draw(&mut part());
        if plan.rings != RingPlan::LARGE {
            strategies::add_checkpoint_lies(&mut laps, &mut plan.guests);
            let lags = laps.random_bool(0.7);
            let every = (ms(&mut laps, 300, 2_500), ms(&mut laps, 500, 4_000));
            plan.processes.lag_every = lags.then_some(every);
            plan.hosts = HostPlan::draw(&mut laps);
            strategies::add_delays(&mut laps, &mut plan.guests);
            strategies::add_decoys(&mut laps, &mut plan.guests);
        }
        if let Some(durability) = overrides.blackouts {
            plan.hosts.all_every = Some((Micros::from_ms(700), Micros::from_ms(100)));
            // Without a store, the state behind reclaimed records would be lost with the guests.
            plan.hosts.store.get_or_insert(Micros::from_ms(10));
            (plan.hosts.durable, plan.hosts.blackouts) = (durability == Durability::Disk, true);
        }
        if !overrides.large_rings {
            strategies::add_framing(&mut signs, &mut plan.guests);
            for client in plan.clients.iter_mut().filter(|client| client.lying) {
                let tricks = [None, Some(Trick::OneHost), Some(Trick::Forges)];
                client.trick = tricks[signs.random_range(0..3)];
                if client.trick == Some(Trick::OneHost) {
                    client.every = ms(&mut signs, 300, 1_500);
                }
            }
        }
        plan
    }
}

impl RingPlan {
    /// Rings that hold a whole run.
    pub const LARGE: RingPlan = RingPlan {
        ring_bytes: 1 << 19,
        max_payload_bytes: 512,
        orders_per_batch: MAX_ORDERS_PER_BATCH,
        filling: 64,
        orders: 60,
        every: Micros::from_ms(1_000),
    };

    /// Usually draws small rings, which wrap several times in a run.
    fn draw(rng: &mut ChaCha8Rng, overrides: &Overrides) -> RingPlan {
        if overrides.large_rings || rng.random_bool(0.25) && overrides.defaults != Defaults::Always
        {
            return RingPlan::LARGE;
        }
        let max_payload_bytes = [512, 1024, 2048][rng.random_range(0..3)];
        RingPlan {
            ring_bytes: 1 << [15, 15, 15, 16, 17][rng.random_range(0..5)],
            max_payload_bytes,
            orders_per_batch: 16,
            filling: max_payload_bytes - rng.random_range(64..500),
            orders: rng.random_range(60..=250),
            every: ms(rng, 5, 40),
        }
    }
}

impl Timing {
    fn draw(rng: &mut ChaCha8Rng) -> Timing {
        let change = ms(rng, 60, 400);
        Timing {
            change,
            change_cap: Micros(change.0 * 8),
            host_down: ms(rng, 30, 200),
            exchange: ms(rng, 15, 60),
            resend: ms(rng, 50, 500),
            window: rng.random_range(4..=32),
            signatures: false,
            note_every: Micros(u64::MAX),
            tick_every: None,
        }
    }
}

impl ClientPlan {
    pub(crate) fn draw(rng: &mut ChaCha8Rng, index: usize, calm: bool) -> ClientPlan {
        // The first client is always correct and never crashes, so that liveness is always tested.
        let may = !calm && index > 0;
        ClientPlan {
            lying: rng.random_bool(0.3) && may,
            trick: None,
            listens: rng.random_bool(0.5) || index == 0,
            in_flight: rng.random_range(1..=8),
            every: ms(rng, 5, 200),
            crash_every: every(rng, 500, 5_000).filter(|_| may),
            stays_down: rng.random_bool(0.3),
            clock_back: rng.random_bool(0.2),
            relapses: false,
        }
    }
}

impl PayloadPlan {
    /// A network in which nothing is wrong.
    pub fn calm() -> PayloadPlan {
        PayloadPlan { delay: (Micros(100), Micros(1_500)), ..PayloadPlan::default() }
    }

    fn draw(rng: &mut ChaCha8Rng) -> PayloadPlan {
        PayloadPlan {
            delay: (Micros(100), ms(rng, 1, 30)),
            loss: rate(rng, 300),
            duplicate: rate(rng, 500),
            reorder: rate(rng, 300),
            held_up: ms(rng, 1, 800),
            flip: rate(rng, 20),
            hostile: rate(rng, 100),
            reset_every: every(rng, 100, 3_000),
            partition_every: interval_and_duration(rng, (500, 5_000), 3_000),
        }
    }
}

impl TrustedPlan {
    /// A network in which nothing is wrong.
    pub fn calm() -> TrustedPlan {
        TrustedPlan { delay: (Micros(50), Micros(500)), window: MAX_LINK_FRAMES, down_every: None }
    }

    fn draw(rng: &mut ChaCha8Rng) -> TrustedPlan {
        TrustedPlan {
            delay: (Micros(50), ms(rng, 1, 20)),
            window: rng.random_range(1..=MAX_LINK_FRAMES),
            down_every: interval_and_duration(rng, (100, 3_000), 2_000),
        }
    }
}

impl HostPlan {
    fn draw(rng: &mut ChaCha8Rng) -> HostPlan {
        let durable = rng.random_bool(0.25);
        let loss_every = rng.random_bool(0.6).then(|| (ms(rng, 200, 3_000), ms(rng, 1, 1_500)));
        HostPlan {
            durable,
            loss_every,
            retired: rate(rng, 400),
            store: Some(ms(rng, 0, 60)),
            wipe_every: interval_and_duration(rng, (300, 4_000), 1_000),
            all_every: interval_and_duration(rng, (1_000, 6_000), 800),
            ..HostPlan::default()
        }
    }
}

impl ProcessPlan {
    fn draw(rng: &mut ChaCha8Rng) -> ProcessPlan {
        ProcessPlan {
            host_crash_every: interval_and_duration(rng, (200, 4_000), 3_000),
            mid_step: rng.random_range(0..=1000),
            with_guest: rng.random_range(0..=1000),
            stay_down: rng.random_bool(0.5),
            guest_crash_every: interval_and_duration(rng, (200, 4_000), 2_000),
            pause_every: interval_and_duration(rng, (200, 4_000), 2_000),
            lag_every: None,
            clock_jump_every: every(rng, 500, 5_000),
            early_timers: rate(rng, 500),
            late_timers: (rate(rng, 500), ms(rng, 1, 300)),
            drift_ppm: if rng.random_bool(0.5) { rng.random_range(1..=20_000) } else { 0 },
        }
    }
}
