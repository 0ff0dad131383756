//! Long requests and replies (Z1 to Z3, Z5).

use super::*;
use crate::client_session::slow_link::LinkCanary::*;
use crate::client_session::slow_link::catches;

const MB: usize = 1_000_000;

/// A session that has sent requests of these sizes to the sequencer.
fn sending(sizes: &[usize]) -> Story {
    let mut story = telling(1, 8, Micros::from_ms(50));
    story.session.config.max_payload_bytes = 4 * MB;
    story.session.replies.typical = 0;
    ServerId::all(3).for_each(|server| story.step(Input::Connected(server)));
    sizes.iter().for_each(|bytes| story.send_bytes(*bytes));
    story
}

impl Story {
    fn send_bytes(&mut self, bytes: usize) {
        let ticket = Ticket(self.session.last_count + 1);
        self.step(Input::Broadcast { ticket, payload: vec![0; bytes] });
        assert_eq!(self.sent(), [(0, SESSION, ticket.0)]);
    }

    /// Servers 0 and 2 reply without the bytes.
    fn agree_on(&mut self, count: u64, bytes: &[u8]) {
        for server in [0, 2] {
            self.reply(server, reply(count, count, bytes, Body::Elsewhere));
        }
    }

    fn ms_until(&mut self, has_happened: impl Fn(&mut Story) -> bool) -> u64 {
        let step = |_: &u64| {
            self.wait(Micros::from_ms(10));
            has_happened(self)
        };
        10 * (1..2000).find(step).unwrap()
    }

    fn ms_until_resend_of(&mut self, count: u64) -> u64 {
        self.ms_until(|story| story.sent().iter().any(|sent| sent.2 == count))
    }
}

#[test]
fn z1_a_resend_waits_for_the_queued_bytes_up_to_a_cap() {
    catches(&[Z1OwnBytes, Z1NoCap], || {
        assert_eq!(sending(&[100, MB]).ms_until_resend_of(1), 300);
        assert_eq!(sending(&[MB]).ms_until_resend_of(1), 1300);
        assert_eq!(sending(&[MB, MB, 0]).ms_until_resend_of(3), 2300);
        assert_eq!(sending(&[4 * MB, 4 * MB, 0]).ms_until_resend_of(3), 5300);
    });
}

#[test]
fn z1_an_answer_can_hasten_a_resend_and_never_delays_one() {
    catches(&[Z1ByProgress], || {
        for (answered_ms, then_ms) in [(10, 300), (1290, 10)] {
            let mut story = sending(&[MB, 0]);
            story.wait(Micros::from_ms(answered_ms));
            story.agree_on(1, b"");
            assert_eq!(story.ms_until_resend_of(2), then_ms);
        }
    });
}

#[test]
fn z2_a_large_request_waits_for_the_copies_of_another() {
    catches(&[Z2IgnoresCopies], || {
        assert_eq!(sending(&[MB, MB]).ms_until_resend_of(2), 1300 + 3000);
        assert_eq!(sending(&[MB, MB, MB]).ms_until_resend_of(3), 5300);
    });
}

#[test]
fn z3_one_server_delays_fetches_only_by_what_long_replies_have_earned() {
    catches(&[Z3NoCredit, Z3TrustsOne], || {
        let (mut story, long) = (sending(&[0, 0, 0]), vec![1; MB]);
        story.session.set_receiving([ServerId(1)]);
        for (count, bytes, ms) in [(1, &long[..], 20), (2, b"short", 2020), (3, b"short", 20)] {
            story.agree_on(count, bytes);
            assert_eq!(story.ms_until(|story| !story.fetched().is_empty()), ms);
            story.reply(0, reply(count, count, bytes, here(bytes)));
        }
    });
}

#[test]
fn z3_a_reply_that_two_servers_are_sending_is_not_asked_for_until_the_cap() {
    catches(&[Z3AsksBusy], || {
        let mut story = sending(&[0]);
        story.agree_on(1, b"long");
        story.session.set_receiving([ServerId(1)]);
        (0..5).for_each(|_| story.wait(FETCH));
        assert_eq!(story.fetched(), [0]);
        story.session.set_receiving(ServerId::all(2));
        let asks = |it: &Output| {
            matches!(
                it,
                Output::Send(
                    _,
                    ToServer::Order(_) | ToServer::FetchReply { session: SESSION, count: 1 }
                )
            )
        };
        assert_eq!(story.ms_until(|story| story.out.iter().any(asks)), 5300 - 100);
    });
}

#[test]
fn z3_long_frames_delay_no_resend_of_a_request_without_any_reply() {
    let mut story = sending(&[0]);
    story.session.set_receiving(ServerId::all(3));
    story.wait(RESEND);
    assert_eq!(story.sent().len(), 3);
}

#[test]
fn z5_a_slow_link_is_not_reported_but_a_slow_sequencer_is() {
    catches(&[Z5Reports], || {
        let reports = |story: &mut Story, bytes, ms| {
            story.out.clear();
            for _ in 0..12 {
                story.send_bytes(bytes);
                story.wait(Micros::from_ms(ms));
                story.agree_on(story.session.last_count, b"");
            }
            story.out.iter().any(|it| matches!(it, Output::Send(_, ToServer::Sent { .. })))
        };
        let mut story = sending(&[]);
        assert!(!reports(&mut story, MB, 1250), "the link may be that slow");
        assert!(reports(&mut story, 100, 250));
        reports(&mut story, MB, 50);
        assert!(reports(&mut story, MB, 1250), "the link has been faster");
    });
}
