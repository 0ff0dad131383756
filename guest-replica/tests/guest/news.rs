//! The lease clock, news and a private order, with real hosts and the client library.

use std::time::{Duration, Instant};

use client::{Client, ClientConfig, ClientError, News};
use protocol::application::MAX_PREVIEW_BYTES;
use protocol::messages::{ServerFrame, ToClient, ToServer};
use shared_registers::crypto::Digest;
use shared_registers::ids::OrderNumber;
use testing::processes::clients::runtime;
use testing::processes::{Cluster, PATIENCE, Role};

use crate::{broadcast, idle, request};

fn start() -> Cluster {
    idle(|c| (c.application, c.lease_clock) = ("mailboxes".into(), true)).serving()
}

fn connect(cluster: &Cluster, client: u32) -> Client {
    Client::connect(ClientConfig::load(&cluster.folder.dir, client).unwrap())
}

fn run(test: impl Future<Output = ()>) {
    runtime().block_on(async { tokio::time::timeout(4 * PATIENCE, test).await }).unwrap();
}

async fn believes(client: &Client, upto: u64, preview: &[u8]) {
    let wanted = News { upto: OrderNumber(upto), preview: preview.to_vec().into() };
    client.news().wait_for(|news| *news == wanted).await.unwrap();
}

#[test]
fn news_reaches_waiting_late_and_reconnected_clients_and_the_lease_clock_runs() {
    let mut cluster = start();
    run(async {
        let (sender, waiting, began) = (connect(&cluster, 0), connect(&cluster, 1), Instant::now());
        sender.invoke(vec![1, 2]).await.unwrap();
        let first = Instant::now();
        believes(&waiting, 1, &[1, 2]).await;
        believes(&connect(&cluster, 2), 1, &[1, 2]).await;
        (1..3).for_each(|id| cluster.stop(Role::Guest, id));
        believes(&waiting, 0, &[]).await;
        cluster.start(Role::Guest, 2);
        believes(&waiting, 1, &[1, 2]).await;
        let between = first.elapsed();
        let reply = sender.invoke(vec![1]).await.unwrap();
        believes(&waiting, 2, &[1]).await;
        // A time service may slew this test's clock, but not the lease clock.
        let clock = Duration::from_micros(u64::from_le_bytes(reply.bytes.try_into().unwrap()));
        assert!((between * 8 / 10..began.elapsed() * 12 / 10).contains(&clock), "{clock:?}");
        assert!(waiting.ignored().await.unwrap().iter().all(|server| !server.is_suspicious()));
    });
}

#[test]
fn a_connection_that_was_full_gets_the_newest_number() {
    let cluster = start();
    let (mut stuck, mut busy, mut count) = (cluster.client(1, 0), cluster.client(1, 0), 0);
    while cluster.counter(0, "news_dropped") == 0 {
        for _ in 0..50 {
            count += 1;
            busy.order(&request(1, count, &[1; MAX_PREVIEW_BYTES]));
            crate::reply(&mut busy);
        }
        assert!(count < 10_000, "the guest queues news without a bound");
        // A connection that accepts nothing is closed, on a busy machine before its queue is full.
        (0..15).for_each(|_| assert!(stuck.receive_notice().is_some()));
    }
    let mut notices = std::iter::from_fn(|| stuck.receive_notice());
    assert!(notices.any(|frame| matches!(frame, ServerFrame::News(news) if news.upto.0 == count)));
}

#[test]
fn a_private_order_ends_every_kind_of_subscription_and_hides_the_chain() {
    let cluster = start();
    broadcast(&cluster, 0, 1..=1, b"secret");
    run(async {
        let client = connect(&cluster, 1);
        let errors = [
            client.subscribe(OrderNumber(1)).next().await,
            client.subscribe_oldest().next().await,
            async { client.subscribe_now().await?.1.next().await }.await,
        ];
        for error in errors.map(Result::unwrap_err) {
            assert!(matches!(&error, ClientError::Deadline(why) if why.private_order), "{error}");
            assert!(error.to_string().contains("keeps requests private"), "{error}");
        }
        assert_eq!(client.invoke(vec![]).await.unwrap().order, OrderNumber(2));
    });
    let mut peer = cluster.client(2, 0);
    peer.send(&ToServer::FetchDelivery { order: OrderNumber(1) });
    assert_eq!(peer.receive_notice(), Some(ServerFrame::Private));
    peer.send(&ToServer::Status);
    let Some(ToClient::Status(status)) = peer.receive() else { panic!("no status") };
    assert_eq!(status.chain, Digest::default());
    assert_ne!(cluster.status(0).chain, Digest::default(), "the operator sees it");
}
