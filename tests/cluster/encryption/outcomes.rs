//! The library reports no claim that has ended (N7), and loses no write's outcome (L7).

use std::pin::pin;

use coordination_client::batch::{Executed, Outcome, Test};
use coordination_client::failure::Loss;
use coordination_client::{Batch, Delete, Error, Key, Lease, Put, Range, Space, key, lock_key};
use futures_util::future::{join_all, poll_immediate};
use testing::processes::PATIENCE;
use testing::processes::clients::runtime;
use tokio::time::timeout;

use super::{User, builder};

/// Lets a waiter get `key`, and ends its lease before it is polled again, as if it had slept.
async fn oversleep<T>(
    [own, other]: &[Space; 2],
    key: &Key,
    lease: &Lease,
    waiter: impl IntoFuture<Output = T>,
) -> T {
    other.put(key.clone(), "blocked").await.unwrap();
    let mut waiter = pin!(waiter.into_future());
    assert!(poll_immediate(&mut waiter).await.is_none());
    own.put(key!["follows the wait"], "").await.unwrap();
    other.delete(key).await.unwrap();
    // These round trips let the connection collect the grant, and acknowledge it.
    for _ in 0..5 {
        own.put(key!["follows the grant"], "").await.unwrap();
    }
    other.end_lease(lease.id()).await.unwrap();
    timeout(PATIENCE, waiter).await.unwrap()
}

fn take(key: Key) -> Batch {
    Batch::default().then(Delete { old: true, ..Delete::new(key) })
}

fn taken(done: &Executed) -> &[u8] {
    let [Outcome::Delete { old, .. }] = &done.outcome.outcomes[..] else { panic!("{done:?}") };
    &old[0].value
}

#[test]
fn n7_a_waiter_that_slept_through_the_end_of_its_lease_keeps_only_what_it_took() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    runtime().block_on(async {
        let spaces = [1, 2].map(|id| user.connect(id).space_unchecked("default"));
        let own = &spaces[0];
        let key = lock_key("job");
        let free = || Test::absent(&key);

        let lease = own.lease(None).await.unwrap();
        let error = oversleep(&spaces, &key, &lease, own.lock("job").lease(&lease)).await.err();
        assert!(matches!(error, Some(Error::LockLost(_) | Error::LeaseLost(_))), "{error:?}");

        let lease = own.lease(None).await.unwrap();
        let claim =
            Batch::default().when(free()).then(Put::new(key.clone(), "").leased(lease.id()));
        let result = oversleep(&spaces, &key, &lease, own.wait(claim).lease(&lease)).await;
        assert!(matches!(result, Err(Error::LeaseLost(Loss::Gone))), "{result:?}");

        let lease = own.lease(None).await.unwrap();
        own.put(key!["task"], "sweep").await.unwrap();
        let waiter = own.wait(take(key!["task"]).when(free())).lease(&lease);
        let result = oversleep(&spaces, &key, &lease, waiter).await;
        match own.get(key!["task"]).await.unwrap() {
            None => assert_eq!(taken(&result.unwrap()), b"sweep"),
            Some(_) => assert!(result.is_err(), "the entry has returned, and was handed over too"),
        }
    });
}

#[test]
fn l7_a_burst_of_takes_returns_every_large_entry() {
    const ENTRIES: i64 = 120;
    let value = |number: i64| vec![number as u8; 1_000_000];
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.open_etcd();
    runtime().block_on(async {
        let spaces = [1, 2].map(|id| user.connect(id).space_unchecked("etcd"));
        for number in 0..ENTRIES {
            spaces[0].put(key![number], value(number)).await.unwrap();
            // After short replies, a connection has many requests in flight.
            spaces[1].wait(Batch::default()).await.unwrap();
        }
        let take_one = async |number: i64| {
            let done = match number % 2 {
                0 => spaces[0].batch(take(key![number])).await,
                _ => spaces[1].wait(take(key![number])).await,
            };
            assert!(taken(&done.unwrap()) == value(number), "entry {number}");
        };
        join_all((0..ENTRIES).map(take_one)).await;
        assert_eq!(spaces[0].count(Range::ALL).await.unwrap(), 0);
    });
}
