//! Spoils a real run in one way at a time. The checker in question must reject each.

use coordination::session::Stop;
use coordination::{Request, SpaceRequest};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{Micros, OrderNumber};

use super::beliefs::Process;
use super::*;
use crate::engine::Sim;
use crate::history::{Event, History};
use crate::plan::{Overrides, Plan};
use crate::service::copying::Scene;
use crate::service::workload::{counter, locks, taker};

fn calm_run() -> (Vec<(Micros, Event)>, Facts) {
    let overrides = Overrides { f: Some(1), calm: true, coordination: true, ..Default::default() };
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let plan = Plan { duration: Micros::from_ms(6_000), ..Plan::draw(&mut rng, &overrides) };
    let mut sim = Sim::new(plan.clone(), rng, History::new(false));
    let outcome = sim.run(crate::DEFAULT_STEPS);
    (sim.history().events().to_vec(), Facts::new(&plan, outcome.complaint))
}

/// Applies each spoiler to the truth and to every process, and expects its message.
fn assert_rejected(spoilers: &[(Comparison, &str, Spoiler)]) {
    let (events, facts) = calm_run();
    let truth = Truth::replay(&events, &facts).unwrap();
    let beliefs = Beliefs::gather(&events, truth.end);
    for (compare, expected, spoil) in spoilers {
        assert_eq!(compare(&truth, &beliefs), Ok(()));
        let (mut truth, mut beliefs) = (truth.clone(), beliefs.clone());
        beliefs.0.iter_mut().for_each(|process| spoil(&mut truth, process));
        let why = compare(&truth, &beliefs).expect_err(expected);
        assert!(why.contains(expected), "{why}");
    }
}

type Spoiler = fn(&mut Truth, &mut Process);

fn reuse_tokens(_: &mut Truth, process: &mut Process) {
    process.results.values_mut().flat_map(|(_, end)| end).for_each(|done| done.revision = 2);
}

#[test]
fn a_reply_that_the_service_did_not_give_is_rejected() {
    let (mut events, facts) = calm_run();
    let reply = events.iter_mut().rev().find_map(|(_, event)| match event {
        Event::Answered { reply, .. } => reply.as_mut(),
        _ => None,
    });
    reply.unwrap()[1] ^= 1;
    assert!(check(&events, &facts).0[0].contains("wrong reply"));
}

#[test]
fn broken_leases_locks_and_queues_are_rejected() {
    assert_rejected(&[
        (leases::check_trust, "trusts it until", |_, process| process.released.clear()),
        (leases::check_clock, "too much", |truth, _| {
            truth.order.values_mut().for_each(|request| request.clock += request.clock / 20);
        }),
        (leases::check_grants, "after the end", |truth, _| {
            truth.ended.values_mut().for_each(|end| end.order = OrderNumber(1));
        }),
        (leases::check_grants, "after its lease was lost", |_, process| {
            process.leases.values_mut().for_each(|trust| trust.until = Micros(0));
        }),
        (leases::check_grants, "ended with", reuse_tokens),
        (entries::check_locks, "follows token", reuse_tokens),
        (entries::check_locks, "both hold", |_, process| process.released.clear()),
        (entries::check_locks, "out of turn", |truth, _| {
            truth.tickets.values_mut().for_each(|wait| wait.order.0 = !wait.revision);
        }),
        (entries::check_queue, "lost with the lease", |truth, _| {
            truth.tickets.values_mut().for_each(|wait| wait.is_final = false);
        }),
        (entries::check_queue, "was told Err", |_, process| {
            process.results.values_mut().for_each(|(_, end)| *end = Err(Stop::LeaseLost));
        }),
        (entries::check_queue, "took None", |truth, _| {
            truth.changes.retain(|(_, change)| change.new.is_some());
        }),
        (entries::check_counter, "swap", |truth, _| {
            let first = truth.changes.iter().find(|(_, change)| change.key == counter()).cloned();
            truth.changes.extend(first);
        }),
    ]);
}

#[test]
fn u23_a_secret_that_becomes_plain_is_rejected() {
    let (mut truth, beliefs) = calm_truth();
    truth.guards_overwrites = true;
    truth.changes.retain(|(_, change)| change.key == counter());
    assert_eq!(entries::check_secrets(&truth, &beliefs), Ok(()));
    let overwritten = truth.changes.iter_mut().filter_map(|(_, change)| change.old.as_mut());
    overwritten.for_each(|old| old.secret = true);
    assert!(entries::check_secrets(&truth, &beliefs).unwrap_err().contains("became plain"));
}

/// The liar copies every wait twice, so it also uses tickets again.
#[test]
fn a_liars_copies_of_waits_are_held_to_the_same_rules_as_the_originals() {
    let mut scene = Scene::new();
    let liar = scene.liar;
    scene.copy_for(Micros::from_ms(6_000), liar, |request| match request {
        Request::Space(_, SpaceRequest::Wait { .. }) => 2,
        _ => 1,
    });
    let (events, facts) = scene.finish();
    assert_eq!(check(&events, &facts).0, [""; 0]);
    assert_eq!(facts.complaint, None);

    let truth = Truth::replay(&events, &facts).unwrap();
    let beliefs = Beliefs::gather(&events, truth.end);
    let verdict = |compare: Comparison, spoil: fn(&mut truth::Accepted)| {
        let mut truth = truth.clone();
        let copies = truth.tickets.iter_mut().filter(|(ticket, _)| ticket.client == liar);
        copies.for_each(|(_, wait)| spoil(wait));
        compare(&truth, &beliefs).unwrap_err()
    };
    let liars_entries = truth.changes.iter().filter_map(|(_, change)| change.new.as_ref());
    let liars_entries: Vec<_> = liars_entries.filter(|entry| entry.owner == liar.0).collect();
    assert!(liars_entries.iter().any(|entry| entry.key == taker()));
    assert!(liars_entries.iter().any(|entry| locks().contains(&entry.key)));
    for (why, expected) in [
        (verdict(entries::check_queue, |wait| wait.served = None), "was lost at"),
        (verdict(entries::check_queue, |wait| wait.is_final = false), "lost with the lease"),
        (verdict(entries::check_locks, |wait| wait.served = None), "by no wait"),
        (verdict(entries::check_locks, |wait| wait.order.0 = u64::MAX), "out of turn"),
    ] {
        assert!(why.contains(expected), "{why}");
    }
}

#[test]
fn false_missing_and_late_news_is_rejected() {
    assert_rejected(&[
        (news::check_watches, "instead of", |_, process| {
            let pages = process.watches.values_mut().flat_map(|watch| &mut watch.pages);
            pages.for_each(|(_, changes, _)| drop(changes.pop()));
        }),
        (news::check_watches, "instead of []", |_, process| {
            process.watches.values_mut().for_each(|watch| watch.pages.extend_from_within(..));
        }),
        (news::check_believed, "false number", |_, process| process.news[0].0 = Micros(0)),
        (news::check_believed, "false preview", |_, process| {
            process.news[0].1.preview = "?".into()
        }),
        (news::check_announced, "had not learned", |_, process| process.news.truncate(1)),
        (news::check_collected, "is no news", |truth, _| truth.news.clear()),
        (news::check_collected, "rested", |_, process| {
            process.watches.values_mut().for_each(|watch| watch.pages.clear());
        }),
    ]);
}

/// A calm run, as the checkers see it.
fn calm_truth() -> (Truth, Beliefs) {
    let (events, facts) = calm_run();
    let truth = Truth::replay(&events, &facts).unwrap();
    let beliefs = Beliefs::gather(&events, truth.end);
    (truth, beliefs)
}

#[test]
fn news_is_not_due_after_the_run_has_stopped_the_guests() {
    let (mut truth, mut beliefs) = calm_truth();
    beliefs.0.iter_mut().for_each(|process| process.news.truncate(1));
    assert!(news::check_announced(&truth, &beliefs).is_err());
    truth.guests_stopped = Micros(0);
    assert_eq!(news::check_announced(&truth, &beliefs), Ok(()));
}

/// A frame that was delayed just before the faults ended keeps the news behind it waiting.
#[test]
fn news_behind_a_delayed_frame_is_not_late() {
    let (events, facts) = calm_run();
    let healed = events.iter().find(|(_, event)| matches!(event, Event::Healed { .. })).unwrap().0;
    let held_up = Micros::from_ms(800);
    let truth = Truth::replay(&events, &Facts { held_up, ..facts }).unwrap();
    let first_due = truth.order.values().map(|request| request.everywhere).min();
    assert_eq!(first_due, Some(healed.plus(held_up)));
}

/// One tick serves a wait, and another ends its lease. Both count for the next request.
#[test]
fn l8_a_tick_may_serve_a_wait_just_before_its_lease_ends() {
    let (mut truth, _) = calm_truth();
    let wait = truth.tickets.values().find(|wait| wait.served.is_some()).unwrap().clone();
    let order = wait.served.as_ref().unwrap().0;
    truth.tickets.retain(|_, other| other.order == wait.order);
    truth.ended.insert(wait.lease, truth::LeaseEnd { order, expired: true });
    let nobody = Beliefs(Vec::new());
    assert!(leases::check_grants(&truth, &nobody).unwrap_err().contains("after the end"));
    truth.tickets.values_mut().for_each(|wait| wait.is_served_by_tick = true);
    assert_eq!(leases::check_grants(&truth, &nobody), Ok(()));
}

/// A tick's grant counts for the next request, but a preview can show it before that one has run.
#[test]
fn l8_a_client_may_learn_of_a_ticks_grant_before_the_next_request() {
    let (mut truth, beliefs) = calm_truth();
    for (order, ..) in truth.tickets.values_mut().filter_map(|wait| wait.served.as_mut()) {
        *order = order.next();
    }
    assert!(leases::check_grants(&truth, &beliefs).is_err());
    truth.tickets.values_mut().for_each(|wait| wait.is_served_by_tick = true);
    assert_eq!(leases::check_grants(&truth, &beliefs), Ok(()));
}
