//! Tests the session against the real service in memory.

mod world;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::canary::RenewalCanary::*;
use super::canary::catches;
use super::*;
use crate::{Put, Range, key};
use world::{LEASE, World};

/// How many outputs match.
macro_rules! told {
    ($world:expr, $($pattern:tt)+) => {
        $world.told.iter().filter(|output| matches!(output, $($pattern)+)).count()
    };
}

/// The session has collected a grant that took entry 1. The acknowledgement is its next request.
fn about_to_acknowledge() -> World {
    let mut world = World::new(9000);
    world.wait(1, true);
    world.settle();
    world.put(1);
    world.step(world.news(true));
    world.answer_next();
    assert_eq!(told!(world, Output::Granted { .. }), 0);
    world
}

#[test]
fn a_short_lease_is_raised_to_the_shortest() {
    assert_eq!([1, 2].map(|f| shortest_lease(f, 600)), [5000, 10_000].map(Micros::from_ms));
    assert_eq!(World::new(1).session.next_deadline(), Some(Micros(5_000_000 / 3)));
}

#[test]
fn validity_counts_from_before_the_renewal_that_succeeded() {
    let mut world = World::new(9000);
    world.pass(2999);
    assert!(world.sent.is_empty());
    world.pass(1);
    world.fail_next(true);
    world.pass(100);
    world.pass(2000);
    world.answer_next();
    let until = Micros::from_ms(3100 + 8100);
    assert_eq!(world.told, [Output::Valid { lease: LEASE, number: world.lease, until }]);
}

#[test]
fn z6_renewals_overlap_so_that_a_lease_of_20_s_outlasts_answers_that_take_10_s() {
    catches(&[NeverOverlaps, AlwaysOverlaps], || {
        let mut world = World::new(20_000);
        let mut replies = std::collections::VecDeque::new();
        for step in 0..1000 {
            world.pass(100);
            if replies.front().is_some_and(|(at, _)| *at <= step) {
                world.step(replies.pop_front().unwrap().1);
            }
            while !world.sent.is_empty() {
                replies.push_back((step + 100, world.order_next()));
            }
            assert!(replies.len() <= 2);
        }
        assert_eq!(told!(world, Output::Lost { .. }), 0);
    });
}

#[test]
fn z6_a_second_renewal_does_not_adopt_another_lease_with_the_same_number() {
    catches(&[Adopts], || {
        let mut world = World::new(9000);
        world.other(SpaceRequest::End(world.lease));
        world.other(SpaceRequest::Lease { number: Some(world.lease), ttl_ms: 9000 });
        world.pass(3000);
        world.pass(1500);
        assert_eq!(world.sent.len(), 2);
        world.settle();
        world.step(Input::End(LEASE));
        assert!(world.sent.is_empty());
    });
}

#[test]
fn late_replies_and_grants_do_not_revive_a_lease() {
    let mut world = World::new(9000);
    world.wait(1, false);
    world.wait(2, true);
    world.settle();
    world.pass(3000);
    let late = world.order_next();
    world.put(1);
    world.put(2);
    // As after a suspend, the reply comes before the timer.
    world.now = Micros::from_ms(8100);
    world.step(late);
    world.step(world.news(true));
    world.run(500);
    assert_eq!(told!(world, Output::Lost { why: Loss::NotRenewed, .. }), 1);
    assert_eq!(told!(world, Output::Stopped { why: Stop::LeaseLost, .. }), 2);
    assert_eq!(told!(world, Output::Valid { .. } | Output::Granted { .. }), 0);
    assert!(world.has(2));
}

#[test]
fn another_lease_with_the_same_number_is_not_ours() {
    let mut world = World::new(9000);
    world.other(SpaceRequest::End(world.lease));
    world.other(SpaceRequest::Lease { number: Some(world.lease), ttl_ms: 9000 });
    world.run(3000);
    assert_eq!(world.told, [Output::Lost { lease: LEASE, why: Loss::Gone }]);
    world.step(Input::End(LEASE));
    assert!(world.sent.is_empty());
}

#[test]
fn leases_are_lost_when_the_servers_lose_requests() {
    let mut world = World::new(9000);
    world.step(Input::RequestsLost);
    assert_eq!(world.told, [Output::Lost { lease: LEASE, why: Loss::Gone }]);

    let mut world = World::new(9000);
    world.order = 0;
    world.run(3000);
    assert_eq!(world.told, [Output::Lost { lease: LEASE, why: Loss::Gone }]);
}

#[test]
fn a_previewed_grant_is_used_at_once_and_frees_its_place() {
    let mut world = World::new(9000);
    for number in 1..=2 * WAITS_PER_CLIENT {
        world.wait(number as i64, false);
        world.settle();
        world.put(number as i64);
        world.step(world.news(true));
        world.step(world.news(true));
        assert_eq!(told!(world, Output::Granted { .. }), number);
        assert_eq!(world.sent.len(), 1);
    }
}

#[test]
fn a_taken_entry_is_handed_over_once_it_is_final() {
    for failure in [None, Some(false), Some(true)] {
        let mut world = about_to_acknowledge();
        failure.into_iter().for_each(|ordered| world.fail_next(ordered));
        world.run(200);
        assert_eq!(told!(world, Output::Granted { .. }), 1, "{failure:?}");
        world.other(SpaceRequest::End(world.lease));
        assert!(!world.has(1));
    }
}

#[test]
fn an_entry_that_returned_is_not_handed_over() {
    for (fails, stop) in [(false, Stop::LeaseLost), (true, Stop::Unknown)] {
        let mut world = about_to_acknowledge();
        world.other(SpaceRequest::End(world.lease));
        if fails {
            world.fail_next(true);
        }
        world.run(200);
        assert_eq!(world.told.pop(), Some(Output::Stopped { id: Handle(1), why: stop }));
        assert!(world.has(1));
    }
}

#[test]
fn a_take_whose_acknowledgement_lost_its_reply_returns_its_entry_despite_a_time_out() {
    let mut world = about_to_acknowledge();
    world.fail_next(true);
    world.step(Input::Cancel { id: Handle(1), give_back: false });
    world.run(200);
    assert_eq!(told!(world, Output::Granted { .. }), 1, "{:?}", world.told);
    assert!(!world.has(1));
}

#[test]
fn a_cancel_gives_back_or_hands_over() {
    for give_back in [false, true] {
        let mut world = World::new(9000);
        world.wait(1, true);
        world.settle();
        world.put(1);
        world.step(Input::Cancel { id: Handle(1), give_back });
        world.settle();
        assert_eq!(told!(world, Output::Granted { .. }), usize::from(!give_back));
        assert_eq!(world.has(1), give_back);
    }
}

#[test]
fn news_during_a_collect_causes_another() {
    let mut world = World::new(9000);
    world.watch(Range::ALL);
    world.put(1);
    world.step(world.news(false));
    let first = world.order_next();
    world.put(2);
    world.step(world.news(false));
    assert!(world.sent.is_empty(), "one collect at a time");
    world.step(first);
    world.settle();
    assert_eq!(world.changes(), [2, 3]);
}

#[test]
fn a_renewal_brings_news_and_moves_an_idle_watch() {
    let mut world = World::new(9000);
    world.watch(key![1].into());
    world.put(1);
    world.run(3000);
    assert_eq!(world.changes(), [2]);
    world.put(2);
    world.run(3000);
    assert_eq!(told!(world, Output::Changes { next, .. } if *next == Position::after(3)), 1);
}

#[test]
fn ticks_reveal_the_end_of_other_leases() {
    let mut world = World::new(600_000);
    world.run(20_000);
    assert_eq!(world.ticks, 0, "nobody listens");
    world.watch(Range::ALL);
    for number in 100..200 {
        world
            .other(SpaceRequest::Lease { number: Some(number), ttl_ms: 5000 + 10 * number as u64 });
        world.apply(Put::new(key![number], "").leased(number));
    }
    world.run(7100);
    assert_eq!(world.changes().len(), 200);
    assert!(world.ticks <= 12, "{}", world.ticks);
}

/// Starts waits for entries 1 to `count`, under failures, cancels and shuffled replies.
fn stir(world: &mut World, rng: &mut ChaCha8Rng, count: i64) {
    let (mut waits, mut puts, mut delayed) = (0, 0, Vec::new());
    while waits < count || puts < count {
        match rng.random_range(0..16) {
            0 if waits < count => {
                waits += 1;
                world.wait(waits, true);
            }
            1 if puts < count => {
                puts += 1;
                world.put(puts);
            }
            2 => {
                let id = Handle(rng.random_range(1..=count as u64));
                world.step(Input::Cancel { id, give_back: rng.random() });
            }
            3 => world.pass(rng.random_range(0..700)),
            4 => delayed.push(world.news(rng.random())),
            5 if !world.sent.is_empty() => world.fail_next(rng.random()),
            6..=10 if !world.sent.is_empty() => delayed.push(world.order_next()),
            11.. if !delayed.is_empty() => {
                world.step(delayed.swap_remove(rng.random_range(0..delayed.len())));
            }
            _ => {}
        }
    }
    delayed.into_iter().for_each(|input| world.step(input));
}

#[test]
fn no_entry_and_no_change_is_lost_or_repeated() {
    for seed in 0..500 {
        let mut world = World::new(5000);
        world.watch(Range::ALL);
        stir(&mut world, &mut ChaCha8Rng::seed_from_u64(seed), 20);
        world.run(4000);
        let seen = world.changes();
        assert!(seen.iter().copied().eq(2..2 + seen.len() as u64), "seed {seed}: {seen:?}");
        if told!(world, Output::Lost { .. }) == 0 {
            let Answer::Space(space) = world.other(SpaceRequest::Show) else { panic!() };
            assert_eq!(seen.last(), Some(&space.revision), "seed {seed}");
            assert_eq!(told!(world, Output::Granted { .. } | Output::Stopped { .. }), 20);
        }
        world.step(Input::End(LEASE));
        world.run(200);
        for output in std::mem::take(&mut world.told) {
            let (id, taken) = match output {
                Output::Stopped { why: Stop::Unknown, .. } => continue,
                Output::Granted { id, .. } | Output::Stopped { id, why: Stop::Late(_) } => {
                    (id, true)
                }
                Output::Stopped { id, .. } if id.0 <= 20 => (id, false),
                _ => continue,
            };
            assert_eq!(world.has(id.0 as i64), !taken, "seed {seed}: {output:?}");
        }
        let Session { leases, tickets, calls, .. } = &world.session;
        assert!(leases.is_empty() && tickets.is_empty() && calls.is_empty(), "seed {seed}");
        assert_eq!(world.session.next_deadline(), None);
    }
}

#[test]
fn z6_renewals_in_another_lane_keep_a_lease_but_revive_none() {
    catches(&[AnyLease], || {
        let mut world = World::new(9000);
        let overtake = |world: &mut World, after_ms| {
            world.pass(3000);
            let own = world.order_next();
            let Input::Replied { call, reply, .. } = &own else { panic!("no reply") };
            world.now = world.now.plus(Micros::from_ms(after_ms));
            world.session.on_renewed_elsewhere(world.now, *call, reply);
            world.step(Input::Timer);
            own
        };
        let late = Vec::from_iter((0..5).map(|_| overtake(&mut world, 0)));
        late.into_iter().for_each(|reply| world.step(reply));
        assert_eq!((told!(world, Output::Valid { .. }), world.told.len()), (5, 5));
        overtake(&mut world, 5100);
        assert_eq!(world.told[5..], [Output::Lost { lease: LEASE, why: Loss::NotRenewed }]);
    });
}
