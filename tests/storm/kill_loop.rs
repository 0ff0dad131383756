//! Kills a host agent repeatedly under load and leaves its file intact (R6). It must resume without
//! losing or changing any record.

use simulator::recorded::Bytes;
use testing::processes::{Builder, PATIENCE, Role, reproduce_with};
use testing::setting;

use crate::DIFATO;
use crate::clients::Job;
use crate::registers::Streams;
use crate::world::World;

/// Records that a stream has to gain between two kills.
const RECORDS: usize = 4;
const VICTIM: u16 = 1;

const JOBS: [Job; 3] = [
    Job::Send { in_flight: 8, pause_ms: 3 },
    Job::Send { in_flight: 32, pause_ms: 6 },
    Job::Listen,
];

/// The index of a stream that does not start with its known records, if any.
fn lost_or_changed(known: &[Vec<Bytes>], again: &[Vec<Bytes>]) -> Option<usize> {
    known.iter().zip(again).position(|(known, again)| !again.starts_with(known))
}

#[test]
fn a_lost_and_a_changed_record_are_found() {
    let stream = |records: &[&str]| -> Vec<Bytes> {
        records.iter().map(|record| record.as_bytes().into()).collect()
    };
    let known = [stream(&["a"]), stream(&["b", "c"])];
    let judge = |again: &[&str]| lost_or_changed(&known, &[stream(&["a"]), stream(again)]);
    assert_eq!(judge(&["b", "c"]), None);
    assert_eq!(judge(&["b", "c", "d"]), None);
    assert_eq!(judge(&["b"]), Some(1));
    assert_eq!(judge(&["b", "d", "c"]), Some(1));
}

#[test]
fn a_host_that_is_killed_many_times_continues_its_stream() {
    let kills: usize = setting("STORM_KILLS", 15);
    let seed: u64 = setting("STORM_SEED", 1);
    reproduce_with(format!("STORM_KILLS={kills} STORM_SEED={seed} "));
    let _permit = crate::TESTS.take(1);
    let cluster = Builder::new(DIFATO).set("retain_bytes", 64 << 20);
    let mut world = World::new(cluster, seed, &JOBS);
    world.calm();
    world.resume_faults();
    let stream = usize::from(VICTIM);
    for kill in 1..=kills {
        // Kill the host while it admits records: its stream just grew, and clients keep sending.
        let before = world.streams[stream].records[stream].len();
        world.await_that(&format!("its stream grows before kill {kill}"), PATIENCE, |world| {
            world.streams[stream].records[stream].len() >= before + RECORDS
        });
        world.cluster.kill(Role::Host, VICTIM);
        // The records that were exposed before the kill.
        world.streams[stream].read();
        let known = world.streams[stream].records.clone();
        world.cluster.start(Role::Host, VICTIM);
        let now = known[stream].len();
        world.await_that(&format!("its stream goes on after kill {kill}"), PATIENCE, |world| {
            world.streams[stream].records[stream].len() > now
        });
        // Its file, read anew from the first record.
        let mut again = Streams::attach(&world.cluster, VICTIM);
        again.read();
        let harmed = lost_or_changed(&known, &again.records);
        assert_eq!(harmed, None, "kill {kill}: records of this stream were lost or changed");
    }
    world.calm();
    world.finish();
    let records = world.streams[stream].records[stream].len();
    let requests = world.crew.requests;
    let objections = world.into_recorded().check();
    assert!(objections.is_empty(), "{}", objections.join("\n"));
    println!("{kills} kills of a host: its stream has {records} records, {requests} requests");
}
