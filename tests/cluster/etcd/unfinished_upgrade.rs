//! A cluster below level 5, as the library and a front end see it before and after its upgrade is
//! finished.

use std::time::Duration;

use coordination::level::LEVEL;
use coordination_client::limits::{DEFAULT_CAPACITY, LARGE_MESSAGE_BYTES};
use coordination_client::raw::SpaceRequest;
use coordination_client::{Batch, Coordination, Error, Range, Result, key};
use futures_util::future::try_join_all;
use testing::processes::clients::runtime;
use testing::processes::{Builder, Cluster, Role, until};

use super::{Place, cluster, has, keys};
use crate::DIFATO;

const ADVICE: &str = "`difato cluster finish-upgrade`";
const LONG: Duration = Duration::from_secs(600);

fn builder() -> Builder {
    Builder::new(DIFATO).application("coordination")
}

async fn raise_level(cluster: &Cluster) -> Result<()> {
    let operator = Coordination::connect(&cluster.folder.dir, Some(0))?;
    operator.raise_level(LEVEL, DEFAULT_CAPACITY).await?;
    operator.close().await;
    Ok(())
}

#[track_caller]
fn assert_refused<T>(result: Result<T>) {
    let error = result.err().expect("the call has succeeded");
    assert!(matches!(error, Error::UnfinishedUpgrade), "{error}");
    assert!(error.to_string().contains(ADVICE), "{error}");
    assert!(!error.may_have_happened() && !error.is_transient());
}

#[test]
fn u11_the_library_changes_nothing_below_level_5_and_works_once_it_is_raised() -> Result<()> {
    let small = builder().old_limits().set("max_payload_bytes", LARGE_MESSAGE_BYTES);
    for (builder, level) in [(small, None), (builder().level(4), Some(4))] {
        let cluster = builder.start();
        runtime().block_on(async {
            let service = Coordination::connect(&cluster.folder.dir, Some(1))?;
            assert_eq!(service.level().await?.map(|now| now.level), level);
            let space = service.space_unchecked("default");
            assert_refused(service.check_level().await);
            assert_refused(service.capacity().await);
            assert_refused(service.spaces().await);
            assert_refused(space.get(key!["a"]).await);
            assert_refused(space.list(Range::ALL).await);
            assert_refused(space.put(key!["a"], "1").await);
            assert_refused(space.grant_lease(None, LONG).await);
            assert_refused(space.lease(LONG).await);
            assert_refused(space.lock("a").await);
            assert_refused(space.wait(Batch::default()).await);
            assert_refused(space.watch(Range::ALL).await);
            assert_refused(space.watch(Range::ALL).after(1).await);
            assert!(space.query(&SpaceRequest::Show).await.is_none());
            assert!(space.query_any_age(Batch::default()).await.is_none());

            raise_level(&cluster).await?;
            assert_eq!(space.count(Range::ALL).await?, 0);
            let leases = space.request(SpaceRequest::Leases { after: None }).await?.answer?;
            assert_eq!(leases, coordination::Answer::Leases { leases: Vec::new(), more: false });
            space.lock("a").await?.release().await
        })?;
    }
    Ok(())
}

#[test]
fn u11_the_first_calls_of_a_connection_keep_their_order_while_it_asks_for_the_level() -> Result<()>
{
    let cluster = builder().level(4).start();
    runtime().block_on(async {
        raise_level(&cluster).await?;
        let space = Coordination::connect(&cluster.folder.dir, Some(1))?.space_unchecked("default");
        let puts = (0..20).map(|number| space.put(key!["a"], number.to_string()).into_future());
        let (before, written, after) = tokio::try_join!(
            biased;
            space.get(key!["a"]),
            try_join_all(puts),
            space.get(key!["a"]),
        )?;
        assert!(written.is_sorted_by_key(|put| put.revision));
        assert_eq!((before, after.map(|entry| entry.value)), (None, Some("19".into())));
        Ok(())
    })
}

#[test]
fn u11_the_check_of_the_level_orders_no_request() {
    let upgraded = builder().level(4).start();
    runtime().block_on(raise_level(&upgraded)).unwrap();
    for (cluster, queries_per_get) in [(upgraded, 2), (cluster(), 1)] {
        let place = Place { dir: cluster.folder.dir.clone(), space: "default".into() };
        place.command("put a 1").run().done();
        let counts = || (cluster.status(0).delivered, cluster.counter(0, "queries_answered"));
        // On a busy machine, a query may time out and be ordered.
        until("a short read costs only queries", || {
            let (delivered, queries) = counts();
            place.command("get a").run().done();
            counts() == (delivered, queries + queries_per_get)
        });
    }
}

#[test]
fn a_front_end_starts_only_once_the_upgrade_is_finished() {
    let cluster = builder().level(4).start();
    let place = Place { dir: cluster.folder.dir.clone(), space: "etcd".into() };
    let said = place.command("etcd --listen 127.0.0.1:0").run();
    assert!(said.code != Some(0) && said.to_string().contains(ADVICE), "{said}");

    runtime().block_on(raise_level(&cluster)).unwrap();
    keys::largest_values(&place.serve(""));
}

#[test]
fn a_front_end_that_has_started_before_its_servers_refuses_calls_until_the_upgrade_is_finished() {
    let mut cluster = builder().level(4).start();
    cluster.stop_all(Role::Guest);
    let etcd = Place { dir: cluster.folder.dir.clone(), space: "etcd".into() }.serve("");
    cluster.start_all(Role::Guest);
    let put = || etcd.begin("kv/put", "'key': <a>").next();
    until("a call names the remedy", || put().to_string().contains(ADVICE));
    until("the log names the remedy", || etcd.process.stderr().contains(ADVICE));
    has(&etcd.get("/health"), "'health': 'false'");

    runtime().block_on(raise_level(&cluster)).unwrap();
    has(&etcd.ask("kv/range", "'key': <a>"), "'kvs': null");
    etcd.put("a", "1");
}
