//! What the search abstracts from: exact times, limits, and the text of lines.

use std::time::Duration;

use super::node::{Node, TTL};
use super::service::execute;
use crate::limits::{MAX_LINE_BYTES, MAX_REPLICAS};
use crate::{BadLine, Change, FromReplica, Input, Options, Output, Reason, View};

const OPTIONS: Options = Options { lease: 1, ttl: TTL, fence: false, shared_storage: false };

fn line(text: &str) -> Input {
    Input::Message(FromReplica::parse(text.as_bytes()).unwrap().unwrap())
}

fn settle(node: &mut Node, view: &mut View) {
    while let Some(change) = node.request.take() {
        *view = execute(view, &change).unwrap();
        node.step(Input::Answer(view.clone()));
    }
}

fn stopped_replicas(count: usize) -> View {
    let join = |i| Change::Join(format!("r{i}").parse().unwrap(), 2 + i as i64);
    (0..count).fold(View::default(), |view, i| execute(&view, &join(i)).unwrap())
}

/// The writer `a`, which has been told of `r0` and `r1`.
fn writer() -> (Node, View) {
    let (mut node, mut view) = (Node::boot(1, OPTIONS), stopped_replicas(2));
    settle(&mut node, &mut view);
    let lines = Vec::from_iter(node.unread.iter().map(ToString::to_string));
    assert_eq!(lines, ["MAKECOPIER", "MAKEWRITER", "BOOTED r0", "BOOTED r1"]);
    (node, view)
}

#[test]
fn deadlines_count_from_the_sending_of_a_renewal_also_while_an_ack_is_due() {
    let (mut coordinator, ms) = (writer().0.coordinator, Duration::from_millis);
    assert_eq!(coordinator.step(ms(5000), Input::Renewed(ms(3000))), [Output::KillAt(ms(12_000))]);
    assert_eq!(coordinator.step(ms(8999), Input::Timer), []);
    assert_eq!(coordinator.step(ms(9000), Input::Timer), [Output::Close(Reason::NotRenewed)]);
    assert_eq!(coordinator.step(ms(9001), Input::Renewed(ms(8000))), []);
}

#[test]
fn an_ack_admits_the_oldest_replica_or_the_one_that_it_names() {
    for (ack, current) in [("ACK", "a r0"), ("\u{feff} ack\tr1\r\n", "a r1")] {
        let (mut node, mut view) = writer();
        node.step(line(ack));
        settle(&mut node, &mut view);
        assert_eq!(view.current.unwrap(), current);
    }
}

#[test]
fn n7_only_a_request_that_follows_the_fence_makes_a_writer() {
    for is_removed in [false, true] {
        let last_writer = Some("b".parse().unwrap());
        let mut view = View { last_writer, current: Some("a b".into()), ..View::default() };
        let mut node = Node::boot(1, Options { fence: true, ..OPTIONS });
        settle(&mut node, &mut view);
        assert!(node.fencing.is_some());
        node.step(Input::Changed);
        node.request = None;
        node.step(Input::Fenced);
        node.step(Input::Answer(view.clone()));
        if is_removed {
            view.members.clear();
        }
        settle(&mut node, &mut view);
        let is_writer = node.unread.iter().any(|line| line.to_string() == "MAKEWRITER");
        assert_eq!((is_writer, node.closed), (!is_removed, is_removed));
    }
}

#[test]
fn a_message_out_of_turn_stops_the_replica() {
    for (text, why) in [("ACK r2", Reason::StrayAck), ("BOOTED a", Reason::SecondBooted)] {
        assert_eq!(writer().0.coordinator.step(Duration::ZERO, line(text)), [Output::Close(why)]);
    }
}

#[test]
fn one_replica_too_many_is_refused() {
    let (mut node, mut view) = (Node::boot(1, OPTIONS), stopped_replicas(MAX_REPLICAS));
    settle(&mut node, &mut view);
    assert!(node.closed && view.members.len() == MAX_REPLICAS);
}

#[test]
fn a_bad_line_names_its_cause() {
    assert_eq!(FromReplica::parse(b" \r\n"), Ok(None));
    assert_eq!(FromReplica::parse(b"\xff\xfeA\0"), Err(BadLine::Encoding));
    assert_eq!(FromReplica::parse(&[b' '; MAX_LINE_BYTES + 1]), Err(BadLine::TooLong));
    for text in ["BOOTED", "BOOTED a b", "MAKEWRITER"] {
        assert_eq!(FromReplica::parse(text.as_bytes()), Err(BadLine::Unknown(text.into())));
    }
    for id in ["-rf", "a\x1b[0m", &"x".repeat(256)] {
        let parsed = FromReplica::parse(format!("BOOTED {id}").as_bytes());
        assert!(matches!(parsed, Err(BadLine::Id(_))), "{parsed:?}");
    }
}
