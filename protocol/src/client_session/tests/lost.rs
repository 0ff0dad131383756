//! Servers that lost what they had answered.

use super::*;

fn last(session: u64, count: u64) -> ToClient {
    ToClient::Stale { session, count }
}

/// A session whose first two requests were answered, and two others are in flight.
fn under_way() -> Story {
    let mut story = story(1);
    for ticket in 1..=4 {
        story.broadcast(ticket);
    }
    for server in 0..2 {
        story.reply(server, reply(1, 4, b"", Body::Elsewhere));
        story.reply(server, reply(2, 5, b"", Body::Elsewhere));
    }
    assert_eq!(story.done().len(), 2);
    story
}

/// Waits until all are asked what they delivered last.
fn until_asked(story: &mut Story) {
    for _ in 0..10 {
        let due = story.session.next_deadline().expect("something is under way");
        story.wait(due.since(story.now));
        if !story.fetched().is_empty() {
            return;
        }
    }
    panic!("nobody is asked");
}

#[test]
fn a_session_whose_answered_orders_are_lost_ends_and_another_begins() {
    for lost in [last(SESSION, 1), last(SESSION - 9, 3), last(0, 0)] {
        let mut story = under_way();
        until_asked(&mut story);
        (0..2).for_each(|server| story.say(server, lost.clone()));
        until_asked(&mut story);
        assert_eq!(story.failed(), [], "once may be chance");
        (0..2).for_each(|server| story.say(server, lost.clone()));
        let due = story.session.next_deadline().unwrap();
        story.wait(due.since(story.now));
        let id = |count| OrderId { client: ClientId(7), session: SESSION, count };
        let why = |count| Failure::Lost { id: id(count) };
        assert_eq!(story.failed(), [(3, why(3)), (4, why(4))]);
        story.sent();
        story.broadcast(5);
        let sent = story.sent();
        assert!(sent[0].1 > SESSION && sent[0].2 == 1, "{sent:?}");
        assert_eq!(story.ignored(|i| (i.stray, i.wrong)), []);
    }
}

#[test]
fn e4_after_a_long_outage_a_loss_is_still_found_between_two_renewals() {
    let mut story = under_way();
    (0..100).for_each(|_| until_asked(&mut story));
    let back = story.now;
    while story.failed().is_empty() {
        (0..2).for_each(|server| story.say(server, last(0, 0)));
        let due = story.session.next_deadline().unwrap();
        story.wait(due.since(story.now));
        assert!(story.now.since(back) < crate::limits::RENEW_AFTER);
    }
}

#[test]
fn a_session_goes_on_while_no_f_plus_one_stay_behind_what_was_answered() {
    let mut story = under_way();
    for round in 0..10 {
        until_asked(&mut story);
        story.say(0, last(SESSION, 1));
        story.say(1, last(SESSION, 2));
        // This one lags, and gets on.
        story.say(2, last(SESSION - 10 + round, 1));
    }
    assert_eq!(story.failed(), []);
    assert_eq!(story.session.session(), SESSION);
}

#[test]
fn servers_that_never_replied_to_what_is_lost_count_if_they_get_no_further() {
    let mut story = under_way();
    for round in 0..8 {
        until_asked(&mut story);
        assert_eq!(story.failed(), [], "round {round}");
        (0..3).for_each(|server| story.say(server, last(SESSION, if server == 1 { 2 } else { 1 })));
    }
    let due = story.session.next_deadline().unwrap();
    story.wait(due.since(story.now));
    assert_eq!(story.failed().len(), 2);
}
