//! Takes the plan of a run of the coordination service, and turns it into one for queries.
//!
//! Such a run is short, so its faults come quickly. A query needs all servers, so each seed keeps
//! only some kinds of faults.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;

use crate::guest::strategies::{Attack, Strategy, When};
use crate::key_changes::KeyPlan;
use crate::plan::{Durability, Overrides, Plan, ms};

/// Faults come and go this many times as quickly as in other runs.
const HASTE: u64 = 4;
/// The probability that a seed keeps a kind of fault that it has drawn.
const KEPT: f64 = 0.45;

/// The parameters that only a run with queries has.
#[derive(Clone, Debug)]
pub struct QueryPlan {
    /// What the clients do, besides reading and writing entries.
    pub scene: Scene,
    /// All clients write during the first of these times, and then only read during the second.
    pub rhythm: (Micros, Micros),
    /// The compromised guests choose one of these for each query, all the same.
    pub lies: Vec<AnswerLie>,
    /// The time between the turns of a guest that catches up. It accepts connections meanwhile.
    pub start_pause: Option<Micros>,
    /// Bytes without effect in each write of an entry. They make the rings wrap.
    pub padding: usize,
    /// Whether some clients take locks and watch instead.
    pub with_programs: bool,
}

/// What the clients do, besides reading and writing entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scene {
    /// Nothing.
    Entries,
    /// They bind entries to leases that they never renew (Q4, Q5).
    Leases,
    /// Client 0 replaces the space and withdraws rights, while others read further pages (Q8).
    Spaces,
    /// They read past revisions, which the lease clock compacts after this time (Q3).
    History(Micros),
}

/// What compromised guests do with a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerLie {
    /// They answer as their cores do.
    None,
    /// They decline.
    Decline,
    /// They send nothing.
    Silence,
    /// They send a result that no server has had.
    Invent(Claim),
    /// They send a result that a correct server has sent for an earlier query.
    Replay(Claim),
    /// They repeat the answer of the correct server that lags most.
    Echo(Claim),
    /// They repeat its digest, with other bytes.
    OtherBytes,
}

/// The order number that comes with a lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Zero.
    Lowest,
    /// That of the result.
    Same,
    /// The last one of any correct server.
    Newest,
    /// The largest that there is.
    Highest,
}

impl QueryPlan {
    /// Returns the overrides for the rest of the plan. Some seeds have blackouts by themselves.
    pub(crate) fn overrides(overrides: &Overrides, rng: &mut ChaCha8Rng) -> Overrides {
        let drawn = match rng.random_range(0..20) {
            0 => Some(Durability::Process),
            1..4 => Some(Durability::Disk),
            _ => None,
        };
        let blackouts = overrides.blackouts.or(drawn);
        // Large clusters take much longer.
        let f = match rng.random_range(0..50) {
            0 => 3,
            1..6 => 2,
            _ => 1,
        };
        Overrides { f: overrides.f.or(Some(f)), coordination: true, blackouts, ..overrides.clone() }
    }

    /// Adds queries to a finished plan, and leaves its length and its faults as they are.
    pub(crate) fn add_to_long_run(plan: &mut Plan, rng: &mut ChaCha8Rng) {
        let history = Scene::History(ms(rng, 200, 1_000));
        plan.queries = Some(QueryPlan {
            scene: [Scene::Entries, Scene::Leases, Scene::Spaces, history][rng.random_range(0..4)],
            rhythm: (ms(rng, 200, 1_500), ms(rng, 0, 600)),
            lies: (0..rng.random_range(1..=4)).map(|_| draw_lie(rng)).collect(),
            start_pause: rng.random_bool(0.5).then(|| ms(rng, 1, 20)),
            padding: rng.random_range(0..1_500),
            with_programs: true,
        });
    }

    /// Adds queries to a finished plan, and makes it short.
    pub(crate) fn add_to(plan: &mut Plan, overrides: &Overrides, rng: &mut ChaCha8Rng) {
        let history = Scene::History(ms(rng, 120, 250));
        let scene = [Scene::Entries, Scene::Leases, Scene::Spaces, history][rng.random_range(0..4)];
        let mut rhythm = (ms(rng, 50, 400), ms(rng, 0, 200));
        if scene == history {
            rhythm = (ms(rng, 100, 160), ms(rng, 300, 500));
        }
        if scene == history || scene == Scene::Leases && rng.random_bool(0.5) {
            plan.timing.tick_every = Some(ms(rng, 15, 60));
        }
        plan.duration = Micros(ms(rng, 200, 600).0 * 2 / (plan.f as u64 + 1));
        plan.timing.signatures &= rng.random_bool(0.2);
        for client in &mut plan.clients {
            client.every = if client.lying { ms(rng, 50, 300) } else { ms(rng, 15, 90) };
        }
        (plan.rings.ring_bytes, plan.rings.orders_per_batch) = (1 << 15, 16);
        let is_bulky = plan.processes.lag_every.is_some() && rng.random_bool(0.15);
        let mut lies = Vec::from_iter((0..rng.random_range(1..=4)).map(|_| draw_lie(rng)));
        if !overrides.calm {
            hasten_faults(plan, rng);
            if rng.random_bool(if scene == history { 0.6 } else { 0.25 }) {
                add_quiet_liars(plan, &mut lies, rng);
            }
            if plan.keys.is_none() && rng.random_bool(0.15) {
                KeyPlan::add_to(plan, false, rng);
            }
        }
        if is_bulky {
            (plan.duration, rhythm.1) = (ms(rng, 700, 1_000), Micros(0));
            plan.processes.lag_every = Some((ms(rng, 200, 400), ms(rng, 500, 900)));
        }
        plan.queries = Some(QueryPlan {
            scene,
            rhythm,
            lies,
            start_pause: rng.random_bool(0.5).then(|| ms(rng, 1, 20)),
            padding: if is_bulky { 1_500 } else { 0 },
            with_programs: overrides.coordination,
        });
    }
}

fn draw_lie(rng: &mut ChaCha8Rng) -> AnswerLie {
    let claim = [Claim::Lowest, Claim::Same, Claim::Newest, Claim::Highest][rng.random_range(0..4)];
    match rng.random_range(0..20) {
        0..5 => AnswerLie::None,
        5 => AnswerLie::Decline,
        6 => AnswerLie::Silence,
        7 => AnswerLie::OtherBytes,
        8..10 => AnswerLie::Invent(claim),
        10..13 => AnswerLie::Replay(claim),
        _ => AnswerLie::Echo(claim),
    }
}

fn hasten_faults(plan: &mut Plan, rng: &mut ChaCha8Rng) {
    let Plan { payload, trusted, processes, hosts, clients, guests, service, .. } = plan;
    let service = service.as_mut().expect("queries run on the coordination service");
    let quick = |time: Micros| Micros(time.0 / HASTE);
    if hosts.blackouts {
        hosts.all_every = hosts.all_every.map(|(every, most)| (Micros(every.0 / 2), most));
    }
    let lasting = [
        &mut payload.partition_every,
        &mut trusted.down_every,
        &mut processes.host_crash_every,
        &mut processes.guest_crash_every,
        &mut processes.pause_every,
        &mut processes.lag_every,
        &mut hosts.loss_every,
        &mut hosts.wipe_every,
        &mut hosts.power_every,
        &mut service.stall_every,
    ];
    for fault in lasting.into_iter().chain((!hosts.blackouts).then_some(&mut hosts.all_every)) {
        let kept = fault.filter(|_| rng.random_bool(KEPT));
        *fault = kept.map(|(every, most)| (quick(every), quick(most)));
    }
    let sudden = [
        &mut payload.reset_every,
        &mut processes.clock_jump_every,
        &mut service.slew_every,
        &mut service.restart_every,
    ];
    for fault in sudden.into_iter().chain(clients.iter_mut().map(|it| &mut it.crash_every)) {
        *fault = fault.filter(|_| rng.random_bool(KEPT)).map(quick);
    }
    // A lost query or answer closes its connection.
    for rate in [&mut payload.loss, &mut payload.flip, &mut payload.reorder] {
        *rate = if rng.random_bool(KEPT) { rate.div_ceil(HASTE as u32) } else { 0 };
    }
    for delay in [&mut payload.held_up, &mut payload.delay.1, &mut trusted.delay.1] {
        *delay = quick(*delay);
    }
    for strategy in guests.iter_mut().flatten().flatten() {
        if let When::Between(from, to) = strategy.when {
            strategy.when = When::Between(quick(from), quick(to));
        }
    }
}

/// Lets `f` guests lie in nothing but their answers, while correct servers lag.
fn add_quiet_liars(plan: &mut Plan, lies: &mut Vec<AnswerLie>, rng: &mut ChaCha8Rng) {
    if rng.random_bool(0.6) {
        // These lies cause the fewest pauses.
        *lies = vec![AnswerLie::None, AnswerLie::Echo(Claim::Newest)];
    }
    plan.guests.fill(None);
    let first = rng.random_range(0..plan.n);
    for liar in first..first + plan.f {
        let strategy = Strategy { attack: Attack::Silent, when: When::Never };
        plan.guests[liar % plan.n] = Some(vec![strategy]);
    }
    let stalls = (ms(rng, 30, 100), ms(rng, 40, 150));
    plan.service.iter_mut().for_each(|service| service.stall_every = Some(stalls));
}
