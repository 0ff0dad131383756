//! A front end and the library behind a slow link: each value crosses it about once, and renewals
//! pass the values.

use std::thread;
use std::time::Duration;

use coordination::level::LEVEL;
use coordination_client::batch::Get;
use coordination_client::limits::{DEFAULT_CAPACITY, QUERY_IDLE_US};
use coordination_client::raw::{Request, SpaceRequest};
use coordination_client::{Batch, Coordination, Range, key};
use futures_util::future::try_join_all;
use testing::processes::clients::runtime;
use testing::processes::{Builder, until};

use super::proxy::Proxy;
use super::{ALL, Etcd, Place, cluster, has, items, shared};
use crate::DIFATO;

const VALUES: usize = 12;
const VALUE_BYTES: usize = 1_000_000;
/// After this time, servers decline a query. That is the costlier way for a list to begin.
const IDLE: Duration = Duration::from_micros(QUERY_IDLE_US / 10 * 11);

/// A client is right to resend if a loaded machine stalls the servers. So one run in a few must
/// keep all its counts of bytes within 1.3 of the values.
fn assert_crosses_once<const N: usize>(run: impl Fn() -> [usize; N]) {
    let is_within = |_| {
        let times = run().map(|bytes| bytes as f64 / (VALUES * VALUE_BYTES) as f64);
        println!("the link carried {times:.3?} of the values");
        times.iter().all(|times| (1.0..=1.3).contains(times))
    };
    assert!((0..3).any(is_within));
}

#[test]
#[ignore = "servers that other tests stall cause resends: .ci/run slow-link"]
fn a_front_end_carries_values_once_and_keeps_another_programs_lease() {
    assert_crosses_once(through_a_front_end);
}

/// Returns the bytes sent and received.
fn through_a_front_end() -> [usize; 2] {
    let cluster = shared(cluster());
    let link = Proxy::to(&cluster);
    let etcd = Place { dir: link.dir.clone(), space: "etcd".into() }.serve("");
    etcd.ask("lease/grant", "'ID': 7, 'TTL': 10");
    let value = "x".repeat(VALUE_BYTES);
    while_renewing(&etcd, || {
        let put = |key| etcd.begin("kv/put", &format!("'key': <{key}>, 'value': <{value}>"));
        for mut put in Vec::from_iter((0..VALUES).map(put)) {
            has(&put.next(), "'error': null");
        }
    });
    thread::sleep(IDLE);
    while_renewing(&etcd, || assert_eq!(items(&etcd.ask("kv/range", ALL)["kvs"]).len(), VALUES));
    link.take_counts()
}

fn while_renewing(etcd: &Etcd, work: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let work = scope.spawn(work);
        while !work.is_finished() {
            thread::sleep(Duration::from_millis(500));
            has(&etcd.ask("lease/keepalive", "'ID': 7"), "'TTL': '10'");
        }
    });
}

#[test]
fn renewals_pass_a_value_that_is_stuck_and_take_a_lane_only_then() -> anyhow::Result<()> {
    let cluster = shared(cluster());
    let link = Proxy::stalling_after(&cluster, VALUE_BYTES / 2);
    let await_lanes = |open| {
        let are_open = || cluster.counter(0, "lanes_open") == open;
        // Asking for the status needs a thread without a runtime.
        thread::scope(|scope| _ = scope.spawn(|| until("so many lanes are open", are_open)));
    };
    runtime().block_on(async {
        let service = Coordination::connect(&link.dir, None)?;
        let space = service.space("etcd").await?;
        let lease = space.lease(Duration::from_secs(10)).await?;
        space.keep_lease(lease.id()).await?;
        await_lanes(1);
        let renewals = async {
            space.keep_lease(lease.id()).await?;
            lease.renewed_beyond(lease.valid_until().unwrap()).await
        };
        tokio::select! {
            biased;
            put = space.put(key![1], vec![1; VALUE_BYTES]) => panic!("it ended: {:?}", put.err()),
            renewed = renewals => renewed?,
        };
        await_lanes(2);
        Ok(())
    })
}

#[test]
#[ignore = "servers that other tests stall cause resends: .ci/run slow-link"]
fn the_library_carries_values_once_and_keeps_its_lease() {
    assert_crosses_once(|| through_the_library().unwrap());
}

/// Returns the bytes sent, those received for a list, and those received for ordered reads.
fn through_the_library() -> anyhow::Result<[usize; 3]> {
    let cluster = shared(cluster());
    let link = Proxy::to(&cluster);
    runtime().block_on(async {
        let service = Coordination::connect(&link.dir, None)?;
        let space = service.space("etcd").await?;
        let lease = space.lease(Duration::from_secs(10)).await?;
        let keys = || (0..VALUES as i64).map(|number| key![number]);
        try_join_all(keys().map(|key| space.put(key, vec![1; VALUE_BYTES]).into_future())).await?;
        tokio::time::sleep(IDLE).await;
        assert_eq!(space.list(Range::ALL).await?.entries.len(), VALUES);
        let [sent, received] = link.take_counts();

        for key in keys() {
            let get = SpaceRequest::Batch(Batch::default().then(Get::new(key)));
            service.request(Request::Space("etcd".into(), get)).await?.answer?;
        }
        assert!(lease.is_valid());
        Ok([sent, received, link.take_counts()[1]])
    })
}

#[test]
fn without_shared_keys_a_late_renewal_ends_no_session() -> anyhow::Result<()> {
    let unmarked_id = format!("\"{:064x}\"", std::process::id());
    let builder = Builder::new(DIFATO).application("coordination").level(0);
    let cluster = builder.set("cluster_id", unmarked_id).start();
    let link = Proxy::to(&cluster);
    runtime().block_on(async {
        let operator = Coordination::connect(&cluster.folder.dir, Some(0))?;
        operator.raise_level(LEVEL, DEFAULT_CAPACITY).await?;
        let space = Coordination::connect(&link.dir, None)?.space("etcd").await?;
        let lease = space.grant_lease(None, Duration::from_secs(600)).await?;
        assert!(!space.coordination().shares_key());
        let puts = (0..20).map(|number| space.put(key![number], vec![1; 60_000]).into_future());
        tokio::try_join!(try_join_all(puts), space.keep_lease(lease.number))?;
        assert_eq!(space.count(Range::ALL).await?, 20);
        Ok(())
    })
}
