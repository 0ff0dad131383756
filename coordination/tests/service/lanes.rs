//! Processes that share a key: their news, their limits, and their part of a snapshot.

use protocol::application::{Delivered, Micros, OrderId, OrderNumber};
use protocol::lanes::{FIRST_LANE, recipient};

use crate::support::*;

fn lane(number: u64) -> ClientId {
    recipient(ClientId(1), FIRST_LANE + number)
}

fn ask(s: &mut Server, number: u64, request: impl IntoRequest) -> Reply {
    s.order += 1;
    let id = OrderId { client: ClientId(1), session: FIRST_LANE + number, count: 2 };
    let payload = &request.into_request().encode();
    let message = Delivered { order: OrderNumber(s.order), id, time: Micros(0), payload };
    Reply::decode(&s.service.execute_in_lane(lane(number), &message)).unwrap()
}

fn watch_in(run: u64, number: u64, name: &str) -> SpaceRequest {
    let (ticket, range) = (Ticket { run, number }, key![name].into());
    SpaceRequest::Watch { ticket, lease: LONG, range, after: None, old: false }
}

#[test]
fn news_go_to_the_lane_of_their_run_also_after_a_restart() {
    let mut s = Server::new();
    ask(&mut s, 1, watch_in(1, 1, "a")).answer.unwrap();
    ask(&mut s, 2, watch_in(2, 1, "b")).answer.unwrap();
    assert!(s.service.snapshot()[0].starts_with(b"difato coordination 3\n"));
    s.restart();
    s.ok(2, put("b", "1"));
    assert_eq!(s.service.take_clients_with_news(), [lane(2)]);
    assert_eq!([lane(1), lane(2), ClientId(1)].map(|it| s.service.news(it).0), [0, s.order, 0]);
    let previews = [lane(1), lane(2), ClientId(1)].map(|it| s.service.news_preview(it).is_empty());
    assert_eq!(previews, [true, false, true]);

    s.service.on_lane_closed(lane(2));
    assert_eq!(ask(&mut s, 3, Request::Tick).news, s.order, "a new lane is told to collect");
    assert_eq!(ask(&mut s, 3, watch_in(2, 2, "c")).news, s.order);
    let collect = Request::Collect { run: 2, after: 0 };
    assert_eq!(ask(&mut s, 4, collect).news, s.order, "it may not have got all with one collect");
    [1, 4].into_iter().for_each(|number| s.service.on_lane_closed(lane(number)));
    assert!(s.service.snapshot()[0].starts_with(b"difato coordination 1\n"));
}

#[test]
fn each_process_has_its_own_limit_within_that_of_the_key() {
    let mut s = Server::new();
    let wait = |run, number| {
        let (ticket, tests) = (Ticket { run, number }, vec![Test::exists(key!["never"])]);
        SpaceRequest::Wait { ticket, lease: LONG, tests, then: Vec::new() }
    };
    for run in 1..=(WAITS_PER_KEY / WAITS_PER_CLIENT) as u64 {
        (0..WAITS_PER_CLIENT as u64)
            .for_each(|i| drop(ask(&mut s, run, wait(run, i)).answer.unwrap()));
        assert_eq!(
            ask(&mut s, run, wait(run, 99)).answer,
            Err(full(Capacity::Waits, WAITS_PER_CLIENT))
        );
    }
    assert_eq!(ask(&mut s, 50, wait(50, 1)).answer, Err(full(Capacity::Waits, WAITS_PER_KEY)));
    s.ok(1, wait(RUN, 1));
}
