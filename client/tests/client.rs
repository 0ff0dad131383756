//! Tests of the client library against a fake cluster on loopback.

use std::time::{Duration, Instant};

use client::admin::{Ignored, StatusError, query_status};
use client::{Client, ClientConfig, ClientError, Outcome, ServerAccount};
use protocol::listener;
use shared_registers::ids::{ClientId, OrderId, OrderNumber, Term};
use testing::processes::clients::runtime;
use testing::processes::fake::{BOUND, Behaviour, Behaviour::*, Fake, Lie, echo};
use testing::processes::folder::{Folder, write_keys};
use tokio::time::timeout;

/// Runs a test on one thread, as the client runs in production, with a time limit.
fn run<F: Future<Output = ()>>(test: F) {
    runtime().block_on(async { timeout(3 * BOUND, test).await.expect("it takes too long") });
}

async fn start(behaviours: &[Behaviour]) -> (Fake, Client) {
    start_with(behaviours, |_| {}).await
}

/// Like [`start`]. `change` adjusts the client's configuration.
async fn start_with(servers: &[Behaviour], change: impl Fn(&mut ClientConfig)) -> (Fake, Client) {
    let fake = Fake::start(servers).await;
    let mut config = fake.config();
    change(&mut config);
    (fake, Client::connect(config))
}

/// Runs `story` with each behaviour at each of three servers, and the others honest. The runs are
/// concurrent, because they mostly wait for the client's timers.
fn with_each<F>(faults: &[Behaviour], story: impl Fn(Client) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    run(async {
        let mut stories = tokio::task::JoinSet::new();
        for (fault, place) in faults.iter().flat_map(|fault| [0, 1, 2].map(|at| (*fault, at))) {
            let mut behaviours = [Honest; 3];
            behaviours[place] = fault;
            stories.spawn(story(start(&behaviours).await.1));
        }
        stories.join_all().await;
    });
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn an_invocation_is_answered_by_the_application() {
    run(async {
        let (fake, client) = start(&[Honest; 3]).await;
        for round in 1..=3u8 {
            let payload = vec![round, 0, 1];
            let reply = client.invoke(payload.clone()).await.unwrap();
            assert_eq!((reply.order.0, reply.bytes), (u64::from(round), echo(&payload)));
            assert_eq!((reply.id.client, reply.id.count), (ClientId(0), u64::from(round)));
        }
        let delivered = client.broadcast(Vec::new()).await.unwrap();
        assert_eq!((delivered.order, fake.delivered().len()), (OrderNumber(4), 4));
        client.close().await;
    });
}

#[test]
fn replies_from_before_a_connection_need_no_resend() {
    run(async {
        let (_fake, client) = start_with(&[Honest, Late, Late], |c| c.resend = 10 * BOUND).await;
        assert_eq!(client.invoke(vec![1, 2]).await.unwrap().bytes, [2, 1]);
    });
}

/// The client reads from that server only in short bursts. The rest queues at the server.
#[test]
fn a_server_that_floods_keeps_no_other_unheard_and_is_left_alone() {
    run(async {
        for lie in [Lie::Stale, Lie::Digest, Lie::Delivery, Lie::Garbage] {
            let (fake, client) = start(&[Flooding(lie), Honest, Honest]).await;
            let begun = Instant::now();
            let mut rounds = 0;
            while client.ignored().await.unwrap()[0].floods < 2 {
                rounds += 1;
                assert_eq!(client.invoke(vec![7]).await.unwrap().order.0, rounds);
                assert!(begun.elapsed() < BOUND, "{lie:?} is not left alone");
            }
            let ignored = client.ignored().await.unwrap();
            assert!(ignored[1..].iter().all(|of| !of.is_suspicious()), "{ignored:?}");
            // Twice the limit for one second, plus the socket buffers.
            assert!(fake.flooded() < 64 << 20, "{lie:?}: {} bytes came", fake.flooded());
            client.close().await;
        }
    });
}

/// A correct server sends them if it does not know which process with the key has that session.
#[test]
fn a_flood_of_replies_for_another_session_is_left_alone_and_accuses_nobody() {
    // Each costs over 512 bytes of the 16 MiB that a client reads before it pauses for a second.
    const BEFORE_A_PAUSE: u64 = 1 << 15;
    run(async {
        let (_fake, client) = start(&[Flooding(Lie::Others), Honest, Honest]).await;
        let begun = Instant::now();
        while client.ignored().await.unwrap()[0].stray <= 3 * BEFORE_A_PAUSE {
            client.invoke(vec![7]).await.unwrap();
        }
        assert!(begun.elapsed() >= ms(2000), "it has not paused");
        assert_eq!(client::admin::name_liars(&client.ignored().await.unwrap()), None);
    });
}

#[test]
fn whatever_a_server_says_alone_is_ignored_and_counted() {
    type Counted = fn(&Ignored) -> bool;
    let lies: [(Lie, Counted); 11] = [
        (Lie::Order, |of| of.wrong > 0),
        (Lie::Digest, |of| of.wrong > 0),
        (Lie::Bytes, |of| of.wrong + of.stray > 0),
        // Another process with the same key may have that session.
        (Lie::Others, |of| of.stray > 0),
        (Lie::NeverSent, |of| of.unknown > 0),
        (Lie::Stale, |of| of.unconfirmed > 0),
        (Lie::Refused, |of| of.unknown > 0),
        (Lie::Term, |of| of.term == Some(Term((1 << 40) + 1))),
        (Lie::Delivery, |of| of.stray > 0),
        (Lie::Garbage, |of| of.garbage > 0),
        (Lie::Mac, |of| of.bad_macs > 0),
    ];
    run(async {
        for (lie, counted) in lies {
            for place in 0..3 {
                let mut behaviours = [Honest; 3];
                behaviours[place] = Telling(lie);
                let (_fake, client) = start(&behaviours).await;
                let mut round = 0;
                let ignored = loop {
                    round += 1;
                    let reply = client.invoke(vec![round, 7]).await.unwrap();
                    assert_eq!((reply.order.0, &reply.bytes[..]), (round.into(), &[7, round][..]));
                    let ignored = client.ignored().await.unwrap();
                    if round >= 4 && counted(&ignored[place]) {
                        break ignored;
                    }
                    assert!(round < 100, "{lie:?} of {place} is not counted: {ignored:?}");
                };
                for (server, of) in ignored.iter().enumerate().filter(|(id, _)| *id != place) {
                    assert!(
                        !of.is_suspicious(),
                        "{server} is honest, {place} says {lie:?}: {of:?}"
                    );
                }
                client.close().await;
            }
        }
    });
}

#[test]
fn f_servers_may_lie_be_silent_be_down_or_hold_other_keys() {
    with_each(&[Lying, Silent, Down, WrongKey, Refusing, Flaky], |client| async move {
        for round in 1..=4u8 {
            let reply = client.invoke(vec![round, 7]).await.unwrap();
            assert_eq!((reply.order.0, &reply.bytes[..]), (round.into(), &[7, round][..]));
        }
        client.close().await;
    });
}

#[test]
fn many_in_flight_are_ordered_as_they_were_submitted() {
    run(async {
        let (_fake, client) = start_with(&[Honest; 3], |c| c.max_in_flight = 8).await;
        let mut pending = Vec::new();
        for i in 0..200u8 {
            pending.push(client.submit(vec![i]).await.unwrap());
        }
        for (i, reply) in pending.into_iter().enumerate() {
            let reply = reply.await.unwrap();
            assert_eq!((reply.order.0, reply.bytes), (i as u64 + 1, vec![i as u8]));
        }
        // The same holds when callers wait for a slot.
        let client = std::sync::Arc::new(client);
        let mut tasks = Vec::new();
        for i in 0..100u8 {
            let client = client.clone();
            tasks.push(tokio::spawn(async move { client.invoke(vec![i, 1]).await.unwrap() }));
        }
        for (i, task) in tasks.into_iter().enumerate() {
            assert_eq!(task.await.unwrap().order.0, 201 + i as u64);
        }
    });
}

#[test]
fn more_than_max_in_flight_wait() {
    run(async {
        let (_fake, client) = with_slots(Silent, 2, ms(150)).await;
        let first = client.submit(vec![1]).await.unwrap();
        let second = client.submit(vec![2]).await.unwrap();
        assert!(timeout(ms(20), client.submit(vec![3])).await.is_err());
        // Callers that stop waiting free their slots, although their requests stay in flight.
        let (third, first) = tokio::join!(client.invoke(vec![3]), first);
        assert!(matches!(first, Err(ClientError::Deadline(_))));
        assert!(matches!(third, Err(ClientError::Deadline(_))));
        assert!(matches!(second.await, Err(ClientError::Deadline(_))));
    });
}

#[test]
fn more_bytes_than_servers_hold_wait() {
    run(async {
        let (_fake, client) = start_with(&[Silent; 3], |c| c.deadline = ms(500)).await;
        let payload = || vec![7; 1 << 20];
        let first = client.submit(payload()).await.unwrap();
        let second = client.submit(payload()).await.unwrap();
        assert!(timeout(ms(20), client.submit(payload())).await.is_err());
        // An empty request always fits. The dropped request does not block it.
        assert!(timeout(ms(200), client.submit(Vec::new())).await.is_ok());
        drop((first, second));
        // The bytes of the others are freed when their callers stop waiting.
        let (empty, third) = tokio::join!(client.submit(Vec::new()), client.submit(payload()));
        assert!(empty.is_ok() && third.is_ok());
    });
}

#[test]
fn wrong_keys_fail_at_once_with_the_reason() {
    run(async {
        let (_fake, client) = start(&[WrongKey, Honest, WrongKey]).await;
        let begun = Instant::now();
        for _ in 0..2 {
            let error = client.invoke(vec![1]).await.unwrap_err();
            assert!(matches!(error, ClientError::WrongKey { servers: 2, n: 3, .. }), "{error}");
            let text = error.to_string();
            assert!(text.contains("do not verify") && text.contains("keys/client-0.key"), "{text}");
        }
        assert!(begun.elapsed() < BOUND / 2);
    });
}

#[test]
fn wrong_keys_end_a_subscription_with_the_reason() {
    run(async {
        let (_fake, client) = start(&[WrongKey, Honest, WrongKey]).await;
        let begun = Instant::now();
        // The second subscription starts after the wrong keys were detected.
        for _ in 0..2 {
            let mut subscription = client.subscribe(OrderNumber(1));
            for _ in 0..2 {
                let error = subscription.next().await.unwrap_err();
                assert!(matches!(error, ClientError::WrongKey { servers: 2, n: 3, .. }), "{error}");
            }
        }
        assert!(begun.elapsed() < BOUND / 2);
    });
}

#[test]
fn the_deadline_says_what_each_server_did() {
    run(async {
        let (_fake, client) = start_with(&[Down, Silent, WrongKey], |c| c.deadline = ms(250)).await;
        let error = client.invoke(vec![1]).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "fewer than 2 of 3 servers agreed within 250 ms: server 0 unreachable (Connection \
             refused), server 1 did not answer, server 2's MAC does not verify (the key in \
             keys/client-0.key does not match the server's key); the request may have been \
             ordered, or be ordered later"
        );
        let ClientError::Deadline(error) = error else { panic!("{error}") };
        assert_eq!(error.servers[1], ServerAccount::Silent);
    });
}

#[test]
fn the_deadline_names_liars() {
    run(async {
        for (lie, words) in [
            (Lie::Garbage, "server 2 did not answer; ignored from server 2: 1 malformed frame"),
            (Lie::NeverSent, "ignored from server 2: 1 unsolicited answer"),
            (Lie::Digest, "server 2 says that it was delivered as 1"),
            (Lie::Mac, "ignored from server 2: 1 MAC that does not verify"),
        ] {
            let fake = Fake::start(&[Honest, Down, Telling(lie)]).await;
            let mut config = fake.config();
            (config.deadline, config.resend) = (ms(250), BOUND);
            let client = Client::connect(config);
            // A server that connects later is asked for its reply, and would lie twice.
            while client.reach().await.unwrap().connected() < 2 {
                tokio::task::yield_now().await;
            }
            let error = client.invoke(vec![1]).await.unwrap_err().to_string();
            assert!(error.contains("server 1 unreachable (Connection refused)"), "{error}");
            assert!(error.contains(words), "no `{words}`: {error}");
        }
    });
}

#[test]
fn a_lone_answer_is_told_and_not_believed() {
    run(async {
        let (_fake, client) = start_with(&[Honest, Down, Down], |c| c.deadline = ms(250)).await;
        let error = client.invoke(vec![1]).await.unwrap_err();
        assert!(error.to_string().contains("server 0 says that it was delivered as 1"), "{error}");
    });
}

#[test]
fn an_order_that_the_hosts_refuse_fails_with_the_reason() {
    run(async {
        let (_fake, client) = start(&[Refusing; 3]).await;
        let error = client.invoke(vec![1]).await.unwrap_err();
        assert!(matches!(error, ClientError::Refused { servers: 2, .. }), "{error}");
    });
}

#[test]
fn a_payload_over_the_limit_fails_at_once() {
    run(async {
        let (fake, client) = start(&[Down; 3]).await;
        let limit = fake.cluster.limits.max_payload_bytes;
        let error = client.invoke(vec![0; limit + 1]).await.unwrap_err();
        assert!(matches!(error, ClientError::TooLarge { limit: l, .. } if l == limit), "{error}");
    });
}

#[test]
fn the_largest_payload_passes() {
    run(async {
        let (fake, client) = start(&[Honest; 3]).await;
        let payload: Vec<_> = (0..fake.cluster.limits.max_payload_bytes).map(|i| i as u8).collect();
        assert_eq!(client.invoke(payload.clone()).await.unwrap().bytes, echo(&payload));
    });
}

#[test]
fn closing_ends_what_is_in_flight() {
    run(async {
        let (_fake, client) = start(&[Silent; 3]).await;
        let pending = client.submit(vec![1]).await.unwrap();
        let mut subscription = client.subscribe(OrderNumber(1));
        client.close().await;
        assert!(matches!(pending.await, Err(ClientError::Closed)));
        assert!(matches!(subscription.next().await, Err(ClientError::Closed)));
    });
}

#[test]
fn a_subscription_has_every_message_in_order_from_where_it_began() {
    with_each(&[Honest, Lying, Silent, Down, WrongKey], |client| async move {
        for i in 0..3 {
            client.broadcast(vec![i]).await.unwrap();
        }
        let mut subscription = client.subscribe(OrderNumber(2));
        client.broadcast(vec![3]).await.unwrap();
        for i in 1..4u8 {
            let message = subscription.next().await.unwrap();
            assert_eq!((message.order.0, message.payload), (u64::from(i) + 1, vec![i]));
            assert_eq!((message.client, message.count), (ClientId(0), u64::from(i) + 1));
        }
        client.close().await;
    });
}

/// The first `total` messages, all delivered.
async fn broadcast(client: &Client, total: u64) {
    let mut pending = Vec::new();
    for i in 0..total {
        pending.push(client.submit(i.to_le_bytes().to_vec()).await.unwrap());
    }
    for reply in pending {
        reply.await.unwrap();
    }
}

async fn until(what: impl Fn() -> bool) {
    while !what() {
        tokio::time::sleep(ms(1)).await;
    }
}

#[test]
fn servers_send_no_more_than_a_subscriber_reads_and_nothing_twice() {
    run(async {
        let (fake, client) = start(&[Honest; 3]).await;
        let total = 10_000;
        broadcast(&client, total).await;
        let mut subscription = client.subscribe(OrderNumber(1));
        // One window in the listener, and one that waits for the subscriber.
        let window = listener::WINDOW_MESSAGES;
        until(|| fake.sent().iter().all(|sent| *sent >= window)).await;
        tokio::time::sleep(ms(50)).await;
        assert!(fake.sent().iter().all(|sent| *sent <= 2 * window), "{:?}", fake.sent());
        for i in 0..total {
            assert_eq!(subscription.next().await.unwrap().order.0, i + 1);
        }
        until(|| fake.sent().iter().all(|sent| *sent >= total)).await;
        assert_eq!(fake.sent(), [total; 3]);
    });
}

#[test]
fn servers_stop_when_a_subscription_is_dropped() {
    run(async {
        let (fake, client) = start(&[Honest; 3]).await;
        broadcast(&client, 10).await;
        let subscription = client.subscribe(OrderNumber(1));
        until(|| fake.sent() == [10; 3]).await;
        let other = client.subscribe(OrderNumber(6));
        until(|| fake.sent() == [15; 3]).await;
        // This one is over already.
        drop(subscription);
        broadcast(&client, 1).await;
        until(|| fake.sent() == [16; 3]).await;
        drop(other);
        until(|| fake.subscribed() == 0).await;
        broadcast(&client, 10).await;
        assert_eq!(fake.sent(), [16; 3]);
    });
}

#[test]
fn a_slow_subscriber_misses_nothing_and_a_new_one_takes_its_place() {
    run(async {
        let (_fake, client) = start(&[Honest; 3]).await;
        let mut subscription = client.subscribe(OrderNumber(1));
        let total = 5000;
        broadcast(&client, total).await;
        for i in 0..total {
            let message = subscription.next().await.unwrap();
            assert_eq!((message.order.0, message.payload), (i + 1, i.to_le_bytes().to_vec()));
        }
        let mut other = client.subscribe(OrderNumber(total));
        assert!(matches!(subscription.next().await, Err(ClientError::Replaced)));
        drop(subscription);
        assert_eq!(other.next().await.unwrap().order.0, total);
    });
}

#[test]
fn the_operator_hears_from_every_server() {
    run(async {
        let fake = Fake::start(&[Honest, WrongKey, Down, Silent, Honest]).await;
        let wait = ms(300);
        let answers = query_status(&fake.cluster, &fake.operator_keys(), wait).await;
        assert_eq!(answers[0].as_ref().unwrap().id.0, 0);
        assert_eq!(answers[1], Err(StatusError::WrongKey));
        assert_eq!(answers[2], Err(StatusError::Unreachable("Connection refused".into())));
        assert_eq!(answers[3], Err(StatusError::TimedOut));
        assert_eq!(answers[4].as_ref().unwrap().id.0, 4);
    });
}

#[test]
fn a_configuration_is_loaded_and_its_keys_are_counted() {
    run(async {
        let fake = Fake::start(&[Honest; 3]).await;
        let folder = Folder::made(1, 4, |cluster| *cluster = fake.cluster.clone());
        let client = Client::connect(ClientConfig::load(&folder.dir, 0).unwrap());
        assert_eq!(client.invoke(vec![1, 2]).await.unwrap().bytes, [2, 1]);
        assert!(ClientConfig::load(&folder.dir, 9).is_err());
        let mut keys = fake.keys();
        keys.orders.pop();
        write_keys(&folder.paths().client_keys(ClientId(0)), &keys);
        let error = ClientConfig::load(&folder.dir, 0).err().unwrap().to_string();
        assert!(error.contains("2 request keys") && error.contains("3 servers"), "{error}");
    });
}

#[test]
fn what_nobody_was_sent_is_not_ordered_when_servers_come_back() {
    run(async {
        let (_fake, client) = start_with(&[Down; 3], |c| c.deadline = ms(100)).await;
        let error = client.invoke(vec![1]).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::NotOrdered, "{error}");
        assert!(
            error.to_string().ends_with("the request was not sent, and will not be"),
            "{error}"
        );
        assert_eq!(client.unanswered().await.unwrap(), []);
    });
}

#[test]
fn whoever_gives_up_is_told_what_became_of_each_request() {
    run(async {
        let (_fake, client) = start(&[Honest, Silent, Down]).await;
        let first = client.submit(vec![1]).await.unwrap();
        let second = client.submit(vec![2]).await.unwrap();
        while client.unanswered().await.unwrap().len() < 2 {
            tokio::time::sleep(ms(1)).await;
        }
        let reach = client.reach().await.unwrap();
        assert_eq!((reach.quorum, reach.servers[2].is_some()), (2, true), "{reach}");
        let sent = client.unanswered().await.unwrap();
        client.give_up().await.unwrap();
        for (pending, id) in [first, second].into_iter().zip(sent) {
            let error = pending.await.unwrap_err();
            assert_eq!(error.outcome(), Outcome::Unknown { id: Some(id) }, "{error}");
        }
    });
}

#[test]
fn whoever_gives_up_at_once_has_nothing_sent() {
    run(async {
        let (fake, client) = with_slots(Honest, 2, BOUND).await;
        client.invoke(vec![1]).await.unwrap();
        let second = client.submit(vec![2]).await.unwrap();
        // The third request already has a slot. The fourth gets one when the others are dropped.
        let third = client.submit(vec![3]).await.unwrap();
        let (fourth, given_up) = tokio::join!(client.invoke(vec![4]), client.give_up());
        given_up.unwrap();
        for pending in [second, third] {
            assert_eq!(pending.await.unwrap_err().outcome(), Outcome::NotOrdered);
        }
        assert_eq!((fourth.unwrap().order.0, fake.delivered()), (2, vec![vec![1], vec![4]]));
    });
}

#[test]
fn a_client_goes_on_with_the_session_of_another_and_is_answered_as_that_was() {
    run(async {
        let (fake, client) = start(&[Honest; 3]).await;
        let first = client.invoke(vec![1, 2]).await.unwrap();
        client.close().await;
        let resumed = Client::connect(fake.config().resume(first.id).unwrap());
        assert_eq!(resumed.invoke(vec![1, 2]).await.unwrap(), first);
        assert_eq!(resumed.invoke(vec![3]).await.unwrap().order.0, 2);
        assert_eq!(fake.delivered().len(), 2);
        let wrong = OrderId { client: ClientId(1), ..first.id };
        for id in [wrong, OrderId { count: 0, ..first.id }, OrderId { session: 0, ..first.id }] {
            assert!(fake.config().resume(id).is_err(), "{id}");
        }
    });
}

/// All requests may have been ordered, so none may be reported as not ordered.
#[test]
fn whoever_goes_on_with_a_session_in_vain_keeps_the_names_of_all_its_requests() {
    run(async {
        let fake = Fake::start(&[Down; 3]).await;
        let first = OrderId { client: ClientId(0), session: 17, count: 5 };
        let client = Client::connect(fake.config().resume(first).unwrap());
        let mut pending = Vec::new();
        for i in 0..200 {
            pending.push(client.submit(vec![i]).await.unwrap());
        }
        // The task has seen them all when this returns.
        client.reach().await.unwrap();
        client.give_up().await.unwrap();
        for (count, pending) in (5..).zip(pending) {
            let id = Some(OrderId { count, ..first });
            assert_eq!(pending.await.unwrap_err().outcome(), Outcome::Unknown { id });
        }
    });
}

#[test]
fn a_subscription_from_now_on_hears_what_comes_and_nothing_before() {
    run(async {
        for bad in [Honest, Lying, Silent, Down] {
            let (_fake, client) = start(&[Honest, Honest, bad]).await;
            broadcast(&client, 5).await;
            let (from, mut messages) = client.subscribe_now().await.unwrap();
            assert_eq!(from.0, 6);
            client.broadcast(vec![9]).await.unwrap();
            assert_eq!(messages.next().await.unwrap().order, from);
            let mut all = client.subscribe_oldest();
            assert_eq!(all.next().await.unwrap().order.0, 1);
            let ignored = client.ignored().await.unwrap();
            assert!(ignored[..2].iter().all(|of| !of.is_suspicious()), "{ignored:?}");
        }
    });
}

/// A fake cluster, and a client with the given number of slots.
async fn with_slots(behaviour: Behaviour, slots: usize, deadline: Duration) -> (Fake, Client) {
    start_with(&[behaviour; 3], |c| (c.max_in_flight, c.deadline) = (slots, deadline)).await
}

#[test]
fn what_is_dropped_before_it_is_on_its_way_is_never_sent() {
    run(async {
        let (fake, client) = with_slots(Honest, 3, BOUND).await;
        drop(client.submit(vec![0]).await.unwrap());
        let first = client.submit(vec![1]).await.unwrap();
        let second = client.submit(vec![2]).await.unwrap();
        // These wait for a slot.
        tokio::select! {
            biased;
            _ = client.submit(vec![3]) => panic!("there are three places"),
            _ = client.invoke(vec![4]) => panic!("no server is reached yet"),
            () = std::future::ready(()) => {}
        }
        // The task has seen the second one when this returns.
        assert_eq!(client.reach().await.unwrap().connected(), 0);
        drop(second);
        assert_eq!(client.invoke(vec![5]).await.unwrap().order.0, 2);
        assert_eq!((first.await.unwrap().order.0, fake.delivered()), (1, vec![vec![1], vec![5]]));
    });
}

#[test]
fn whoever_has_no_place_in_time_hears_that_it_was_not_sent() {
    run(async {
        let (_fake, client) = with_slots(Silent, 1, ms(300)).await;
        let begun = Instant::now();
        let first = client.submit(vec![1]).await.unwrap();
        tokio::time::sleep(ms(100)).await;
        let (second, third) = tokio::join!(client.submit(vec![2]), client.invoke(vec![3]));
        assert!(begun.elapsed() < BOUND / 2);
        for error in [second.unwrap().await.unwrap_err(), third.unwrap_err()] {
            assert_eq!(error.outcome(), Outcome::NotOrdered, "{error}");
            assert!(
                error.to_string().starts_with("fewer than 2 of 3 servers agreed within 3"),
                "{error}"
            );
        }
        assert!(matches!(first.await.unwrap_err().outcome(), Outcome::Unknown { id: Some(_) }));
        assert_eq!(client.unanswered().await.unwrap().len(), 1);
    });
}

#[test]
fn nobody_overtakes_a_large_request_that_waits_for_its_bytes() {
    run(async {
        let (fake, client) = start(&[Honest; 3]).await;
        let sizes = [1 << 20, 1 << 20, 1 << 20, 0, 1 << 19, 1];
        let [a, b, c, d, e, f] = sizes.map(|size| client.invoke(vec![0; size]));
        let (a, b, c, d, e, f) = tokio::join!(a, b, c, d, e, f);
        let orders = [a, b, c, d, e, f].map(|reply| reply.unwrap().order.0);
        assert_eq!(orders, [1, 2, 3, 4, 5, 6]);
        assert_eq!(fake.delivered().iter().map(Vec::len).collect::<Vec<_>>(), sizes);
    });
}

#[test]
fn tasks_on_many_threads_each_keep_their_order() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (fake, client) = with_slots(Honest, 5, BOUND).await;
        let client = std::sync::Arc::new(client);
        let submit = |task: u8| {
            let client = client.clone();
            tokio::spawn(async move {
                let mut pending = Vec::new();
                for i in 0..100 {
                    pending.push(client.submit(vec![task, i]).await.unwrap());
                }
                for (i, reply) in (0..).zip(pending) {
                    assert_eq!(reply.await.unwrap().bytes, [i, task]);
                }
            })
        };
        for task in (0..8).map(submit).collect::<Vec<_>>() {
            timeout(BOUND, task).await.expect("it takes too long").unwrap();
        }
        let mut delivered = fake.delivered();
        // The sort is stable, so the requests of one task stay in order.
        delivered.sort_by_key(|payload| payload[0]);
        let submitted = (0..8).flat_map(|task| (0..100).map(move |i| vec![task, i]));
        assert_eq!(delivered, submitted.collect::<Vec<_>>());
    });
}
