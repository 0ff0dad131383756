//! What the library does differently in an encrypted space: comparisons, sizes and imports.

use coordination::{ImportedChange, ImportedVersion};
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::batch::{Compare, Get, Outcome, Subject, Test};
use coordination_client::{Batch, Delete, Error, Key, Put, Range, Refusal, Space, key, pattern};
use futures_util::future::try_join_all;
use testing::processes::PATIENCE;
use testing::processes::clients::runtime;
use tokio::time::timeout;

use super::{PASSWORD, User, builder, servers_have_seen};
use crate::coordination_library::abandon;

type Checked = anyhow::Result<()>;

fn value_is(range: impl Into<Range>, compare: Compare, value: impl ToString) -> Batch {
    Batch::default().when(Test::new(range, compare, Subject::Value(value.to_string().into())))
}

/// Runs a check in the space `default`, as two clients.
fn check(body: impl AsyncFnOnce(&[Space; 2]) -> Checked) {
    let cluster = builder().start();
    runtime().block_on(async {
        let spaces = [0, 1].map(|id| User::of(&cluster).connect(id).space_unchecked("default"));
        timeout(2 * PATIENCE, body(&spaces)).await.unwrap().unwrap();
    });
    assert!(!servers_have_seen(&cluster, PASSWORD));
}

#[test]
fn values_are_compared_and_limited_as_in_a_plain_space() {
    check(async |[space, _]| {
        comparisons(space).await?;
        let options = SpaceOptions::open_to(Who::All);
        the_largest_entry(space, &space.coordination().create_plain_space("plain", options).await?)
            .await
    });
}

#[test]
fn a_wait_for_a_value_is_served() {
    check(waits_on_values);
}

#[test]
fn a_dropped_wait_gives_back_an_entry_that_still_opens() {
    check(a_dropped_wait);
}

#[test]
fn later_requests_stay_behind_a_batch_that_compares() {
    check(later_requests_stay_behind);
}

#[test]
fn an_import_is_encrypted() {
    check(an_import);
}

async fn comparisons(space: &Space) -> Checked {
    use Compare::{Equal, Greater, Less, NotEqual};
    // They fill several pages, and the last one differs.
    let (usual, last) = (PASSWORD.repeat(2000), "z");
    for number in 0..60 {
        space.put(key!["n", number], usual.clone()).await?;
    }
    let passes = async |batch| space.batch(batch).await.map(|it| it.outcome.passed);
    assert!(passes(value_is(pattern!["n", any], Equal, &usual)).await?);
    space.put(key!["n", 60], last).await?;
    for (compare, value, expected) in [
        (Equal, &usual[..], false),
        (NotEqual, last, false),
        (NotEqual, "", true),
        (Greater, PASSWORD, true),
        (Less, last, false),
        (Less, "zz", true),
    ] {
        assert_eq!(passes(value_is(pattern!["n", any], compare, value)).await?, expected);
    }
    space.put(key!["empty"], "").await?;
    assert!(passes(value_is(key!["empty"], Equal, "")).await?);
    assert!(!passes(value_is(key!["missing"], Equal, "")).await?);
    let inner = value_is(key!["n", 60], Equal, last).then(Put::new(key!["nested"], PASSWORD));
    space.batch(value_is(key!["empty"], Equal, "x").otherwise(inner)).await?;
    assert_eq!(space.get(key!["nested"]).await?.unwrap().value, PASSWORD);
    Ok(())
}

async fn waits_on_values([a, b]: &[Space; 2]) -> Checked {
    let (state, lease) = (key!["state"], b.lease(20 * PATIENCE).await?);
    a.put(state.clone(), "starting").await?;
    let ready = || value_is(&state, Compare::Equal, PASSWORD);
    let waiting = b.wait(ready().then(Get::new(&state))).lease(&lease);
    let writing = async {
        for value in ["still starting", "nearly", PASSWORD] {
            a.put(state.clone(), value).await?;
        }
        Ok(())
    };
    let (mut done, ()) = tokio::try_join!(waiting, writing)?;
    let Some(Outcome::Get(found)) = done.outcome.outcomes.pop() else { panic!("it has read") };
    assert_eq!(found.entries[0].value, PASSWORD);
    Ok(())
}

async fn a_dropped_wait([a, b]: &[Space; 2]) -> Checked {
    let (job, lease) = (key!["job"], b.lease(20 * PATIENCE).await?);
    let take =
        Batch::default().when(Test::exists(&job)).then(Delete { old: true, ..Delete::new(&job) });
    abandon(b.wait(take).lease(&lease), b.put(job.clone(), PASSWORD)).await;
    a.wait(value_is(&job, Compare::Equal, PASSWORD)).await?;
    assert_eq!(a.get(job).await?.unwrap().value, PASSWORD);
    Ok(())
}

/// A batch that compares takes several round trips, and is repeated while `b` writes.
async fn later_requests_stay_behind([a, b]: &[Space; 2]) -> Checked {
    for round in 0..20 {
        let key = key![round];
        a.put(key.clone(), "old").await?;
        let swap = value_is(&key, Compare::NotEqual, "later").then(Put::new(key!["swap"], ""));
        let (swapped, _, later, read) = tokio::try_join!(
            biased;
            a.batch(swap),
            b.put(key.clone(), "other").into_future(),
            a.put(key!["swap"], "later").into_future(),
            a.get(key!["swap"]),
        )?;
        assert!(swapped.outcome.passed && swapped.revision < later.revision);
        assert_eq!(read.unwrap().value, "later");
    }
    Ok(())
}

/// The limit is the same as in a plain space.
async fn the_largest_entry(encrypted: &Space, plain: &Space) -> Checked {
    let fits = async |space: &Space, size| match space.put(key![1], vec![7; size]).await {
        Err(Error::Refused(Refusal::TooLarge(..))) => Ok(false),
        done => done.map(|_| true),
    };
    let mut largest = 0;
    for bit in (0..21).rev() {
        largest += usize::from(fits(plain, largest + (1 << bit)).await?) << bit;
    }
    assert!(fits(encrypted, largest).await? && !fits(encrypted, largest + 1).await?);
    assert_eq!(encrypted.get(key![1]).await?.unwrap().value, vec![7; largest]);
    Ok(())
}

async fn an_import([a, b]: &[Space; 2]) -> Checked {
    let change = |key: Key, revision, value: &'static str| {
        let new = ImportedVersion { value: value.into(), created: 5, version: 1, lease: None };
        ImportedChange { key, revision, new: Some(new) }
    };
    let mut import = a.import(1).await?;
    import.add(change(key!["k"], 5, "first")).await?;
    import.add(change(key!["k"], 6, PASSWORD)).await?;
    import.finish(6, Vec::new()).await?;
    assert_eq!(b.get(key!["k"]).await?.unwrap().value, PASSWORD);
    assert_eq!(b.list(Range::ALL).at(5).await?.entries[0].value, "first");
    Ok(())
}

#[test]
fn sixteen_clients_count_one_key_up_by_comparing_its_value() {
    const EACH: u32 = 8;
    let cluster = builder().start();
    let (user, counter) = (User::of(&cluster), key!["counter"]);
    user.ok("put counter 0");
    let count = async |client| {
        let (space, mut added) = (user.connect(client).space("default").await?, 0);
        while added < EACH {
            let old: u32 =
                str::from_utf8(&space.get(counter.clone()).await?.unwrap().value)?.parse()?;
            let put = Put::new(counter.clone(), (old + 1).to_string());
            let done = space.batch(value_is(&counter, Compare::Equal, old).then(put)).await?;
            added += u32::from(done.outcome.passed);
        }
        Checked::Ok(())
    };
    runtime().block_on(async {
        timeout(4 * PATIENCE, try_join_all((1..=16).map(count))).await.unwrap().unwrap()
    });
    assert_eq!(user.ok("get counter --client 0"), (16 * EACH).to_string());
}
