//! Tests of the trace points that a guest records for the operator.

use std::time::{Duration, Instant};

use protocol::limits::TRACE_PAGE_POINTS;
use protocol::messages::{ToClient, ToServer};
use protocol::trace::{Moment, Points};
use shared_registers::ids::{ClientId, OrderId, ServerId};
use testing::processes::background::Background;
use testing::processes::peer::Peer;

use crate::{broadcast, start};

/// Much longer than a request needs to be delivered everywhere.
const PATIENCE: Duration = Duration::from_secs(60);

fn ask(operator: &mut Peer, from: u64) -> Points {
    operator.send(&ToServer::Trace { from });
    match operator.receive() {
        Some(ToClient::Trace(points)) => points,
        other => panic!("no points but {other:?}"),
    }
}

/// Everything from `from` on.
fn all(operator: &mut Peer, mut from: u64) -> Vec<Moment> {
    let mut moments = Vec::new();
    loop {
        let Points { first, end, points } = ask(operator, from);
        assert!(points.len() <= TRACE_PAGE_POINTS);
        let rising = points.windows(2).all(|two| two[0].at_ns <= two[1].at_ns);
        assert!(rising && points.iter().all(|p| p.woke_ns <= p.at_ns), "{points:?}");
        from = first + points.len() as u64;
        moments.extend(points.iter().map(|point| point.moment));
        if from == end {
            return moments;
        }
    }
}

#[test]
fn a_guest_notes_what_it_does_with_an_order_from_when_it_is_asked_on() {
    let cluster = start();
    broadcast(&cluster, 0, 1..=1, b"before");
    let mut operators: Vec<_> = (0..3).map(|server| cluster.operator(server)).collect();
    let begin: Vec<u64> =
        operators.iter_mut().map(|operator| ask(operator, u64::MAX).end).collect();
    assert_eq!(begin, [0, 0, 0], "points were noted before anybody asked");
    for count in 2..=4 {
        broadcast(&cluster, 0, count..=count, b"each in a batch of its own");
    }

    let id = |count| OrderId { client: ClientId(0), session: 1, count };
    for (server, operator) in operators.iter_mut().enumerate() {
        let (mut moments, until) = (Vec::new(), Instant::now() + PATIENCE);
        while !moments.contains(&Moment::Delivered(id(4))) {
            assert!(Instant::now() < until, "not delivered at {server}: {moments:?}");
            moments = all(operator, 0);
        }
        let at = |moment: Moment| {
            let found = moments.iter().position(|other| *other == moment);
            found.unwrap_or_else(|| panic!("no {moment:?} at {server}: {moments:?}"))
        };
        for count in 2..=4 {
            let propose = moments.iter().position(|moment| {
                matches!(moment, Moment::Read { order: Some(order), .. } if *order == id(count))
            });
            let (propose, delivered) = (propose.unwrap(), at(Moment::Delivered(id(count))));
            let Moment::Read { writer, seq, .. } = moments[propose] else { unreachable!() };
            assert!(writer == ServerId(0) && propose < delivered, "{moments:?}");
            // What was read last is what committed it, or the own vote that was written (P8).
            let commits = |m: &Moment| matches!(m, Moment::Read { .. } | Moment::Written(_));
            let last = moments[..delivered].iter().rposition(commits);
            assert!(last.unwrap() > propose, "{moments:?}");
            if server == 0 {
                let (received, written) =
                    (at(Moment::Received(id(count))), at(Moment::Written(seq)));
                let replied = at(Moment::Replied(id(count)));
                assert!(received < written && written < propose && delivered < replied);
            }
        }
        // The others' votes.
        let votes = moments.iter().any(|moment| match moment {
            Moment::Written(_) => server != 0,
            Moment::Read { order, .. } => server == 0 && order.is_none(),
            _ => false,
        });
        assert!(votes, "{moments:?}");
    }
}

#[test]
fn only_the_operator_may_have_points_noted() {
    let cluster = start();
    let mut client = cluster.client(1, 0);
    client.send(&ToServer::Trace { from: 0 });
    client.await_closed();
    assert_eq!((cluster.counter(0, "bad_frames"), cluster.counter(0, "traces_sent")), (1, 0));
    broadcast(&cluster, 0, 1..=3, b"x");
    // Nothing was noted.
    assert_eq!(ask(&mut cluster.operator(0), 0), Points::default());
}

#[test]
fn who_asks_all_the_time_stops_nobody() {
    let cluster = start();
    let askers = [cluster.operator(0), cluster.operator(0)].map(|mut operator| {
        Background::start(move |stop| {
            while !stop.is_requested() {
                // From the oldest on: every answer could be a full page.
                operator.send(&ToServer::Trace { from: 0 });
            }
        })
    });
    cluster.await_counter(0, "traces_sent", 100);
    broadcast(&cluster, 0, 1..=200, b"meanwhile");
    askers.iter().for_each(Background::request_stop);
    askers.into_iter().for_each(Background::finish);
    let mut operator = cluster.operator(0);
    assert!(ask(&mut operator, 0).end > 100, "what happened was noted");
}
