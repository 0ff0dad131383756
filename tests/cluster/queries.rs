//! Tests reads without ordering against real processes.

use std::time::Duration;

use client::{Client, ClientConfig, Freshness};
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::{Config, Coordination, Error, Range, Space, key};
use testing::processes::clients::runtime;
use testing::processes::{Builder, Cluster, PATIENCE, Role, counter, until};
use tokio::runtime::Runtime;

use crate::DIFATO;

fn start() -> Cluster {
    Builder::new(DIFATO).application("coordination").start()
}

/// Its clients take no large replies, so a few megabytes fill many pages.
fn start_with_short_pages() -> Cluster {
    let cluster = start();
    cluster.folder.set("max_payload_bytes", "2097152");
    cluster
}

fn connect(cluster: &Cluster, runtime: &Runtime, client: u32) -> Coordination {
    let config = Config::load(&cluster.folder.dir, Some(client)).unwrap().deadline(3 * PATIENCE);
    let _context = runtime.enter();
    Coordination::with_config(config).unwrap()
}

fn space(cluster: &Cluster, runtime: &Runtime) -> Space {
    connect(cluster, runtime, 1).space_unchecked("default")
}

/// Repeats `reads` until they have needed no record. On a busy machine a query may time out.
fn until_unordered(cluster: &Cluster, mut reads: impl FnMut()) {
    until("the reads leave no record", || {
        let before = cluster.total("frames_written");
        reads();
        cluster.total("frames_written") == before
    });
}

#[test]
fn reads_of_the_library_and_the_commands_leave_no_record() {
    let (mut cluster, runtime) = (start(), runtime());
    let space = space(&cluster, &runtime);
    let get = || runtime.block_on(space.get(key!["a"])).unwrap().unwrap().value;
    runtime.block_on(async { space.put(key!["a"], "1").await }).unwrap();
    until_unordered(&cluster, || assert_eq!(get(), "1"));
    until_unordered(&cluster, || {
        assert_eq!(cluster.folder.command("get", &["a", "--client", "2"]).done().trim(), "1");
    });

    // A read keeps its place between two writes that are not awaited.
    let write = |value| space.put(key!["a"], value).into_future();
    let (_, between, _) = runtime
        .block_on(async { tokio::join!(biased; write("2"), space.get(key!["a"]), write("3")) });
    assert_eq!(between.unwrap().unwrap().value, "2");

    cluster.pause(Role::Guest, 2);
    assert_eq!(get(), "3");
    cluster.kill(Role::Guest, 2);
    assert_eq!(get(), "3");
    cluster.restart(Role::Guest, 2);
    until_unordered(&cluster, || assert_eq!(get(), "3"));
}

/// Requires a write and then 100 reads that see it, of which at most 5 are ordered. A read may meet
/// a beat, and on a busy machine a query may time out.
fn until_vouched(cluster: &Cluster, runtime: &Runtime, space: &Space, len: usize) {
    let mut round = 0u8;
    until("the reads are not ordered", || {
        round = round.wrapping_add(1);
        let value = vec![round; len];
        runtime.block_on(async { space.put(key!["a"], value.clone()).await }).unwrap();
        let before = cluster.status(1);
        for _ in 0..100 {
            assert_eq!(runtime.block_on(space.get(key!["a"])).unwrap().unwrap().value, value);
        }
        let after = cluster.status(1);
        let ordered = after.delivered.0 - before.delivered.0;
        let vouched = counter(&after, "queries_vouched") - counter(&before, "queries_vouched");
        println!("100 reads of {len} bytes: {ordered} ordered, {vouched} vouched");
        ordered <= 5 && vouched >= 95
    });
}

#[test]
fn q13_reads_are_not_ordered_while_servers_are_down() {
    for (f, down) in [(1, &[2][..]), (1, &[0]), (2, &[3, 4])] {
        let mut cluster = Builder::new(DIFATO).application("coordination").f(f).start();
        let runtime = runtime();
        let space = space(&cluster, &runtime);
        for server in down {
            cluster.kill(Role::Guest, *server);
            cluster.kill(Role::Host, *server);
        }
        until_vouched(&cluster, &runtime, &space, 10);
        until_vouched(&cluster, &runtime, &space, 5_000);
    }
}

#[test]
fn q13_a_reader_sees_a_dead_holder_go_while_a_server_is_down() {
    let mut cluster = start();
    let runtime = runtime();
    let space = space(&cluster, &runtime);
    cluster.kill(Role::Guest, 2);
    until_vouched(&cluster, &runtime, &space, 10);
    let lease = runtime.block_on(space.grant_lease(None, Duration::ZERO)).unwrap();
    runtime.block_on(async { space.put(key!["a"], "dead").lease(lease.number).await }).unwrap();
    until("the entry is gone", || runtime.block_on(space.get(key!["a"])).unwrap().is_none());
}

#[test]
fn a_query_above_the_largest_payload_is_not_sent() {
    // Payloads of the default size have room for any query.
    let cluster = Builder::new(DIFATO).set("max_payload_bytes", 8 << 10).start();
    let runtime = runtime();
    let config = ClientConfig::load(&cluster.folder.dir, 1).unwrap();
    let largest = config.max_payload_bytes();
    let client = runtime.block_on(async { Client::connect(config) });
    let ask = |bytes| runtime.block_on(client.query(vec![7; bytes], Freshness::Current));
    assert_eq!([ask(largest + 1), ask(2 * largest)], [None, None]);
    // Guests take a connection's frames in order, so this one comes after any query.
    runtime.block_on(client.broadcast(Vec::new())).unwrap();
    assert_eq!([cluster.total("queries_declined"), cluster.total("bad_frames")], [0, 0]);
    // This application declines all queries.
    until("a query of the largest size arrives", || {
        ask(largest).is_none() && cluster.total("queries_declined") > 0
    });
}

#[test]
fn a_reader_sees_a_dead_holder_go() {
    let (cluster, runtime) = (start(), runtime());
    let space = space(&cluster, &runtime);
    let hold = async {
        let lease = space.grant_lease(None, Duration::ZERO).await?;
        space.put(key!["holder"], "dead").lease(lease.number).await
    };
    runtime.block_on(hold).unwrap();
    until("the entry is gone", || runtime.block_on(space.get(key!["holder"])).unwrap().is_none());
}

#[test]
fn further_pages_are_not_ordered_and_are_asked_for_ahead() {
    const ENTRIES: i64 = 100;
    let (mut cluster, runtime) = (start_with_short_pages(), runtime());
    let space = space(&cluster, &runtime);
    for number in 0..ENTRIES {
        runtime.block_on(async { space.put(key![number], vec![7; 30_000]).await }).unwrap();
    }
    let check = |backwards, limit: i64| {
        let list = space.list(Range::ALL).limit(limit as u64);
        let list = if backwards { list.backwards() } else { list };
        let read = runtime.block_on(list.into_future()).unwrap().entries;
        let wanted = (0..limit.min(ENTRIES)).map(|n| if backwards { ENTRIES - 1 - n } else { n });
        assert!(read.into_iter().map(|it| it.key).eq(wanted.map(|n| key![n])));
    };
    for (backwards, limit) in [(false, 1000), (true, 1000), (false, 61), (true, 64)] {
        until_unordered(&cluster, || check(backwards, limit));
    }
    until("three pages have cost more queries than they and their boundaries need", || {
        let (before, mut list) = (cluster.counter(1, "queries_answered"), space.list(Range::ALL));
        (0..3).for_each(|_| _ = runtime.block_on(list.next_page()).unwrap());
        cluster.counter(1, "queries_answered") >= before + 7
    });

    let mut list = space.list(Range::ALL);
    let first = runtime.block_on(list.next_page()).unwrap().unwrap();
    runtime.block_on(async { space.delete(Range::ALL).await }).unwrap();
    cluster.kill(Role::Guest, 1);
    let rest = runtime.block_on(list.into_future()).unwrap();
    assert_eq!(first.entries.len() + rest.entries.len(), ENTRIES as usize);
}

#[test]
fn a_long_read_does_not_go_on_in_another_space_of_its_name() {
    let (cluster, runtime) = (start_with_short_pages(), runtime());
    let service = connect(&cluster, &runtime, 0);
    let fill = async || {
        let space = service.create_plain_space("s", SpaceOptions::open_to(Who::All)).await.unwrap();
        for number in 0..60 {
            space.put(key![number], vec![7; 30_000]).await.unwrap();
        }
        space
    };
    let space = runtime.block_on(fill());
    // On a busy machine a page may be ordered, and then names no space.
    until("the read is refused", || {
        runtime.block_on(async {
            let mut list = space.list(Range::ALL);
            list.next_page().await.unwrap();
            service.delete_space("s").await.unwrap();
            fill().await;
            matches!(list.await, Err(Error::SpaceReplaced(_)))
        })
    });
}
