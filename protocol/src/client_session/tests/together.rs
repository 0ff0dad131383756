//! Requests that are submitted together share a signature (section 7).

use super::*;
use crate::limits::SIGN_ALONE_FOR;
use crate::signing::Verifier;

fn signing_story() -> Story {
    let mut story = story(1);
    story.session.signing = Signing::new(true);
    story
}

/// Submits these tickets together, and returns how many the session took.
fn submit(story: &mut Story, tickets: std::ops::Range<u64>) -> usize {
    let requests = tickets.map(|ticket| (Ticket(ticket), vec![ticket as u8]));
    story.session.broadcast_together(story.now, requests, &mut story.out)
}

/// Verifies each request that was sent, and returns the length of its path.
fn paths(story: &mut Story) -> Vec<usize> {
    let sent = story.out.drain(..).map(|output| match output {
        Output::Send(_, ToServer::Order(order)) if order.is_signed() => {
            let length = order.path().len();
            assert!(Verifier::new(CLUSTER, vec![signing_key().public(); 8]).check(order).is_ok());
            length
        }
        other => panic!("{other:?}"),
    });
    sent.collect()
}

#[test]
fn one_signature_covers_what_the_session_has_room_for() {
    let mut story = signing_story();
    assert_eq!(submit(&mut story, 1..20), 8);
    assert_eq!(paths(&mut story), [3; 8]);
    assert_eq!(submit(&mut story, 9..20), 0);
}

#[test]
fn after_a_timeout_requests_are_signed_alone_for_a_while() {
    let mut story = signing_story();
    submit(&mut story, 1..3);
    assert_eq!(paths(&mut story), [1, 1]);
    story.wait(RESEND);
    assert_eq!(paths(&mut story), [0; 6]);
    submit(&mut story, 3..5);
    assert_eq!(paths(&mut story), [0, 0]);
    story.now = story.now.plus(SIGN_ALONE_FOR);
    submit(&mut story, 5..7);
    assert_eq!(paths(&mut story), [1, 1]);
}
