//! Clocks that went back, and requests that are refused.

use super::*;

#[test]
fn a_client_whose_clock_went_back_takes_the_next_session() {
    let mut story = story(1);
    for ticket in 1..=2 {
        story.broadcast(ticket);
    }
    story.sent();
    let stale = |session, count| ToClient::Stale { session, count };
    story.say(0, stale(SESSION + 50, 3));
    story.say(0, stale(SESSION + 50, 3));
    story.say(1, stale(SESSION + 50, 4));
    assert_eq!(story.sent(), []);
    story.say(2, stale(SESSION + 50, 3));
    let next = SESSION + 50 + 1 + u64::from(LEAP);
    assert_eq!(story.session.session(), next);
    assert_eq!(story.sent(), [(0, next, 1), (0, next, 2)]);
    for server in 0..2 {
        story.reply(server, Reply { session: next, ..reply(1, 6, b"", Body::Elsewhere) });
        story.reply(server, reply(2, 7, b"", Body::Elsewhere));
    }
    assert_eq!(story.done(), [(1, 6, Some(Vec::new()))]);
}

/// A later session of an earlier process is delivered right afterwards (simulator seed 3877951539).
#[test]
fn a_reply_is_gone_when_f_plus_one_deliver_a_later_session() {
    let mut story = story(1);
    story.broadcast(1);
    for server in 0..2 {
        story.reply(server, reply(1, 4, b"yes", Body::Elsewhere));
    }
    let stale = ToClient::Stale { session: SESSION + 5, count: 1 };
    // One may lie, and says it twice. The other may have said nothing before.
    story.say(1, stale.clone());
    story.say(1, stale.clone());
    assert_eq!(story.done(), []);
    story.say(2, stale);
    assert_eq!(story.done(), [(1, 4, None)]);
}

#[test]
fn the_session_of_stale_copies_is_not_left() {
    // Late copies of an older session's requests make correct servers name the present one.
    for session in [0, SESSION - 1, SESSION] {
        let mut story = story(1);
        story.broadcast(1);
        story.sent();
        for server in 0..3 {
            story.say(server, ToClient::Stale { session, count: 1 });
        }
        assert_eq!((story.session.session(), story.sent()), (SESSION, vec![]));
    }
    let mut story = story(1);
    story.broadcast(1);
    story.sent();
    for server in 0..3 {
        story.say(server, ToClient::Stale { session: u64::MAX, count: 1 });
    }
    assert_eq!((story.session.session(), story.sent()), (SESSION, vec![]));
}

#[test]
fn an_order_fails_when_f_plus_one_hosts_refused_it() {
    let refused = |count| ToClient::Refused { session: SESSION, count, reason: Refusal::BadMac };
    let mut story = story(1);
    for ticket in 1..=3 {
        story.broadcast(ticket);
    }
    story.sent();
    story.say(0, refused(2));
    story.say(0, refused(2));
    story.say(1, refused(9));
    assert_eq!(story.failed(), []);
    let said = story.session.unanswered().nth(1).unwrap().said;
    assert_eq!(
        said,
        [
            ServerResponse::Refused(Refusal::BadMac),
            ServerResponse::Nothing,
            ServerResponse::Nothing
        ]
    );
    story.say(2, refused(2));
    let why = Failure::Refused { servers: 2, reason: Refusal::BadMac };
    assert_eq!(story.failed(), [(2, why)]);
    // The first may still be delivered in this session; then the third gets a new one.
    assert_eq!((story.sent(), story.session.session()), (vec![], SESSION));
    for server in 0..2 {
        story.reply(server, reply(1, 4, b"", Body::Elsewhere));
    }
    assert_eq!(story.done(), [(1, 4, Some(Vec::new()))]);
    assert_eq!(story.sent(), [(0, SESSION + 1, 1)]);
    let left: Vec<_> = story.session.unanswered().map(|u| u.ticket.0).collect();
    assert_eq!(left, [3]);
}

#[test]
fn what_is_agreed_on_cannot_be_refused() {
    let mut story = story(1);
    story.broadcast(1);
    story.reply(0, reply(1, 4, b"yes", Body::Elsewhere));
    story.reply(1, reply(1, 4, b"yes", Body::Elsewhere));
    for server in 0..3 {
        let reason = Refusal::BadMac;
        story.say(server, ToClient::Refused { session: SESSION, count: 1, reason });
    }
    assert_eq!(story.failed(), []);
}

#[test]
fn servers_that_agree_on_a_later_session_and_not_yet_on_its_count_are_no_liars() {
    let mut story = story(1);
    story.broadcast(1);
    for (server, count) in [(0, 2), (0, 3), (1, 4), (2, 4)] {
        story.say(server, ToClient::Stale { session: SESSION + 9, count });
    }
    assert!(story.session.session() > SESSION + 9);
    assert!((0..3).all(|id| !story.session.ignored(ServerId(id)).is_suspicious()));
}
