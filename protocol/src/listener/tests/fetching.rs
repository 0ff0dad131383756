//! A sender of payloads that is slow (Z9).

use super::*;
use crate::client_session::slow_link::{LinkCanary, catches};

/// Servers 1 and 2 have named the messages up to `last`. Server 1 has sent the first payload.
fn with_a_stand_in(last: u64) -> Story {
    let mut story = story(1);
    story.all_say(1..3, 1);
    story.wait(FETCH);
    assert_eq!(story.fetched(), [(1, 1)]);
    story.say(1, truth(1, true));
    (2..=last).for_each(|order| story.all_say(1..3, order));
    story
}

#[test]
fn z9_only_the_first_payload_waits_for_a_slow_sender() {
    catches(&[LinkCanary::Z9WaitsForSlow], || {
        let mut story = with_a_stand_in(1000);
        let mut asked = VecDeque::from(story.fetched());
        while let Some((server, order)) = asked.pop_front() {
            story.say(server, truth(order, true));
            asked.extend(story.fetched());
        }
        assert_eq!(story.delivered().len(), 1000);
        assert_eq!(story.listener.counters().fetches, 1000);
    });
}

#[test]
fn z9_a_sender_that_has_caught_up_gets_its_job_back() {
    let mut story = with_a_stand_in(2);
    (1..=2).for_each(|order| story.all_say(0..1, order));
    story.all_say(1..3, 3);
    assert_eq!(story.fetched(), [(1, 2)]);
}

#[test]
fn z9_a_stand_in_that_withholds_a_payload_gains_no_time_and_loses_its_job() {
    let mut story = with_a_stand_in(2);
    story.wait(FETCH);
    story.say(2, truth(2, true));
    story.all_say(1..3, 3);
    assert_eq!(story.fetched(), [(1, 2), (2, 2), (2, 3)]);
}
