//! Processes that share keys: they start, crash, collide and wait for lanes (M1 to M8). A seed goes
//! in, and a [`Report`] comes out.
//!
//! Lanes last for minutes, so this world skips the idle time, and its trusted network has no
//! faults. Hosts, guests, the coordination service and the clients' sessions are the production
//! code. One guest lies to processes, starves a lane and replays requests.
//!
//! A run fails if one of these happens:
//!
//! * A request is delivered twice or out of its process's order, or servers disagree.
//! * A process takes another's answer for its own, or accuses a correct server.
//! * A request fails although its process was not cut off for long.
//! * A request or a watch waits for too long.
//! * A key has too many lanes, has one before the switch, or takes too much of a batch.

mod checks;
mod world;

use protocol::lanes::{Control, FIRST_LANE, switch};
use protocol::limits::{ENDED_LANES_KEPT, LANE_PATIENCE, MAX_LANES};
use protocol::messages::ToGuest;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, Micros};
use testing::keys::{CLUSTER, order};

use crate::plan::ms;
use crate::stepped::Level;
use crate::stepped::process::{self, Kind};
use crate::{Options, Report};
use world::{CHANGE, World};

/// The keys that processes share. Others crowd the first.
const KEYS: [ClientId; 2] = [ClientId(1), ClientId(2)];
/// The most processes that run at a time.
const PROCESSES: usize = 8;
/// The time in which all work ends after the faults. Lanes become free, and leases are renewed.
const RECOVERY: Micros = Micros::from_ms(200_000);

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let drawn = if rng.random_bool(0.1) { 2 } else { 1 };
        let f = options.overrides.f.unwrap_or(drawn);
        let mut world = World::new(seed, f, Level::of(seed, options), rng);
        switch_on(&mut world);
        for _ in 0..5 {
            match world.rng.random_range(0..30) {
                0..12 => work(&mut world),
                12..17 => idle(&mut world),
                17..20 => crowd(&mut world),
                20 => churn(&mut world),
                21..24 => replay(&mut world),
                24..26 => cut_off(&mut world),
                _ => starve(&mut world),
            }
        }
        replay(&mut world);
        finish(&mut world);
        world.into_report()
    })
}

/// M1. Until then, a lane's `OPEN` is a request like any other.
fn switch_on(world: &mut World) {
    let n = world.guests.n();
    let open = Control { token: [1; 16], window: 1 }.encode();
    world.send_to_sequencer(order(n, 3, FIRST_LANE + 5, 1, &open));
    world.start(KEYS[0], Kind::Command);
    world.run_for(Micros::from_ms(100));
    if world.guests.status(0).1.0 != 1 {
        world.fail("a request before the switch was not delivered as it is without lanes".into());
    }
    world.send_to_sequencer(order(n, 0, 1, 1, &switch(&CLUSTER)));
    // Nobody would send it again after a restart of the sequencer.
    world.guests.settle();
    world.start(KEYS[0], Kind::Watcher);
    world.start(KEYS[0], Kind::WithoutLane);
    work(world);
}

fn work(world: &mut World) {
    for _ in 0..world.rng.random_range(5..25) {
        let running = world.processes.len();
        let (key, index) =
            (KEYS[world.rng.random_range(0..3) / 2], world.rng.random_range(0..running));
        match world.rng.random_range(0..20) {
            0..4 if running < PROCESSES => world.start(key, Kind::Command),
            4 if running < PROCESSES => world.start(key, Kind::Watcher),
            // The first three stay for the whole run.
            5 | 6 if index > 2 => world.stop(index, true),
            7 if index > 2 => world.stop(index, false),
            8..11 => world.break_connections(index),
            11 => world.restart_guest(),
            _ => {
                let requests = [1, 1, 3, 30][world.rng.random_range(0..4)];
                world.processes[index].write(requests);
            }
        }
        let time = ms(&mut world.rng, 0, 60);
        world.run_for(time);
    }
}

fn idle(world: &mut World) {
    world.count("idle time");
    let time = ms(&mut world.rng, 15_000, 75_000);
    world.run_for(time);
}

/// Other processes take all lanes of a key, and crash.
fn crowd(world: &mut World) {
    world.count("all lanes taken");
    for _ in 0..MAX_LANES {
        world.open_for_stranger(KEYS[0], None);
    }
    world.run_for(Micros(1));
}

/// So many short commands run that the floor rises.
fn churn(world: &mut World) {
    world.count("more short commands than are remembered");
    let key = KEYS[world.rng.random_range(0..2)];
    for _ in 0..ENDED_LANES_KEPT / 32 + 2 {
        for _ in 0..32 {
            let (session, token) = world.open_for_stranger(key, None);
            let close = Control { token, window: 0 }.encode();
            world.send_to_sequencer(order(world.guests.n(), key.0, session, 2, &close));
        }
        world.run_for(Micros::from_ms(100));
    }
}

/// The lying guest forwards all that processes have ever sent.
fn replay(world: &mut World) {
    world.count("replay of all requests");
    let (liar, sequencer) = (world.liar, world.sequencer());
    for request in world.sent.values() {
        world.guests.send_from_guest(liar, sequencer, ToGuest::Forward(request.clone()));
    }
    world.run_for(Micros(1));
}

/// A process's requests arrive, and it hears nothing until its lane may be gone.
fn cut_off(world: &mut World) {
    world.count("process cut off with requests in flight");
    let index = world.rng.random_range(0..world.processes.len());
    world.processes[index].write(1);
    world.run_for(Micros::from_ms(200));
    world.cut_off_after_next_request(index);
    world.run_for(Micros::from_ms(65_000));
    if world.rng.random_bool(0.5) {
        crowd(world);
    }
    world.doomed = None;
    world.processes[index].is_cut_off = false;
}

/// The sequencer ignores one lane, and serves the others of its key.
fn starve(world: &mut World) {
    world.processes[..2].iter_mut().for_each(|process| process.write(1));
    world.run_for(Micros::from_ms(500));
    if world.sequencer() != world.liar || world.processes[..2].iter().any(|it| it.is_busy()) {
        return;
    }
    world.count("lane starved by the sequencer");
    let starved = world.processes[0].session.session();
    world.guests.ignored = Some((world.liar, starved));
    world.processes[0].write(1);
    for _ in 0..4 * (LANE_PATIENCE + 4) {
        world.processes[1].write(1);
        world.run_for(Micros(CHANGE.0 / 4));
    }
    // A process that had lost its lane before waits for a free one, under other sessions.
    if world.processes[0].is_busy() && world.processes[0].session.session() == starved {
        world.fail("a lane starves, and its sequencer stays".into());
    }
    world.guests.ignored = None;
}

/// Without faults, all requests end, and every watch sees a last change.
fn finish(world: &mut World) {
    world.is_calm = true;
    let (began, mut last_change) = (world.now(), None);
    while !world.has_failed() {
        let is_waiting = |it: &&process::Process| {
            it.is_busy() || last_change.is_some_and(|revision| it.has_missed(revision))
        };
        match world.processes.iter().find(is_waiting) {
            Some(waiting) if world.now().since(began) > RECOVERY => {
                return world.fail(format!(
                    "process {} waits for ever: {}",
                    waiting.number,
                    waiting.describe()
                ));
            }
            Some(_) => world.run_for(Micros::from_ms(1_000)),
            None if last_change.is_some() => return,
            None => last_change = world.change_watched_key(),
        }
    }
}
