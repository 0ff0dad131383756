//! Measures the slowest batches that each level of the service accepts (U22). No long batch should
//! hold up the state machine for longer than the slowest short one.
//!
//!     cargo run --release -p coordination --example worst_batches

use std::time::{Duration, Instant};

use coordination::limits::{EXAMINED_PER_READ, EXAMINED_PER_REQUEST, LONG_BATCH_STEPS};
use coordination::limits::{MAX_CAPACITY, MAX_STEPS, WIDE_OPERATIONS};
use coordination::{Batch, Compare, Delete, ETCD_SPACE, Key, Operation, Put, Range, Request};
use coordination::{Error, Measure, Reply, Service, SpaceRequest, Subject, Test, key};
use protocol::application::{Application, Delivered, Micros, OrderId, OrderNumber};

const KEYS: usize = EXAMINED_PER_REQUEST;
const ROUNDS: usize = 5;
/// A put with this lease makes its batch fail, so that the service must undo all its changes.
const NO_LEASE: i64 = -2;

/// The keys are short enough for a request to hold two of them in each step of a long batch.
fn nth(number: usize) -> Key {
    key![format!("/registry/pods/{number:08}").as_bytes()]
}

fn between(first: usize, count: usize) -> Range {
    Range::Between(Some(nth(first)), Some(nth(first + count)))
}

fn execute(service: &mut Service, batch: Batch) -> Duration {
    let payload = &Request::Space(ETCD_SPACE.into(), SpaceRequest::Batch(batch)).encode();
    let (order, id, time) = (OrderNumber(1), OrderId::default(), Micros(0));
    let began = Instant::now();
    let reply = service.execute(&Delivered { order, id, time, payload });
    let elapsed = began.elapsed();
    // The time of a batch that is refused before it runs would say nothing.
    if let Err(Error::TooLarge(what, _)) = Reply::decode(&reply).expect("a reply").answer {
        assert_eq!(what, Measure::Examined, "the batch was refused");
    }
    elapsed
}

/// Tests that examine so many entries in all, `each` at a time.
fn tests(entries: usize, each: usize) -> Vec<Test> {
    let unchanged =
        |part| Test::new(between(part * each, each), Compare::Less, Subject::Changed(u64::MAX));
    (0..entries / each).map(unchanged).collect()
}

/// A batch with these tests and operations that is undone at its end.
fn undone(tests: Vec<Test>, operations: impl Iterator<Item = Operation>) -> Batch {
    let failure = Put::new(key!["other"], "").leased(NO_LEASE);
    let all: Vec<Operation> = operations.chain([failure.into()]).collect();
    let part = |some: &[Operation]| Batch { then: some.to_vec(), ..Batch::default() }.into();
    Batch { tests, then: all.chunks(WIDE_OPERATIONS).map(part).collect(), ..Batch::default() }
}

/// The kinds of slow batches, with up to `steps` steps and `each` entries in a test.
fn slow_batches(steps: usize, each: usize) -> [(&'static str, Batch); 4] {
    let count = steps - 100;
    // What the operations beyond the short limit leave of the request's work.
    let left = KEYS - 8 * steps.saturating_sub(MAX_STEPS);
    let tests = || tests(left, each.min(left));
    let put = |number: usize| Put::new(nth(number * (KEYS / count)), "").into();
    let new = |number: usize| Put::new(nth(KEYS + number), "").into();
    let delete = |parts: usize| {
        (0..parts).map(move |part| Delete::new(between(part * (KEYS / parts), KEYS / parts)).into())
    };
    let short_half = MAX_STEPS / 2 - 50;
    [
        ("tests and puts", undone(tests(), (0..count).map(put))),
        ("tests and deletes", undone(tests(), delete(count))),
        ("tests and mass deletions", undone(tests(), delete(MAX_STEPS - 100))),
        (
            "mass deletions, then puts",
            undone(tests(), delete(short_half).chain((0..count - short_half).map(new))),
        ),
    ]
}

fn main() {
    let limits = [(4, MAX_STEPS, EXAMINED_PER_READ), (5, LONG_BATCH_STEPS, EXAMINED_PER_REQUEST)];
    let [short, long] = limits.map(|(level, steps, each)| {
        let mut service = Service::at_level(level, MAX_CAPACITY).expect("the level exists");
        for first in (0..KEYS).step_by(1000) {
            let then = (first..first + 1000).map(|n| Put::new(nth(n), "").into()).collect();
            execute(&mut service, Batch { then, ..Batch::default() });
        }
        let mut slowest = Duration::ZERO;
        for (name, batch) in slow_batches(steps, each) {
            let mut times = [(); ROUNDS].map(|()| execute(&mut service, batch.clone()));
            times.sort_unstable();
            println!("level {level}: {name:<28}{:>8.1?}", times[ROUNDS / 2]);
            slowest = slowest.max(times[ROUNDS / 2]);
        }
        slowest
    });
    println!("slowest at level 5 / slowest at level 4: {:.2}", long.div_duration_f64(short));
}
