//! The crate `etcd-client`, which alone uses the lock and election services.
//!
//! `test_rust.py` runs these tests one at a time, with two URLs of one space in `ENDPOINTS`.

use std::fmt::Debug;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use etcd_client::*;

fn endpoint(index: usize) -> String {
    let urls = std::env::var("ENDPOINTS").expect("run these tests with .ci/etcd");
    urls.split(',').nth(index).unwrap().into()
}

async fn connect(index: usize) -> Client {
    Client::connect([endpoint(index)], None).await.unwrap()
}

async fn put(client: &mut Client, key: &str, value: &str) -> i64 {
    client.put(key, value, None).await.unwrap().header().unwrap().revision()
}

async fn lease(client: &mut Client) -> i64 {
    client.lease_grant(600, None).await.unwrap().id()
}

/// Waits until `count` keys have the prefix.
async fn until_keys(client: &mut Client, prefix: &str, count: i64) {
    let options = Some(GetOptions::new().with_prefix().with_count_only());
    while client.get(prefix, options.clone()).await.unwrap().count() != count {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn lock(mut client: Client, name: &str, lease: i64) -> Result<LockResponse, Error> {
    client.lock(name, Some(LockOptions::new().with_lease(lease))).await
}

async fn next(stream: &mut WatchStream) -> WatchResponse {
    stream.message().await.unwrap().unwrap()
}

#[track_caller]
fn refused(result: Result<impl Debug, Error>, code: i32, text: &str) {
    let Err(Error::GRpcStatus(status)) = result else { panic!("not refused: {result:?}") };
    assert_eq!((status.code() as i32, status.message()), (code, text));
}

#[tokio::test]
async fn pages_show_one_revision_until_it_is_compacted() -> Result<()> {
    let mut client = connect(0).await;
    let puts: Vec<_> = (0..5).map(|i| TxnOp::put(format!("page/{i}"), "old", None)).collect();
    let revision = client.txn(Txn::new().and_then(puts)).await?.header().unwrap().revision();
    let all = DeleteOptions::new().with_prefix().with_prev_key();
    let deleted = client.delete("page/", Some(all)).await?;
    assert_eq!(deleted.deleted(), 5);
    client.compact(revision, None).await?;

    let options = Some(GetOptions::new().with_range("page0").with_limit(2).with_revision(revision));
    let (mut from, mut keys) = (b"page/".to_vec(), Vec::new());
    for left in [5, 3, 1] {
        let page = client.get(from, options.clone()).await?;
        assert_eq!((page.count(), page.more()), (left, left > 2));
        assert_eq!(page.header().unwrap().revision(), revision + 1);
        keys.extend(page.kvs().iter().map(|entry| entry.key().to_vec()));
        from = [keys.last().unwrap(), &b"\0"[..]].concat();
    }
    assert_eq!(keys, deleted.prev_kvs().iter().map(KeyValue::key).collect::<Vec<_>>());

    client.compact(revision + 1, None).await?;
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    refused(client.get("page/", options).await, 11, compacted);
    Ok(())
}

#[tokio::test]
async fn a_transaction_is_atomic_and_each_answer_has_its_revision() -> Result<()> {
    let mut client = connect(0).await;
    let before = put(&mut client, "txn", "1").await;
    let unknown = Some(PutOptions::new().with_lease(404));
    let bad = Txn::new().and_then([TxnOp::delete("txn", None), TxnOp::put("other", "", unknown)]);
    refused(client.txn(bad).await, 5, "etcdserver: requested lease not found");

    let get = || TxnOp::get("txn", None);
    let update = Txn::new()
        .when([Compare::mod_revision("txn", CompareOp::Equal, before)])
        .and_then([get(), TxnOp::put("txn", "2", None), get()]);
    let answers = client.txn(update.clone()).await?.op_responses();
    let [TxnOpResponse::Get(old), TxnOpResponse::Put(new), TxnOpResponse::Get(read)] = &answers[..]
    else {
        panic!("{answers:?}")
    };
    let revisions = [old.header(), new.header(), read.header()].map(|h| h.unwrap().revision());
    assert_eq!(revisions, [before, before + 1, before + 1]);
    assert_eq!([old.kvs()[0].value(), read.kvs()[0].value()], [b"1", b"2"]);
    assert!(!client.txn(update).await?.succeeded());

    let large = client.put("txn", vec![0; 1_600_000], None).await;
    refused(large, 3, "etcdserver: request is too large");
    Ok(())
}

#[tokio::test]
async fn one_stream_carries_several_watches_and_outlives_its_sender() -> Result<()> {
    let (mut client, mut other) = (connect(0).await, connect(1).await);
    let mut stream = client.watch("watch", None).await?;
    let chosen = Some(WatchOptions::new().with_watch_id(7).with_prev_key());
    stream.watch("watch", chosen.clone()).await?;
    stream.watch("watch", chosen).await?;
    stream.watch("z", Some(WatchOptions::new().with_range("a"))).await?;
    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    for (id, reason) in [(0, ""), (7, ""), (-1, duplicate), (-1, "mvcc: watcher range is empty")] {
        let answer = next(&mut stream).await;
        assert_eq!((answer.watch_id(), answer.cancel_reason()), (id, reason));
        assert_eq!((answer.created(), answer.canceled()), (true, id < 0));
    }
    stream.cancel(99).await?;
    stream.cancel(0).await?;
    let answer = next(&mut stream).await;
    assert_eq!((answer.watch_id(), answer.canceled()), (0, true));

    put(&mut other, "watch", "1").await;
    assert_eq!(next(&mut stream).await.watch_id(), 7);
    let revision = put(&mut client, "unwatched", "").await;
    stream.request_progress().await?;
    let answer = next(&mut stream).await;
    assert_eq!((answer.watch_id(), answer.header().unwrap().revision()), (-1, revision));

    let (sender, mut answers) = stream.split();
    drop(sender);
    other.delete("watch", None).await?;
    let answer = answers.message().await?.unwrap();
    assert_eq!(answer.events()[0].event_type(), EventType::Delete);
    assert_eq!(answer.events()[0].prev_kv().unwrap().value(), b"1");
    Ok(())
}

#[tokio::test]
async fn one_connection_carries_hundreds_of_streams() -> Result<()> {
    let mut client = connect(0).await;
    let mut streams = Vec::new();
    for _ in 0..260 {
        streams.push(client.watch("many", None).await?);
    }
    for stream in &mut streams {
        assert!(next(stream).await.created());
    }
    let revision = put(&mut client, "many", "").await;
    for stream in &mut streams {
        assert_eq!(next(stream).await.events()[0].kv().unwrap().mod_revision(), revision);
    }
    Ok(())
}

#[tokio::test]
async fn a_lease_with_a_chosen_id_works_at_another_endpoint() -> Result<()> {
    let (mut client, mut other) = (connect(0).await, connect(1).await);
    let chosen = Some(LeaseGrantOptions::new().with_id(77));
    assert_eq!(client.lease_grant(600, chosen.clone()).await?.id(), 77);
    refused(other.lease_grant(600, chosen).await, 9, "etcdserver: lease already exists");
    refused(other.lease_grant(9_000_000_001, None).await, 11, "etcdserver: too large lease TTL");
    assert!(other.leases().await?.leases().iter().any(|lease| lease.id() == 77));

    let (mut keeper, mut renewals) = other.lease_keep_alive(77).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 600);
    other.lease_revoke(77).await?;
    until_keys(&mut client, "nothing", 0).await; // A member of etcd catches up with a read.
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 0);
    assert_eq!(client.lease_time_to_live(77, None).await?.ttl(), -1);
    Ok(())
}

#[tokio::test]
async fn a_lock_skips_waiters_that_gave_up_or_lost_their_lease() -> Result<()> {
    let (mut client, other) = (connect(0).await, connect(1).await);
    refused(lock(client.clone(), "lock", 404).await, 2, "etcdserver: requested lease not found");
    let id = lease(&mut client).await;
    let key = format!("lock/{id:x}");
    for _ in 0..2 {
        assert_eq!(lock(client.clone(), "lock", id).await?.key(), key.as_bytes());
    }
    let lost = lease(&mut client).await;
    let expired = tokio::spawn(lock(other.clone(), "lock", lost));
    let impatient = tokio::spawn(lock(other.clone(), "lock", lease(&mut client).await));
    until_keys(&mut client, "lock/", 3).await;
    let patient = tokio::spawn(lock(other, "lock", lease(&mut client).await));
    until_keys(&mut client, "lock/", 4).await;
    impatient.abort();
    client.lease_revoke(lost).await?;
    until_keys(&mut client, "lock/", 2).await;

    let released = client.unlock(key).await?.header().unwrap().revision();
    assert!(patient.await??.header().unwrap().revision() >= released);
    // etcd 3.4.23 itself tells this waiter that it holds the lock.
    if std::env::var_os("DIFATO_DIR").is_some() {
        refused(expired.await?, 2, "mutex: session is expired");
    }
    Ok(())
}

#[tokio::test]
async fn a_long_queue_gets_the_lock_one_by_one() -> Result<()> {
    let (mut client, mut queue) = (connect(0).await, Vec::new());
    for length in 1..=24 {
        queue.push(tokio::spawn(lock(client.clone(), "long", lease(&mut client).await)));
        until_keys(&mut client, "long/", length).await;
    }
    queue.remove(12).abort();
    let mut released = 0;
    for waiter in queue {
        let held = waiter.await??;
        assert!(held.header().unwrap().revision() >= released);
        released = client.unlock(held.key()).await?.header().unwrap().revision();
    }
    Ok(())
}

#[tokio::test]
async fn the_lock_service_and_etcdctl_exclude_each_other() -> Result<()> {
    let mut client = connect(0).await;
    let first = lock(client.clone(), "mixed", lease(&mut client).await).await?;
    let url = format!("--endpoints={}", endpoint(1));
    let mut command = Command::new("etcdctl");
    command.args([&url, "lock", "mixed", "--", "etcdctl", &url, "put", "turn", "etcdctl"]);
    let second = std::thread::spawn(move || command.output());
    until_keys(&mut client, "mixed/", 2).await;
    let third = tokio::spawn(lock(client.clone(), "mixed", lease(&mut client).await));
    until_keys(&mut client, "mixed/", 3).await;

    put(&mut client, "turn", "first").await;
    client.unlock(first.key()).await?;
    third.await??;
    assert_eq!(client.get("turn", None).await?.kvs()[0].value(), b"etcdctl");
    let output = second.join().unwrap()?;
    assert!(output.status.success(), "{output:?}");
    Ok(())
}

#[tokio::test]
async fn an_observer_sees_each_leader_and_value() -> Result<()> {
    let (mut client, mut other) = (connect(0).await, connect(1).await);
    refused(client.leader("vote").await, 2, "election: no leader");
    let leases = [lease(&mut client).await, lease(&mut other).await];
    let leader = client.campaign("vote", "a", leases[0]).await?.take_leader().unwrap();
    assert_eq!((leader.name_str()?, leader.lease()), ("vote", leases[0]));
    assert_eq!(other.leader("vote").await?.kv().unwrap().create_revision(), leader.rev());
    let mut observer = other.observe("vote").await?;
    let mut seen = async || observer.message().await.unwrap().unwrap().take_kv().unwrap();
    assert_eq!(seen().await.value(), b"a");

    let rival = tokio::spawn(async move { other.campaign("vote", "c", leases[1]).await });
    until_keys(&mut client, "vote/", 2).await;
    let as_leader = Some(ProclaimOptions::new().with_leader(leader.clone()));
    client.proclaim("b", as_leader.clone()).await?;
    assert_eq!(seen().await.value(), b"b");
    assert!(!rival.is_finished());

    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    assert_eq!(seen().await.key(), rival.await??.leader().unwrap().key());
    refused(client.proclaim("late", as_leader).await, 2, "election: not leader");
    Ok(())
}
