//! Long requests and replies (Z1 to Z3, Z5), and slow servers (Z8, Z9).

use super::*;
use crate::client_session::slow_link::LinkCanary::*;
use crate::client_session::slow_link::catches;
use crate::lanes::{Control, FIRST_LANE, Token};
use crate::limits::AVOID_FIRST;
use crate::routes::Routes;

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
        let (mut story, long) = (sending(&[]), vec![1; MB]);
        story.session.set_receiving([ServerId(1)]);
        for (count, bytes, ms) in [(1, &long[..], 20), (2, b"short", 2020), (3, b"short", 20)] {
            story.out.clear();
            story.send_bytes(0);
            story.agree_on(count, bytes);
            assert_eq!(story.ms_until(|story| !story.fetched().is_empty()), ms);
            story.wait(transfer_time(bytes.len()));
            story.reply(1, reply(count, count, bytes, here(bytes)));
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

#[test]
fn z3_a_quick_link_saves_up_no_credit_for_a_server_that_becomes_slow() {
    catches(&[Z3SavesUp], || {
        let mut story = sending(&[0, 0]);
        let long = vec![1; MB];
        story.wait(Micros::from_ms(5));
        story.agree_on(1, &long);
        story.reply(1, reply(1, 1, &long, here(&long)));
        story.session.set_receiving([ServerId(1)]);
        story.agree_on(2, &long);
        assert_eq!(story.ms_until(|story| !story.fetched().is_empty()), 20);
    });
}

#[test]
fn z3_on_a_slow_link_a_sender_has_until_the_resend_to_begin() {
    catches(&[Z3NeedsFirstBytes], || {
        let mut story = sending(&[0]);
        let long = vec![1; MB];
        story.wait(Micros::from_ms(250));
        story.agree_on(1, &long);
        story.reply(1, reply(1, 1, &long, here(&long)));
        story.send_bytes(0);
        story.agree_on(2, &long);
        assert_eq!(story.ms_until(|story| story.session.counters.fetches > 0), 300);
    });
}

#[test]
fn z8_a_sender_that_shares_a_slow_link_with_a_fetch_may_finish_second() {
    catches(&[Z8AnyLead], || {
        let mut story = sending(&[0]);
        let long = vec![1; MB];
        story.agree_on(1, &long);
        story.wait(FETCH);
        story.session.on_bytes(ServerId(1), MB as u64 / 2);
        story.reply(0, reply(1, 1, &long, here(&long)));
        assert_eq!(story.session.take_slow_server(), None);
    });
}

#[test]
fn z9_another_server_stands_in_for_one_that_a_fetch_has_overtaken_for_a_while() {
    catches(&[Z8Forgets, Z9WaitsForSlow, Z9SendsBodies], || {
        let mut story = sending(&[0, 0]);
        let long = vec![1; MB];
        let whole = |count| reply(count, count, &long, here(&long));
        let mut routes = Routes::new(true);
        routes.open(1, ClientId(7));
        let mut sends_bodies = |story: &mut Story| {
            for output in story.out.drain(..) {
                if let Output::Send(ServerId(1), message) = output {
                    routes.on_message(1, &message);
                }
            }
            routes.shortened(1, &ToClient::Reply(whole(1))).is_none()
        };
        story.agree_on(1, &long);
        story.wait(FETCH);
        story.reply(0, whole(1));
        assert!(!sends_bodies(&mut story));
        story.agree_on(2, &long);
        assert_eq!(story.fetched(), [2]);
        story.now = story.now.plus(AVOID_FIRST);
        story.reply(2, whole(2));
        assert!(sends_bodies(&mut story));
    });
}

#[test]
fn z9_a_slow_server_is_still_asked_for_bytes_that_the_others_withhold() {
    let mut story = sending(&[0]);
    story.session.avoid(story.now, ServerId(1), &mut story.out);
    for server in [1, 2] {
        story.reply(server, reply(1, 1, b"long", Body::Elsewhere));
    }
    assert_eq!(story.ms_until(|story| story.fetched().contains(&1)), 80);
}

#[test]
fn m2_a_lane_opens_although_slow_servers_answer_the_probe_far_apart() {
    catches(&[M2ForgetsOffers], || {
        let mut story = sending(&[]);
        story.session.lane = Some(Lane::new(3, Some(Token::default()), Fallback::Refuse));
        for server in [1, 2] {
            story.wait(Micros::from_ms(1_500));
            story.session.want_room(story.now, 1, &mut story.out).unwrap();
            story.say(server, ToClient::Stale { session: FIRST_LANE, count: 0 });
        }
        story.session.want_room(story.now, 1, &mut story.out).unwrap();
        assert_eq!(story.sent().len(), 1);
    });
}

impl Story {
    /// Answers all requests with their payloads. Returns the window that one of them asks for.
    fn grant_window(&mut self) -> Option<u32> {
        let sent = Vec::from_iter(self.session.entries.values().map(|it| it.message.clone()));
        for OrderMessage { id, payload, .. } in &sent {
            for server in [0, 1] {
                let echo = reply(id.count, id.count, payload, here(payload));
                self.reply(server, Reply { session: id.session, ..echo });
            }
        }
        sent.iter().find_map(|it| Some(Control::decode(&it.payload)?.window))
    }

    fn want_room(&mut self, waiting: usize) {
        self.session.want_room(self.now, waiting, &mut self.out).unwrap();
    }
}

/// A session that has `f + 1` offers of a lane.
fn about_to_open() -> Story {
    let mut story = sending(&[]);
    story.session.config.max_in_flight = 256;
    story.session.lane = Some(Lane::new(3, Some(Token::default()), Fallback::Refuse));
    story.want_room(1);
    for server in [1, 2] {
        story.say(server, ToClient::Stale { session: FIRST_LANE, count: 0 });
    }
    story
}

#[test]
fn m6_a_full_window_is_asked_for_at_once_and_after_a_pause_but_not_by_close() {
    let mut story = about_to_open();
    story.session.want_full_window();
    for _ in 0..2 {
        story.want_room(1);
        assert_eq!(story.grant_window(), Some(256));
        story.wait(crate::limits::LANE_DOUBTED);
    }
    story.session.close(story.now, &mut story.out);
    assert_eq!(story.grant_window(), Some(0));
}

#[test]
fn m6_a_window_grows_in_fewer_steps_if_answers_are_slow() {
    for (answer_ms, window) in [(10, 16), (1_000, 64)] {
        let mut story = about_to_open();
        story.want_room(4);
        story.grant_window();
        story.step(Input::Broadcast { ticket: Ticket(1), payload: Vec::new() });
        story.wait(Micros::from_ms(answer_ms));
        story.want_room(5);
        story.grant_window();
        story.want_room(5);
        assert_eq!(story.grant_window(), Some(window));
    }
}
