//! The random test with one more fault: a disk goes back to an earlier state.

use std::cell::Cell;

use host_agent::{Input, PeerFault};
use proptest::prelude::*;
use testing::hosts::{Hosts, Shape, id, pairs};

use super::{Act, N, act, assert_no_difference, perform, write};
use crate::recovery::assert_one_history;

const LENGTHS: u8 = 1;

#[derive(Clone, Debug)]
enum Event {
    Other(Act),
    /// These hosts connect, and their guests write.
    Serve(usize, usize),
    Copy(usize),
    PutBack(usize),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        12 => act(true).prop_map(Event::Other),
        4 => (0..N).prop_map(|i| Event::Serve(i, (i + 1) % N)),
        1 => (0..N).prop_map(Event::Copy),
        2 => (0..N).prop_map(Event::PutBack),
    ];
    proptest::collection::vec(event, 0..80)
}

/// Like [`Hosts::send`]. If a host stops, its operator moves its files aside, as its error says.
fn send(world: &mut Hosts, from: usize, to: usize) -> bool {
    let mut frame = Vec::new();
    if !world.is_linked(from, to) || !world.host(from).next_frame(id(to), &mut frame) {
        return false;
    }
    let now = world.now;
    let appended = |world: &Hosts| [0, 1, 2].map(|writer| world.registers(to).appended(id(writer)));
    let apart = world.differing(to).contains(&from).then(|| appended(world));
    if let Err(fault) = world.host(to).step(now, Input::PeerFrame(id(from), &frame)) {
        assert!(matches!(fault, PeerFault::Over { .. }), "{fault}");
        world.replace(to);
    } else if let Some(before) = apart.filter(|_| frame[0] != LENGTHS) {
        assert_eq!(appended(world), before, "a record came from another history");
    }
    true
}

fn exchanges(world: &mut Hosts, count: usize) {
    for _ in 0..count {
        world.tick();
        while pairs(N).filter(|&(a, b)| send(world, a, b) | send(world, b, a)).count() > 0 {}
    }
}

fn connect_all(world: &mut Hosts) {
    for (a, b) in pairs(N) {
        if !world.is_linked(a, b) {
            world.connect(a, b);
        }
    }
    exchanges(world, 10);
}

/// Returns whether the hosts have reported a difference.
fn run(durable: bool, events: &[Event]) -> bool {
    let mut shape = Shape { durable, ..Shape::small(N) };
    shape.limits.ring_bytes = 1 << 14;
    shape.limits.write_ring_bytes = 1 << 13;
    let mut world = Hosts::apart(shape);
    let mut copies = [0, 1, 2].map(|i| world.copy_disk(i));
    for event in events {
        match *event {
            Event::Other(Act::Send(a, b, most)) => {
                (0..most).for_each(|_| _ = send(&mut world, a, b))
            }
            Event::Other(ref act) => perform(&mut world, act),
            Event::Serve(a, b) => {
                world.connect(a, b);
                for i in [a, b] {
                    exchanges(&mut world, 1);
                    write(&mut world, i);
                }
            }
            Event::Copy(i) => copies[i] = world.copy_disk(i),
            Event::PutBack(i) => world.put_back(i, &copies[i]),
        }
    }
    connect_all(&mut world);
    for (a, b) in pairs(N) {
        assert_eq!(world.differing(a).contains(&b), world.differing(b).contains(&a));
    }
    let is_reported = (0..N).any(|i| !world.differing(i).is_empty());
    // The operator keeps the history that most hosts have.
    let kept = (0..N).min_by_key(|i| world.differing(*i).len()).unwrap();
    let odd = (0..N).filter(|i| *i != kept && !world.differing(*i).is_empty());
    let odd = Vec::from_iter(
        odd.filter(|i| world.differing(kept).is_empty() || world.differing(kept).contains(i)),
    );
    odd.iter().for_each(|i| perform(&mut world, &Act::Lose(*i)));
    connect_all(&mut world);
    assert_no_difference(&world);
    assert_one_history(&world);
    for i in 0..N {
        assert_eq!((i, world.waits(i), world.exposed(i)), (i, None, world.exposed(0)));
        assert!(!world.host(i).is_unconfirmed());
    }
    is_reported
}

#[test]
fn all_hold_one_history_or_report_the_difference_until_the_odd_hosts_are_rebuilt() {
    let cases = testing::setting("PROPTEST_CASES", 1000);
    let reported = Cell::new(0);
    let mostly = prop::bool::weighted(0.8);
    proptest!(ProptestConfig::with_cases(cases), |(durable in mostly, events in events())| {
        reported.set(reported.get() + u32::from(run(durable, &events)));
    });
    println!("{} of {cases} runs had two histories", reported.get());
    assert!((cases / 50..cases / 2).contains(&reported.get()));
}
