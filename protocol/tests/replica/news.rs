//! N1, N3, N4: when servers send news and answer polls, and what a private order refuses.

use protocol::application::MAX_PREVIEW_BYTES;
use protocol::guest::Event;
use protocol::limits::{ANSWERS_HELD, NEWS_PAUSE};
use protocol::messages::ToServer;
use protocol::news::News;
use protocol::polls::POLL;
use protocol::queries::QueryFrame;
use shared_registers::ids::{ClientId, OrderNumber};
use testing::guests::{Guests, config, roomy};
use testing::hosts::{Shape, id};
use testing::keys::order;
use testing::mailboxes::Mailboxes;
use testing::memory::FaultyWords;

use crate::lease_clock::tight;

const WATCHER: ClientId = ClientId(1);
const PAUSE_MS: u64 = NEWS_PAUSE.0 / 1000;

fn cluster(shape: Shape) -> Guests {
    let mut cluster = Guests::running(shape, config(&shape), || Box::new(Mailboxes::default()));
    for i in 0..3 {
        cluster.step(i, Event::Connected(WATCHER));
    }
    cluster
}

fn send(cluster: &mut Guests, client: u32, count: u64, payload: &[u8]) {
    cluster.send(0, order(3, client, 1, count, payload));
    cluster.settle();
}

/// The numbers that server `i` has sent to the watcher.
fn numbers(cluster: &Guests, i: usize) -> Vec<u64> {
    cluster.news.get(&(WATCHER, id(i))).into_iter().flatten().map(|news| news.upto.0).collect()
}

#[test]
fn n1_connected_clients_get_equal_frames_even_from_a_server_that_reads_late() {
    let mut cluster = cluster(roomy(1));
    for (count, payload) in [(1, [1, 2]), (2, [1, 3])] {
        cluster.send(0, order(3, 0, 1, count, &payload));
        for i in [0, 1, 0] {
            cluster.turn(i);
            cluster.hosts.admit(i);
            cluster.hosts.settle();
        }
    }
    assert_eq!([1, 2].map(|i| cluster.status(i).1.0), [2, 0]);
    cluster.settle();
    let news = vec![News { upto: OrderNumber(1), preview: vec![1, 2].into() }];
    assert_eq!(cluster.news, (0..3).map(|i| ((WATCHER, id(i)), news.clone())).collect());
}

#[test]
fn n1_the_newest_number_follows_after_the_pause_or_a_request() {
    let mut cluster = cluster(roomy(1));
    (1..=3).for_each(|count| send(&mut cluster, 0, count, &[1]));
    assert_eq!(cluster.guest(1).next_deadline(), Some(cluster.now().plus(NEWS_PAUSE)));
    cluster.pass(PAUSE_MS - 1);
    assert_eq!(numbers(&cluster, 1), [1]);
    cluster.pass(1);
    send(&mut cluster, 0, 4, &[1]);
    assert_eq!(numbers(&cluster, 1), [1, 3]);
    send(&mut cluster, 1, 1, &[]);
    assert_eq!(numbers(&cluster, 1), [1, 3, 4]);
    send(&mut cluster, 1, 2, &[]);
    send(&mut cluster, 0, 5, &[1]);
    assert_eq!(numbers(&cluster, 1), [1, 3, 4, 7]);
    cluster.pass(3 * PAUSE_MS);
    assert_eq!(numbers(&cluster, 1), [1, 3, 4, 7], "nothing has changed");
}

#[test]
fn n1_the_number_is_repeated_for_a_new_or_a_full_connection() {
    let mut cluster = cluster(roomy(1));
    send(&mut cluster, 0, 1, &[1]);
    cluster.step(0, Event::Connected(WATCHER));
    cluster.step(1, Event::NewsDropped(WATCHER));
    cluster.step(2, Event::NewsDropped(WATCHER));
    cluster.step(2, Event::Disconnected(WATCHER));
    cluster.settle();
    assert_eq!([0, 1, 2].map(|i| numbers(&cluster, i).len()), [2, 1, 1]);
    cluster.pass(PAUSE_MS);
    assert_eq!([0, 1, 2].map(|i| numbers(&cluster, i).len()), [2, 2, 1]);
}

#[test]
fn n1_a_server_that_has_restored_a_snapshot_sends_the_number() {
    let mut cluster = tight();
    cluster.step(2, Event::Connected(WATCHER));
    // Guest 2 gets no turn until its records are reclaimed.
    for count in 1..=100 {
        cluster.send(0, order(3, 0, 1, count, &[u8::from(count <= 5); 512]));
        for i in [0, 1, 0, 1] {
            cluster.turn(i);
            cluster.hosts.admit(i);
            cluster.hosts.settle();
        }
    }
    cluster.pass_until(1000, |cluster| cluster.delivered(100));
    assert_eq!(cluster.counter(2, "snapshots_restored"), 1);
    assert_eq!(numbers(&cluster, 2), [5]);
}

/// A cluster with news for the watcher that the disk of server 2 lacks.
fn with_stuck_disk() -> Guests {
    let mut cluster = cluster(Shape { durable: true, words: FaultyWords::on_disk, ..roomy(1) });
    cluster.pass(20);
    cluster.hosts.files(2).0.break_disk(true);
    cluster.send(0, order(3, 0, 1, 1, &[1]));
    for _ in 0..10 {
        cluster.round();
    }
    assert_eq!(cluster.replica(2).last_delivered(), OrderNumber(1));
    cluster
}

fn repair_disk(cluster: &mut Guests) {
    cluster.hosts.files(2).0.break_disk(false);
    cluster.hosts.sync_now(2);
    cluster.read(2);
}

#[test]
fn n1_news_waits_for_the_disk_and_leaves_with_the_reply() {
    let mut cluster = with_stuck_disk();
    let replied = |cluster: &Guests| cluster.replies(0, 1).iter().any(|reply| reply.0 == 2);
    cluster.step(2, Event::Connected(WATCHER));
    cluster.turn(2);
    assert_eq!((numbers(&cluster, 2), replied(&cluster)), (vec![], false));
    repair_disk(&mut cluster);
    assert_eq!((numbers(&cluster, 2), replied(&cluster)), (vec![1, 1], true));
}

#[test]
fn n1_news_that_was_given_up_behind_a_stuck_disk_is_repeated() {
    let mut cluster = with_stuck_disk();
    let request = order(3, 0, 1, 1, &[1]).id;
    (0..ANSWERS_HELD).for_each(|_| cluster.fetch_reply(2, request));
    repair_disk(&mut cluster);
    assert!(numbers(&cluster, 2).is_empty());
    cluster.pass(PAUSE_MS);
    assert_eq!(numbers(&cluster, 2), [1]);
}

#[test]
fn n1_a_preview_that_is_too_large_is_left_out() {
    let mut shape = roomy(1);
    shape.limits.max_payload_bytes = 2 * MAX_PREVIEW_BYTES;
    let mut cluster = cluster(shape);
    send(&mut cluster, 1, 1, &[1; MAX_PREVIEW_BYTES]);
    send(&mut cluster, 1, 2, &[1; MAX_PREVIEW_BYTES + 1]);
    let sizes = cluster.news[&(WATCHER, id(0))].iter().map(|news| news.preview.len());
    assert_eq!(Vec::from_iter(sizes), [MAX_PREVIEW_BYTES, 0]);
    assert_eq!(cluster.counter(0, "previews_too_large"), 1);
}

#[test]
fn n3_only_a_private_order_refuses_listeners() {
    for (mut cluster, private) in [(cluster(roomy(1)), true), (Guests::new(1), false)] {
        cluster.step(0, Event::Connected(WATCHER));
        send(&mut cluster, 0, 1, &[1]);
        let subscribe = ToServer::Subscribe { from: OrderNumber(1), messages: 1, bytes: 0 };
        let fetch = ToServer::FetchDelivery { order: OrderNumber(1) };
        for message in [ToServer::UNSUBSCRIBE, subscribe, fetch] {
            cluster.send_from_client(0, WATCHER, message);
        }
        let refused = if private { 2 } else { 0 };
        assert_eq!(cluster.refused.len() as u64, refused);
        assert_eq!(cluster.counter(0, "subscriptions_refused"), refused);
        assert_eq!(cluster.guest(0).credits().count(), usize::from(!private));
        assert_eq!(cluster.received.contains_key(&(WATCHER, id(0))), !private);
        assert_eq!(cluster.news.is_empty(), !private, "the application `log` has no news");
    }
}

fn poll(cluster: &mut Guests, from: (u64, ClientId), number: u64) {
    let frame = QueryFrame { number: POLL + number, wants_bytes: false, payload: "".into() };
    cluster.query(2, from, &frame);
}

/// The numbers of the answered polls, each with whether it has a result.
fn polled(cluster: &mut Guests) -> Vec<(u64, bool)> {
    cluster.retry_polls(2);
    cluster.answers.drain(..).map(|(_, _, it)| (it.number - POLL, it.result.is_some())).collect()
}

#[test]
fn n4_the_last_poll_of_a_connection_is_answered_once_it_has_a_result() {
    let mut cluster = cluster(roomy(1));
    cluster.settle();
    (1..=2).for_each(|number| poll(&mut cluster, (1, WATCHER), number));
    send(&mut cluster, 0, 1, &[0]);
    assert_eq!(polled(&mut cluster), []);
    send(&mut cluster, 0, 2, &[1]);
    assert_eq!(polled(&mut cluster), [(2, true)]);
    send(&mut cluster, 0, 3, &[1]);
    assert_eq!(polled(&mut cluster), []);
}

#[test]
fn n4_a_result_waits_for_the_disk() {
    let mut cluster = with_stuck_disk();
    poll(&mut cluster, (1, WATCHER), 1);
    cluster.pass(4500);
    assert_eq!(polled(&mut cluster), []);
    repair_disk(&mut cluster);
    assert_eq!(polled(&mut cluster), [(1, true)]);
}

#[test]
fn n4_a_client_has_a_share_of_the_polls_which_time_frees() {
    let mut cluster = cluster(roomy(1));
    cluster.settle();
    (1..=65).for_each(|number| poll(&mut cluster, (number, WATCHER), number));
    poll(&mut cluster, (66, ClientId(0)), 66);
    cluster.pass(3000);
    poll(&mut cluster, (67, WATCHER), 67);
    assert_eq!(polled(&mut cluster), [(65, false)]);
}
