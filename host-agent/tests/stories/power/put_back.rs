//! The random test with one more fault: a disk goes back to an earlier state, with or without a
//! reboot.

use std::cell::Cell;

use host_agent::{Input, PeerFault};
use proptest::prelude::*;
use shared_registers::ids::Micros;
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
    /// The flag says whether the machine reboots.
    PutBack(usize, bool),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        12 => act(true).prop_map(Event::Other),
        4 => (0..N).prop_map(|i| Event::Serve(i, (i + 1) % N)),
        1 => (0..N).prop_map(Event::Copy),
        2 => (0..N, any::<bool>()).prop_map(|(i, reboots)| Event::PutBack(i, reboots)),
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

fn put_back(world: &mut Hosts, i: usize, copy: &[u64], reboots: bool) {
    if reboots { world.put_back(i, copy) } else { world.put_back_without_reboot(i, copy) }
}

fn shape(durable: bool) -> Shape {
    let mut shape = Shape { durable, ..Shape::small(N) };
    shape.limits.ring_bytes = 1 << 14;
    shape.limits.write_ring_bytes = 1 << 13;
    shape
}

/// Returns whether the hosts have reported a difference.
fn run(durable: bool, events: &[Event]) -> bool {
    let mut world = Hosts::apart(shape(durable));
    let mut copies = [0, 1, 2].map(|i| world.copy_disk(i));
    for event in events {
        match *event {
            Event::Other(Act::Send(a, b, most)) => {
                (0..most).for_each(|_| _ = send(&mut world, a, b))
            }
            Event::Other(ref act) => perform(&mut world, act),
            Event::Serve(a, b) => {
                world.connect(a, b);
                exchanges(&mut world, 1);
                world.pass(Micros::from_ms(1_000));
                for i in [a, b] {
                    exchanges(&mut world, 1);
                    write(&mut world, i);
                }
            }
            Event::Copy(i) => copies[i] = world.copy_disk(i),
            Event::PutBack(i, reboots) => put_back(&mut world, i, &copies[i], reboots),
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

/// A host is rolled back, and meets its peers one after the other.
#[derive(Clone, Debug)]
struct Rollback {
    /// What happens between the copy and the rollback.
    acts: Vec<Act>,
    host: usize,
    reboots: bool,
    /// How long the host runs alone.
    alone_ms: u64,
    /// The peer that it meets first, as an offset to its own id.
    first: usize,
    /// Whether the port of the last peer accepts connections.
    is_listening: bool,
    /// When the last peer connects, in percent of the time that it gets.
    late_percent: u64,
}

fn rollback() -> impl Strategy<Value = Rollback> {
    let acts = proptest::collection::vec(act(false), 0..40);
    let start = (0..N, any::<bool>(), 0..10_000_u64);
    let meeting = (1..N, any::<bool>(), 0..95_u64);
    (acts, start, meeting).prop_map(|(acts, start, meeting)| {
        let ((host, reboots, alone_ms), (first, is_listening, late_percent)) = (start, meeting);
        Rollback { acts, host, reboots, alone_ms, first, is_listening, late_percent }
    })
}

/// Returns whether only the last peer had some of the records that the host lost.
fn roll_back_in_time(world: &mut Hosts, rollback: &Rollback) -> bool {
    let Rollback { host, reboots, is_listening, .. } = *rollback;
    let (first, last) = ((host + rollback.first) % N, (host + N - rollback.first) % N);
    let copy = world.copy_disk(host);
    rollback.acts.iter().for_each(|act| perform(world, act));
    // A copy that still waits for its causal past has reached no guest, and may be forgotten (R6).
    let exposed = |peer: usize| {
        let count = world.registers(peer).exposed(id(host)).0;
        world.records(peer, host).filter(move |(seq, _)| *seq <= count)
    };
    let held: Vec<_> = exposed(first).chain(exposed(last)).collect();
    world.cut(first, last);
    put_back(world, host, &copy, reboots);
    let only_last = world.copied(last, host) > world.copied(first, host)
        && world.copied(first, host) == world.copied(host, host);

    world.pass(Micros::from_ms(rollback.alone_ms));
    write(world, host);
    world.host(host).note_port(id(last), is_listening);
    world.connect(host, first);
    world.settle();
    for _ in 0..rollback.late_percent {
        world.pass(Micros::from_ms(if is_listening { 50 } else { 10 }));
    }
    write(world, host);
    world.connect_all();
    world.exchanges(10);

    assert_no_difference(world);
    assert_one_history(world);
    for (i, (seq, record)) in (0..N).flat_map(|i| held.iter().map(move |record| (i, record))) {
        assert_eq!(world.record(i, host, *seq).as_ref(), Some(record), "host {i} lacks {seq}");
    }
    assert!((0..N).all(|i| world.waits(i).is_none() && !world.host(i).is_unconfirmed()));
    only_last
}

#[test]
fn a_copy_without_its_causal_past_causes_no_alarm() {
    use Act::{Send, Write};
    let acts = vec![
        Write(1, 1),
        Send(1, 0, 1),
        Write(0, 1),
        Send(0, 1, 1),
        Send(1, 2, 1),
        Write(1, 1),
        Send(1, 2, 1),
        Send(2, 0, 1),
    ];
    let (reboots, is_listening) = (false, false);
    let rollback =
        Rollback { acts, host: 1, reboots, alone_ms: 0, first: 1, is_listening, late_percent: 0 };
    roll_back_in_time(&mut Hosts::connected(shape(true)), &rollback);
}

#[test]
fn a_record_survives_without_an_alarm_if_a_peer_that_has_it_connects_in_time() {
    let cases = testing::setting("PROPTEST_CASES", 500);
    let close_calls = Cell::new(0);
    let rollbacks = proptest::collection::vec(rollback(), 1..4);
    proptest!(ProptestConfig::with_cases(cases), |(rollbacks in rollbacks)| {
        let mut world = Hosts::connected(shape(true));
        for rollback in &rollbacks {
            let only_last = roll_back_in_time(&mut world, rollback);
            close_calls.set(close_calls.get() + u32::from(only_last));
        }
    });
    println!("in {} rollbacks, only the last peer had the records", close_calls.get());
    assert!(close_calls.get() > cases / 50);
}
