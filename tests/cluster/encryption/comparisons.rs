//! Comparisons of encrypted values do not starve (S7). Each attempt is an ordered request, so the
//! servers' order number counts them.

use std::cell::Cell;
use std::thread;

use coordination_client::admin::SpaceChange;
use coordination_client::batch::{BatchOutcome, Compare, Get, Outcome, Subject, Test};
use coordination_client::raw::{Answer, SpaceRequest};
use coordination_client::{Batch, Put, Range, Space, key, secret};
use futures_util::future::join_all;
use testing::processes::Cluster;
use testing::processes::clients::runtime;

use super::{User, builder};
use crate::etcd::Etcd;

const WORKERS: u64 = 40;
const CALLS_PER_WORKER: u64 = 5;
/// Requests that open and close a connection, with room to spare.
const OTHER_REQUESTS: u64 = 10;

fn value(range: impl Into<Range>, compare: Compare, operand: impl ToString) -> Test {
    Test::new(range, compare, Subject::Value(operand.to_string().into()))
}

fn if_usage(compare: Compare, operand: impl ToString) -> Batch {
    Batch::default().when(value(key!["usage"], compare, operand))
}

/// How many requests were ordered during the work.
fn count_requests(cluster: &Cluster, work: impl FnOnce()) -> u64 {
    let delivered = || cluster.ids().map(|id| cluster.status(id).delivered.0).max().unwrap();
    let before = delivered();
    work();
    delivered() - before
}

/// Orders a batch as the etcd API does, without an order among the calls.
async fn request(space: &Space, batch: Batch) -> BatchOutcome {
    match space.request(SpaceRequest::Batch(batch)).await.unwrap().answer {
        Ok(Answer::Batch(done)) => done,
        other => panic!("{other:?}"),
    }
}

#[test]
fn forty_workers_of_one_client_need_one_attempt_for_each_call() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("put usage 0");
    let calls = WORKERS * CALLS_PER_WORKER;
    for in_order in [true, false] {
        let work = async {
            let space = user.connect(1).space_unchecked("default");
            let worker = async |number: u64| {
                for _ in 0..CALLS_PER_WORKER {
                    let put = Put::new(key!["usage"], number.to_string());
                    let batch = if_usage(Compare::Less, "limit").then(put);
                    assert!(match in_order {
                        true => space.batch(batch).await.unwrap().outcome.passed,
                        false => request(&space, batch).await.passed,
                    });
                }
            };
            join_all((0..WORKERS).map(worker)).await;
        };
        let requests = count_requests(&cluster, || runtime().block_on(work));
        // A read may be ordered, or may give an old value.
        assert!((calls..2 * calls).contains(&requests), "{requests} for {calls} calls");
    }

    let front_end = Etcd::start(user.dir.clone(), "etcd", "--client 2");
    front_end.put("usage", "0");
    let txn =
        "'compare': [{'key': <usage>, 'target': 'VALUE', 'result': 'LESS', 'value': <limit>}],
               'success': [{'request_put': {'key': <usage>, 'value': <1>}}]";
    let worker = || {
        for _ in 0..CALLS_PER_WORKER {
            assert_eq!(front_end.ask("kv/txn", txn)["succeeded"], true);
        }
    };
    let work = || thread::scope(|scope| (0..WORKERS).for_each(|_| drop(scope.spawn(worker))));
    let requests = count_requests(&cluster, work);
    assert!(requests <= 2 * calls + OTHER_REQUESTS, "{requests} for {calls} calls");
}

#[test]
fn chained_batches_see_each_other_in_their_order_although_a_rival_writes() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("put usage 0");
    user.ok("put open yes");
    runtime().block_on(async {
        let [space, rival] = [1, 2].map(|id| user.connect(id).space_unchecked("default"));
        // Of every three batches, one has a wrong guess, one counts up, and one is too late.
        let step = |number: u64| {
            let put = Put::new(key!["usage"], (number / 3 + 1).to_string());
            let mut batch = if_usage(Compare::Equal, number / 3).then(put);
            batch.tests.push(value(key!["open"], Compare::Equal, "yes"));
            batch.tests.extend(number.is_multiple_of(3).then(|| Test::absent(key!["open"])));
            space.batch(batch)
        };
        let disturb = async {
            for _ in 0..50 {
                rival.put(key!["open"], "yes").await.unwrap();
            }
        };
        let (results, ()) = tokio::join!(join_all((0..3 * WORKERS).map(step)), disturb);
        let results: Vec<_> = results.into_iter().map(Result::unwrap).collect();
        assert!(results.is_sorted_by_key(|it| it.revision));
        for (number, result) in results.iter().enumerate() {
            assert_eq!(result.outcome.passed, number % 3 == 1, "batch {number}");
        }
    });
    assert_eq!(user.ok("get usage"), WORKERS.to_string());
}

/// Compares a value that eight writers keep changing. Returns the number of their writes.
async fn read_busy_value(reader: &Space, writer: &Space, reads: u64) -> u64 {
    let writes = Cell::new(0);
    let is_done = Cell::new(false);
    let write = async |_| {
        while !is_done.get() {
            writes.set(writes.get() + 1);
            writer.put(key!["usage"], (writes.get() % 3).to_string()).await.unwrap();
        }
    };
    let read = async {
        for _ in 0..reads {
            let get = Get::new(key!["usage"]);
            let batch = if_usage(Compare::Equal, 0).then(get.clone()).otherwise(get);
            let done = request(reader, batch).await;
            let [Outcome::Get(found)] = &done.outcomes[..] else { panic!("{done:?}") };
            assert_eq!(done.passed, found.entries[0].value == "0");
        }
        is_done.set(true);
    };
    tokio::join!(join_all((0..8).map(write)), read);
    writes.get()
}

#[test]
fn a_comparison_that_only_reads_is_not_repeated_for_a_busy_value() {
    const READS: u64 = 50;
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space create forgetful --users all --client 0");
    runtime().block_on(async {
        let mut change = SpaceChange::default();
        change.history_bytes = Some(Some(0));
        user.connect(0).space_unchecked("forgetful").change(change).await.unwrap();
    });
    for (name, per_read) in [("default", 2), ("forgetful", 3)] {
        user.ok(&format!("put usage 0 --space {name}"));
        let mut writes = 0;
        let work = async {
            let [reader, writer] = [1, 2].map(|id| user.connect(id).space_unchecked(name));
            writes = read_busy_value(&reader, &writer, READS).await;
        };
        let requests = count_requests(&cluster, || runtime().block_on(work)) - writes;
        assert!(requests <= per_read * READS + OTHER_REQUESTS, "{requests} in {name}");
    }
}

#[test]
fn a_comparison_that_only_reads_has_the_result_or_the_refusal_of_a_plain_space() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space create plain --users all --plain --client 0");
    let under = |name: &str| Range::Under(key![name]);
    let tests = [
        value(key!["a", 1], Compare::Equal, "1"),
        value(key!["missing"], Compare::NotEqual, "1"),
        value(under("a"), Compare::Less, "2"),
        value(under("a"), Compare::Less, "3"),
        value(under("hidden"), Compare::Equal, "1"),
        value(under("hidden"), Compare::Equal, "2"),
        value(key!["hidden", 2], Compare::Equal, "1"),
        value(key!["secret"], Compare::Equal, "1"),
        Test::exists(under("a")),
        Test::absent(under("a")),
    ];
    runtime().block_on(async {
        let [owner, reader] = [1, 2].map(|id| user.connect(id));
        for space in ["plain", "default"].map(|name| owner.space_unchecked(name)) {
            space.put(key!["a", 1], "1").await.unwrap();
            space.put(key!["a", 2], "2").await.unwrap();
            space.put(key!["hidden", 1], "1").await.unwrap();
            space.put(key!["hidden", 2], "1").readers(&[1]).await.unwrap();
            space.put(key!["secret"], secret("1")).readers(&[2]).await.unwrap();
        }
        let run = async |name: &str, batch: &Batch| {
            let done = reader.space_unchecked(name).batch(batch.clone()).await;
            done.map(|it| (it.revision, it.outcome)).map_err(|error| error.to_string())
        };
        let at = |revision| Get { revision, ..Get::new(under("a")) };
        for outer in &tests {
            for inner in &tests {
                let nested = Batch::default().when(inner.clone()).then(at(None));
                let batch = Batch::default()
                    .when(outer.clone())
                    .then(nested.clone().otherwise(at(Some(2))))
                    .then(Batch::default().when(outer.clone()))
                    .otherwise(at(None))
                    .otherwise(nested.otherwise(at(Some(99))));
                assert_eq!(run("default", &batch).await, run("plain", &batch).await, "{batch:?}");
            }
        }
    });
}
