//! Requests whose answer did not come: taken back, overtaken, or sent again by another process.

use super::*;
use crate::limits::KEPT_REPLIES;

/// What another process of the same client has delivered by now.
const OTHER: ToClient = ToClient::Stale { session: SESSION + 50, count: 3 };

/// A session that goes on with one that another process began, among servers that are connected.
fn resumed(first: u64) -> Story {
    let fresh = unconnected(1, 8);
    let session = ClientSession::resume(fresh.session.config, first);
    let mut story = Story { session, ..unconnected(1, 8) };
    for server in 0..3 {
        story.step(Input::Connected(ServerId(server)));
    }
    story
}

fn last(session: u64, count: u64) -> ToClient {
    ToClient::Stale { session, count }
}

fn overtaken(count: u64, by: u64) -> Failure {
    let id = OrderId { client: ClientId(7), session: SESSION, count };
    Failure::Overtaken { id, by }
}

#[test]
fn what_was_sent_before_another_process_took_over_gets_no_second_name() {
    let mut story = story(1);
    for ticket in 1..=4 {
        story.broadcast(ticket);
    }
    // The first is answered; the second is agreed on, and its bytes are missing.
    for server in 0..2 {
        story.reply(server, reply(1, 4, b"", Body::Elsewhere));
        story.reply(server, reply(2, 5, b"yes", Body::Elsewhere));
    }
    assert_eq!(story.done(), [(1, 4, Some(Vec::new()))]);
    story.sent();
    story.say(0, OTHER);
    story.say(2, OTHER);
    assert_eq!(story.failed(), [(3, overtaken(3, 1050)), (4, overtaken(4, 1050))]);
    // What was delivered stays delivered, under its id.
    assert_eq!((story.done(), story.sent()), (vec![(2, 5, None)], vec![]));
    // The next ones are sent in a session of their own.
    story.broadcast(5);
    assert_eq!(story.sent(), [(0, SESSION + 50 + 1 + u64::from(LEAP), 1)]);
}

#[test]
fn by_the_clock_it_is_seen_who_began_later() {
    // Nothing was answered yet. Session 1050 belongs to another process if this one has run past
    // that time.
    for (after, failed) in [(10, 0), (60, 1)] {
        let mut story = story(1);
        story.broadcast(1);
        story.now = story.now.plus(Micros(after));
        (0..2).for_each(|server| story.say(server, OTHER));
        assert_eq!(story.failed().len(), failed);
    }
}

#[test]
fn what_nobody_was_sent_can_be_taken_back() {
    let mut story = unconnected(1, 8);
    for ticket in 1..=3 {
        story.broadcast(ticket);
    }
    story.session.step(story.now, Input::Tick, &mut story.out);
    let now = story.now;
    assert!(story.session.withdraw(now, Ticket(2), &mut story.out));
    assert!(!story.session.withdraw(now, Ticket(2), &mut story.out), "it is gone");
    story.step(Input::Connected(ServerId(0)));
    assert_eq!(story.sent(), [(0, SESSION, 1), (0, SESSION, 2)], "without a gap");
    let left: Vec<_> = story.session.unanswered().map(|u| (u.ticket.0, u.sent)).collect();
    assert_eq!(left, [(1, true), (3, true)]);
    assert!(!story.session.withdraw(now, Ticket(3), &mut story.out), "it may be delivered");
    assert_eq!(story.session.unanswered().count(), 2);
}

#[test]
fn a_resumed_session_sends_under_the_old_names_and_is_answered() {
    let mut story = resumed(5);
    assert_eq!(story.fetched(), [0, 1, 2], "all are asked what they delivered last");
    story.broadcast(1);
    story.broadcast(2);
    assert_eq!(story.sent(), [(0, SESSION, 5), (0, SESSION, 6)]);
    // The first was delivered before.
    for server in 0..2 {
        story.say(server, last(SESSION, 5));
        story.reply(server, reply(5, 9, b"yes", here(b"yes")));
    }
    assert_eq!(story.done(), [(1, 9, Some(b"yes".to_vec()))]);
    assert_eq!(story.session.last_delivered(), Some((SESSION, 5)));
    assert_eq!(story.ignored(|i| (i.stray, i.wrong, i.unconfirmed)), []);
    // It is never taken back: whoever began the session may have sent it.
    let now = story.now;
    assert!(!story.session.withdraw(now, Ticket(2), &mut story.out));
}

#[test]
fn a_resumed_session_ends_when_f_plus_one_name_a_later_one() {
    let mut story = resumed(5);
    story.broadcast(1);
    story.broadcast(2);
    story.say(0, last(SESSION + 900, 1));
    story.say(0, last(SESSION + 901, 1));
    assert_eq!(story.failed(), [], "one may lie");
    // The servers need not agree on the count, since that session may be active.
    story.say(1, last(SESSION + 50, 7));
    assert_eq!(story.failed(), [(1, overtaken(5, 1050)), (2, overtaken(6, 1050))]);
    story.broadcast(3);
    assert_eq!(story.failed(), [(3, overtaken(7, 1050))]);
    story.sent();
    story.wait(Micros::from_ms(10_000));
    assert_eq!((story.sent(), story.session.session()), (vec![], SESSION));
}

#[test]
fn what_was_delivered_long_ago_is_not_waited_for() {
    let mut story = resumed(5);
    story.broadcast(1);
    story.broadcast(2);
    let long_after = 5 + KEPT_REPLIES as u64;
    story.say(2, last(SESSION, long_after + 100));
    assert_eq!(story.failed(), []);
    story.say(1, last(SESSION, long_after));
    let id = OrderId { client: ClientId(7), session: SESSION, count: 5 };
    assert_eq!(story.failed(), [(1, Failure::Forgotten { id })]);
    // The reply to the second is kept.
    for server in 1..3 {
        story.reply(server, reply(6, 9, b"", Body::Elsewhere));
    }
    assert_eq!(story.done(), [(2, 9, Some(Vec::new()))]);
}

#[test]
fn a_refused_order_of_a_resumed_session_gives_its_name_to_no_other() {
    let mut story = resumed(5);
    story.broadcast(1);
    story.broadcast(2);
    story.sent();
    for server in 0..2 {
        let reason = Refusal::BadMac;
        story.say(server, ToClient::Refused { session: SESSION, count: 5, reason });
    }
    assert_eq!(story.failed().len(), 1);
    assert_eq!((story.sent(), story.session.session()), (vec![], SESSION));
    assert_eq!(story.session.unanswered().next().unwrap().id.count, 6);
}
