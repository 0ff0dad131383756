//! Suspends a process (SIGSTOP) under load. The others must keep serving with bounded memory, and
//! the process must catch up when it resumes.

use std::time::Duration;

use nix::sys::signal::Signal;
use testing::processes::{Builder, PATIENCE, Role, reproduce_with};
use testing::setting;

use crate::DIFATO;
use crate::clients::Job;
use crate::world::World;

/// The allowed growth of a process while another is suspended, in KiB. Links and connections buffer
/// 1 MiB each. Guests already hold their [`RETAIN_BYTES`] of messages by then.
const GROWTH_KIB: u64 = 24 << 10;
const RETAIN_BYTES: u64 = 1 << 20;
/// An upper bound on the average size of a retained message.
const KEPT_KIB: u64 = 2;
/// How often answers are counted in a pause: each time more must come.
const SLICE: Duration = Duration::from_secs(2);

const JOBS: [Job; 4] = [
    Job::Send { in_flight: 16, pause_ms: 2 },
    Job::Send { in_flight: 64, pause_ms: 2 },
    Job::Listen,
    Job::Listen,
];
/// The listener that is suspended.
const LISTENER: usize = 3;

/// A cluster whose guests retain `retain_bytes` of messages for listeners.
fn world(retain_bytes: u64) -> World {
    let cluster = Builder::new(DIFATO).set("retain_bytes", retain_bytes);
    let mut world = World::new(cluster, setting("STORM_SEED", 1), &JOBS);
    world.calm();
    // Until guests keep as many messages as they may.
    world.await_that("the load has filled what guests keep", PATIENCE, |w| w.crew.last > 2500);
    world
}

fn seconds() -> Duration {
    let seconds: u64 = setting("STORM_PAUSE_SECONDS", 4);
    reproduce_with(format!("STORM_PAUSE_SECONDS={seconds} "));
    Duration::from_secs(seconds)
}

/// Runs for `time`. Answers must keep arriving. Except for `but`, processes get only `kept_kib` of
/// extra growth per answer.
fn pass(world: &mut World, time: Duration, but: Option<(Role, u16)>, kept_kib: u64) -> (u64, u64) {
    let (mut before, start) = (world.cluster.private_memory(), world.crew.answers);
    before.retain(|of, _| Some(*of) != but);
    let slices = (time.as_millis() / SLICE.as_millis()).max(1);
    for _ in 0..slices {
        let answers = world.crew.answers;
        world.pass(SLICE);
        // A suspended sequencer is replaced meanwhile, which takes longer on a slow machine.
        world.await_that("answers keep coming", PATIENCE, |w| w.crew.answers > answers);
    }
    let after = world.cluster.private_memory();
    let growth = before.iter().map(|(of, kib)| (after[of].saturating_sub(*kib), *of)).max();
    let (most, of) = growth.expect("processes that run");
    let answers = world.crew.answers - start;
    let bound = GROWTH_KIB + kept_kib * answers;
    assert!(most <= bound, "{of:?} grew by {most} KiB in {time:?} and {answers} answers");
    (most, answers)
}

/// Suspends the process of a backup, and then that of the sequencer.
fn pauses_of(role: Role) {
    let time = seconds();
    let mut world = world(RETAIN_BYTES);
    let n = world.cluster.n() as u64;
    for steps in [1, 0] {
        let victim = ((world.term() + steps) % n) as u16;
        world.cluster.pause(role, victim);
        let (grown, answers) = pass(&mut world, time, Some((role, victim)), 0);
        let target = world.crew.last;
        world.cluster.resume(role, victim);
        world.await_that("it catches up", PATIENCE, |world| world.delivered(victim) >= target);
        println!("{role:?} {victim} stood still for {time:?}: {answers} answers, {grown} KiB more");
    }
    world.dismiss_all();
}

#[test]
fn a_guest_that_stands_still_stops_nobody_and_catches_up() {
    let _permit = crate::TESTS.take(1);
    pauses_of(Role::Guest);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_host_that_stands_still_stops_nobody_and_catches_up() {
    let _permit = crate::TESTS.take(1);
    pauses_of(Role::Host);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_listener_that_stands_still_stops_nobody_and_catches_up() {
    let _permit = crate::TESTS.take(1);
    let time = seconds();
    // Retain enough that the listener's next message does not expire.
    let mut world = world(512 << 20);
    world.crew.signal(LISTENER, Signal::SIGSTOP);
    let (grown, answers) = pass(&mut world, time, None, KEPT_KIB);
    println!("a listener stood still for {time:?}: {answers} answers, {grown} KiB more");
    let target = world.crew.last;
    world.crew.signal(LISTENER, Signal::SIGCONT);
    world.await_that("it catches up", PATIENCE, |world| world.crew.heard(LISTENER) >= target);
    world.dismiss_all();
}
