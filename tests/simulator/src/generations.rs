//! Clusters that stop at a seal and continue with other servers (G3 to G9). A seed goes in, and a
//! [`Report`] comes out.
//!
//! Hosts, guests, the coordination service and the clients' sessions are the production code. The
//! commands on the hosts and the client's event loop are models around production functions.
//!
//! A run fails if one of these happens:
//!
//! * A seal takes effect that client 0 has not sent with the admin's signature.
//! * Two sealed snapshots give different first snapshots, or an answered seal loses to another.
//! * A generation executes a request before its start or after its end, or answers a query from a
//!   state that its successor has left.
//! * An answered request is lost, a request is executed twice, or a read misses a write.
//! * A client moves to a generation that does not continue its own.
//! * A change does not end, a client does not follow, or a watch stops.

mod checks;
mod client;
mod cluster;
mod network;
mod operator;
mod switch;
mod world;

use coordination::Revision;
use protocol::lanes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, Micros};
use testing::keys::CLUSTER;

use crate::plan::ms;
use crate::stepped::Level;
use crate::stepped::process::{self, Kind};
use crate::{Options, Report};
use operator::Change;
use world::{OPERATOR, STRANGER, World};

/// The keys of the processes. Each has lanes and an ordinary session.
const KEYS: [ClientId; 2] = [ClientId(1), ClientId(2)];
/// The first processes stay for the whole run.
const LASTING: usize = 3;
/// The index of the process that watches.
const WATCHER: usize = 0;
/// The most processes that run at a time.
const PROCESSES: usize = 7;
/// The session of the last write to the watched key. It is above all others of its client.
const LAST_SESSION: u64 = 1 << 32;
/// Faults go on for this long after the first seal is sent.
const FAULTY: Micros = Micros::from_ms(3_000);
/// The time in which a change ends, and then all work. Clients are slow to notice a loss.
const RECOVERY: Micros = Micros::from_ms(120_000);

/// Runs one seed.
pub fn run(seed: u64, options: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut n = [1, 3, 3, 3, 5][rng.random_range(0..5)];
        let mut world = World::new(seed, n, Level::of(seed, options), rng, options.verbose);
        begin(&mut world);
        for _ in 0..if world.rng.random_bool(0.4) { 2 } else { 1 } {
            n = if n == 3 && world.rng.random_bool(0.5) { 5 } else { 3 };
            change(&mut world, n);
        }
        finish(&mut world);
        world.into_report()
    })
}

fn begin(world: &mut World) {
    let first = &mut world.generations[0];
    first.send((OPERATOR, 1, 1), &lanes::switch(&CLUSTER));
    first.guests.settle();
    first.sync_all();
    world.start(KEYS[0], Kind::Watcher);
    KEYS.into_iter().for_each(|key| world.start(key, Kind::WithoutLane));
    world.start(KEYS[1], Kind::Command);
}

/// Replaces the present generation by one of `n` servers.
fn change(world: &mut World, n: usize) {
    world.is_calm = false;
    (0..world.rng.random_range(5..30)).for_each(|_| work(world, None));
    let mut change = Change::prepare(world, n);
    (0..world.rng.random_range(5..30)).for_each(|_| work(world, Some(&mut change)));
    change.seal(world);
    let (began, mut after) = (world.now(), world.rng.random_range(0..30));
    while after >= 0 && !world.has_failed() {
        world.is_calm = world.now().since(began) > FAULTY;
        if world.now().since(began) > RECOVERY {
            return world.fail(format!("the change does not end: {}", world.describe()));
        }
        work(world, Some(&mut change));
        after -= i32::from(change.is_done(world));
    }
    change.finish(world);
}

/// Injects a fault or a request, and lets some time pass.
fn work(world: &mut World, mut change: Option<&mut Change>) {
    let running = world.clients.len();
    let index = world.rng.random_range(0..running);
    match world.rng.random_range(0..40) {
        _ if world.is_calm => {}
        0 if running < PROCESSES => world.start(KEYS[index % 2], Kind::Command),
        1 if index >= LASTING => world.stop(index),
        2 => world.cut_off(index),
        3..7 => world.offer_false_plan(index),
        7..10 => world.harm_servers(),
        10..12 => change.iter_mut().for_each(|change| change.send_false_seal(world)),
        12..18 => world.read(index),
        _ => world.clients[index].process.write([1, 1, 2, 9][world.rng.random_range(0..4)]),
    }
    let end = world.now().plus(ms(&mut world.rng, 1, 30));
    while world.now() < end && !world.has_failed() {
        world.turn();
        change.iter_mut().for_each(|change| change.proceed(world));
    }
}

/// Without faults, all clients follow, all requests end, and the watch sees a last change.
fn finish(world: &mut World) {
    world.is_calm = true;
    world.clients.iter_mut().for_each(|client| client.process.write(1));
    let began = world.now();
    while !world.has_failed() {
        let Some(waiting) = pending_work(world) else { return world.check_final_order() };
        if world.now().since(began) > RECOVERY {
            return world.fail(format!("{waiting}; {}", world.describe()));
        }
        (0..8).for_each(|_| world.turn());
    }
}

fn pending_work(world: &mut World) -> Option<String> {
    let is_waiting = |it: &&client::Client| it.generation != world.present || it.is_busy();
    if let Some(client::Client { process, generation, .. }) = world.clients.iter().find(is_waiting)
    {
        let (number, state) = (process.number, process.describe());
        return Some(format!("process {number} waits in generation {generation}: {state}"));
    }
    let (present, watcher) = (&mut world.generations[world.present], &world.clients[WATCHER]);
    let Some(revision) = world.last_change else {
        present.send((STRANGER, LAST_SESSION, 1), &process::put(process::watched(), "".into()));
        return Some("the last request has no answer".into());
    };
    let is_running = watcher.process.has_missed(Revision::MAX);
    // Lost requests may have taken the watch with them.
    if (!is_running || watcher.process.has_missed(revision)) && !world.may_have_lost {
        return Some(format!("the watch misses a change: {}", watcher.process.describe()));
    }
    (!present.is_level()).then(|| "a server stays behind".into())
}
