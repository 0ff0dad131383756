//! Listeners that begin with the oldest message, or want only one.

use super::*;
use crate::messages::Status;

/// A listener that looks for its start, and whom it asked where they are.
fn seeking(f: usize, start: Start) -> Story {
    let n = 2 * f + 1;
    let config = ListenerConfig { n, f, cluster: CLUSTER, from: OrderNumber(1), fetch: FETCH };
    let listener = Listener::starting(config, start);
    let mut story = Story { listener, n: n as u16, now: Micros(5), out: Vec::new() };
    story.room(u64::MAX, u64::MAX);
    for server in 0..n as u16 {
        story.step(Input::Connected(ServerId(server)));
    }
    assert_eq!(story.asked(), (0..n as u16).collect::<Vec<_>>());
    story
}

impl Story {
    /// Who was asked where it is.
    fn asked(&mut self) -> Vec<u16> {
        self.take(|output| match output {
            Output::Send(to, ToServer::Status) => Some(to.0),
            _ => None,
        })
    }

    fn is_at(&mut self, server: u16, delivered: u64) {
        let delivered = OrderNumber(delivered);
        let status = Status { id: ServerId(server), delivered, ..Status::default() };
        self.step(Input::FromServer(ServerId(server), ToClient::Status(Box::new(status))));
    }
}

#[test]
fn a_listener_for_one_message_gives_credit_for_no_more() {
    let config =
        ListenerConfig { n: 1, f: 0, cluster: CLUSTER, from: OrderNumber(1), fetch: FETCH };
    let listener = Listener::starting(config, Start::Only(OrderNumber(7)));
    let mut story = Story { listener, n: 1, now: Micros(5), out: Vec::new() };
    story.room(u64::MAX, u64::MAX);
    story.step(Input::Connected(ServerId(0)));
    let only = ToServer::Subscribe { from: OrderNumber(7), messages: 1, bytes: WINDOW_BYTES };
    assert_eq!(std::mem::take(&mut story.out), [Output::Send(ServerId(0), only)]);
    story.all_say(0..1, 7);
    assert_eq!((story.delivered(), &story.out[..]), (vec![7], &[][..]));
}

#[test]
fn in_a_quiet_cluster_the_oldest_message_is_the_first() {
    let mut story = seeking(1, Start::Oldest);
    assert_eq!(story.subscribed(), [(0, 1), (1, 1), (2, 1)]);
    for _ in 0..2 {
        (0..3).for_each(|server| story.is_at(server, 90));
        (0..3).for_each(|server| story.too_old(server, 1, 17));
        let due = story.listener.next_deadline();
        assert!(due.is_none_or(|due| due > story.now), "it spins");
        story.wait(FETCH);
    }
    let asked = story.subscribed();
    assert_eq!(asked[3..], [(0, 17), (1, 17), (2, 17)]);
    story.all_say(0..2, 17);
    assert_eq!(story.delivered(), [17]);
    // From now on a gap is an error.
    (0..3).for_each(|server| story.too_old(server, 18, 30));
    story.wait(FETCH);
    assert_eq!(story.take(|o| matches!(o, Output::TooOld { .. }).then_some(())).len(), 1);
}

#[test]
fn without_need_nothing_is_left_out() {
    let mut story = seeking(1, Start::Oldest);
    story.all_say(0..2, 1);
    assert_eq!((story.delivered(), story.listener.seeking.is_none()), (vec![1], true));
}

/// Servers that deliver this many messages a millisecond and keep the last 50,000; a question takes
/// two.
#[test]
fn the_oldest_message_is_found_while_it_moves() {
    for per_ms in [0, 1, 20, 300, 5_000, 10_000] {
        let mut story = seeking(1, Start::Oldest);
        let (kept, mut last, mut asked) = (50_000, 60_000, [Some(1); 3]);
        for _ in 0..1_000 {
            last += 2 * per_ms;
            let oldest = last - kept + 1;
            story.now = story.now.plus(Micros::from_ms(2));
            for (server, asked) in (0..).zip(&mut asked) {
                // What is not there yet is sent when it comes.
                match asked.take_if(|from| *from <= last) {
                    Some(from) if from < oldest => story.too_old(server, from, oldest),
                    Some(from) => story.say(server, truth(from, true)),
                    None => {}
                }
            }
            story.step(Input::Tick);
            story.asked().into_iter().for_each(|server| story.is_at(server, last));
            for (server, from) in story.subscribed() {
                asked[usize::from(server)] = Some(from);
            }
            if story.listener.seeking.is_none() {
                break;
            }
        }
        assert!(story.listener.seeking.is_none(), "{per_ms} a ms: it never starts");
        let first = story.delivered()[0];
        assert!(per_ms > 0 || first == last - kept + 1, "{first} is not the oldest");
        assert!(story.now < Micros::from_ms(500), "{per_ms} a ms: it takes {:?}", story.now);
    }
}
