//! Programs that run while their space gets a new key (S14, S15).

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use coordination::limits::HOLD_US;
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::batch::{Compare, Subject, Test};
use coordination_client::key_file::{self, KeyFile};
use coordination_client::raw::SpaceRequest;
use coordination_client::{Batch, Delete, Error, Put, Range, Refusal, Space, key};
use futures_util::future::{poll_immediate, try_join, try_join_all};
use futures_util::stream::{StreamExt, iter};
use shared_registers::cluster::Paths;
use testing::processes::clients::runtime;
use testing::processes::{Cluster, PATIENCE, until};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{User, assert_sentence, builder, holds};

type Checked = anyhow::Result<()>;

const PREPARE: &str = "space encrypt s --prepare --client 0";
const ENCRYPT: &str = "space encrypt s --client 0";

/// The operator of a new space `s`, and a user with client 3.
fn users(cluster: &Cluster, kind: &str) -> [User; 2] {
    let operator = User::of(cluster);
    operator.ok(&format!("space create s --users all {kind} --client 0"));
    let app = operator.export_to("app", "--id 3");
    [operator, app]
}

fn hand_out(operator: &User) {
    operator.ok(PREPARE);
    operator.export_to("app", "--id 3");
}

fn next_key(user: &User) -> Option<KeyFile> {
    KeyFile::load(&key_file::next_path(&Paths::new(&user.dir), "s"), "s").unwrap()
}

async fn as_operator(operator: &User, work: impl FnOnce(&User) + Send + 'static) -> Checked {
    let operator = User { dir: operator.dir.clone() };
    Ok(spawn_blocking(move || work(&operator)).await?)
}

fn replace_key(operator: &User) {
    hand_out(operator);
    operator.ok(ENCRYPT);
}

/// Converts the space, and stalls for this time within the first hold.
fn stall_in_hold(operator: &User, time: Duration) {
    hand_out(operator);
    let old = KeyFile::load(&operator.key_file("s"), "s").unwrap().and_then(|file| file.key);
    let new = next_key(operator).unwrap().key.unwrap();
    let checks = Cell::new(0);
    let check = || {
        if checks.replace(checks.get() + 1) == 1 {
            std::thread::sleep(time);
        }
        Ok(())
    };
    runtime().block_on(async {
        let service = operator.connect(0);
        let mut conversion = service.space_unchecked("s").begin_conversion(old, new).await.unwrap();
        conversion.run(|_, _| (), check).await.unwrap();
        service.close().await;
    });
    assert!(checks.get() > 1, "the conversion has not held the space");
    operator.ok(ENCRYPT);
}

fn check(app: &User, body: impl AsyncFnOnce(&Space) -> Checked) {
    runtime().block_on(async {
        let space = app.connect(3).space("s").await.unwrap();
        timeout(4 * PATIENCE, body(&space)).await.unwrap().unwrap();
    });
}

/// Repeats a step until one has begun after the end.
async fn repeat(has_ended: &Cell<bool>, step: impl AsyncFn(u64) -> Checked) -> Checked {
    for round in 0.. {
        let is_last = has_ended.get();
        step(round).await?;
        if is_last {
            break;
        }
    }
    Ok(())
}

/// Makes calls of every kind, and checks that each write runs once.
async fn keep_busy(space: &Space, has_ended: &Cell<bool>) -> Checked {
    let ordered = repeat(has_ended, async |round| {
        let puts = (0..20).map(|_| space.put(key!["ordered"], "v").into_future());
        assert!(try_join_all(puts).await?.is_sorted_by_key(|written| written.revision));
        assert_eq!(space.get(key!["ordered"]).await?.unwrap().version, 20 * (round + 1));
        Ok(())
    });
    let bundled = repeat(has_ended, async |round| {
        let put = SpaceRequest::Batch(Batch::default().then(Put::new(key!["bundled"], "v")));
        try_join_all((0..200).map(|_| space.request(put.clone()))).await?;
        assert_eq!(space.get(key!["bundled"]).await?.unwrap().version, 200 * (round + 1));
        Ok(())
    });
    space.put(key!["count"], "0").await?;
    let compared = repeat(has_ended, async |round| {
        let is = Test::new(key!["count"], Compare::Equal, Subject::Value(round.to_string().into()));
        let batch =
            Batch::default().when(is).then(Put::new(key!["count"], (round + 1).to_string()));
        assert!(space.batch(batch).await?.outcome.passed);
        Ok(())
    });
    let locked = repeat(has_ended, async |_| Ok(space.lock("busy").await?.release().await?));
    let waited = repeat(has_ended, async |round| {
        let done = space.wait(Batch::default().then(Put::new(key!["waited"], "v")));
        done.timeout(Duration::ZERO).await?;
        assert_eq!(space.get(key!["waited"]).await?.unwrap().version, round + 1);
        Ok(())
    });
    let watched = repeat(has_ended, async |_| Ok(space.watch(key!["count"]).await.map(drop)?));
    tokio::try_join!(ordered, bundled, compared, locked, waited, watched).map(drop)
}

/// Runs a program while its plain space gets four keys, one after another.
fn across_switches(program: impl AsyncFnOnce(&Space, &Cell<bool>) -> Checked) {
    let cluster = builder().start();
    let [operator, app] = users(&cluster, "--plain");
    check(&app, async |space| {
        let has_ended = Cell::new(false);
        let operate = async {
            for _ in 0..2 {
                as_operator(&operator, replace_key).await?;
            }
            // The second hold expires.
            for time in [HOLD_US / 3, HOLD_US * 2].map(Duration::from_micros) {
                as_operator(&operator, move |operator| stall_in_hold(operator, time)).await?;
            }
            has_ended.set(true);
            Ok(())
        };
        tokio::try_join!(program(space, &has_ended), operate)?;
        assert_eq!(space.key_id().await?.unwrap().counter, 4);
        Ok(())
    });
}

#[test]
fn s15_no_call_of_a_busy_program_fails_or_runs_twice() {
    across_switches(keep_busy);
}

#[test]
fn s15_calls_that_are_not_polled_hold_up_no_other() {
    across_switches(async |space, has_ended| {
        let step = async |round| {
            let mut stalled = space.put(key!["stalled"], "v").into_future();
            assert!(poll_immediate(&mut stalled).await.is_none());
            let mut reads = iter(0..16).map(|n| space.get(key![n]).into_future()).buffered(8);
            while let Some(read) = reads.next().await {
                read?;
                space.put(key!["k"], "v").await?;
            }
            stalled.await?;
            assert_eq!(space.get(key!["stalled"]).await?.unwrap().version, round + 1);
            Ok(())
        };
        repeat(has_ended, step).await
    });
}

#[test]
fn s15_queued_comparisons_keep_their_order_and_no_read_passes_them() {
    let cluster = builder().start();
    let [operator, app] = users(&cluster, "--encrypted");
    check(&app, async |space| {
        space.put(key!["count"], "0").await?;
        let count = |from: u64| {
            let is = Subject::Value(from.to_string().into());
            let batch = Batch::default().when(Test::new(key!["count"], Compare::Equal, is));
            space.batch(batch.then(Put::new(key!["count"], (from + 1).to_string())))
        };
        let has_ended = Cell::new(false);
        let program = repeat(&has_ended, async |round| {
            let end = 10 * (round + 1);
            let batches = try_join_all((10 * round..end).map(count));
            let (done, read) = try_join(batches, space.get(key!["count"]).into_future()).await?;
            assert!(done.iter().all(|it| it.outcome.passed));
            assert_eq!(read.unwrap().value, end.to_string());
            Ok(())
        });
        let operate = async {
            for time in [0, HOLD_US / 3, HOLD_US * 2].map(Duration::from_micros) {
                as_operator(&operator, move |operator| stall_in_hold(operator, time)).await?;
            }
            has_ended.set(true);
            Ok(())
        };
        tokio::try_join!(program, operate).map(drop)
    });
}

#[test]
fn s15_locks_leases_waits_and_watches_go_on() {
    let cluster = builder().start();
    let [operator, app] = users(&cluster, "--plain");
    check(&app, async |space| {
        for _ in 0..2 {
            let lock = space.lock("l").value("first").await?;
            let lease = space.lease(None).await?;
            let mut queued = space.lock("l").value("second").lease(&lease).into_future();
            let take =
                Batch::default().when(Test::exists(key!["job"])).then(Delete::new(key!["job"]));
            let mut taking = space.wait(take).lease(&lease).into_future();
            assert!(poll_immediate(&mut queued).await.is_none());
            assert!(poll_immediate(&mut taking).await.is_none());
            let mut watch = space.watch(key!["job"]).changes_only().await?;

            as_operator(&operator, replace_key).await?;
            // The first request after the switch is one of the session.
            space.lease(None).await?.end().await?;
            space.put(key!["job"], "work").await?;
            assert_eq!(watch.next().await?.new.unwrap().value, "work");
            taking.await?;
            assert!(lock.is_held() && lease.is_valid());
            assert!(space.batch(Batch::default().when(lock.test())).await?.outcome.passed);
            lock.release().await?;
            let second = queued.await?;
            assert_eq!(space.get(second.key().clone()).await?.unwrap().value, "second");
            second.release().await?;
        }
        Ok(())
    });
}

#[test]
fn s15_a_long_read_goes_on_or_begins_again() {
    let cluster = builder().start();
    let [operator, app] = users(&cluster, "--encrypted --bytes 64MiB --per-client 64MiB");
    check(&app, async |space| {
        for index in 0..60 {
            space.put(key![index], vec![7; 60_000]).await?;
        }
        let mut outdated = space.list(Range::ALL);
        assert!(outdated.next_page().await?.unwrap().entries.len() < 60);
        let mut whole = space.list(Range::ALL).into_future();
        assert!(poll_immediate(&mut whole).await.is_none());
        space.put(key![60], "v").await?;
        let mut current = space.list(Range::ALL);
        let first = current.next_page().await?.unwrap().entries.len();

        as_operator(&operator, replace_key).await?;
        assert_eq!(whole.await?.entries.len(), 61);
        assert_eq!(first + current.await?.entries.len(), 61);
        assert!(matches!(outdated.await, Err(Error::Refused(Refusal::TooOld { .. }))));
        Ok(())
    });
}

#[test]
fn s15_commands_keep_their_lock_and_their_wait() {
    let cluster = builder().start();
    let [operator, app] = users(&cluster, "--encrypted");
    let mut holder = app.command("lock --space s --ttl 1h l -- sleep 600").spawn();
    let mut taker = app.command("take --space s job").spawn();
    let entries = || operator.ok("get --all --count --space s");
    until("it holds the lock", || entries() == "1");
    replace_key(&operator);
    app.ok("put job v --space s");
    until("the job is taken", || taker.has_ended() && entries() == "1");
    assert!(!holder.has_ended(), "{}", holder.stderr());
}

#[test]
fn s14_a_client_that_has_switched_never_goes_back() {
    let cluster = builder().start();
    let [operator, app] = users(&cluster, "--encrypted");
    let thief = operator.export_to("thief", "--id 0");
    operator.script("difato client export --id 3 >first").done();
    operator.ok("put k genuine --space s");
    check(&app, async |space| {
        replace_key(&operator);
        assert_eq!(space.get(key!["k"]).await?.unwrap().value, "genuine");
        // The servers now answer as liars would who have the old key.
        thief.ok("space delete s --yes --client 0");
        thief.connect(0).create_space_with_stored_key("s", SpaceOptions::open_to(Who::All)).await?;
        thief.ok("put k forged --space s --client 0");
        assert!(matches!(space.get(key!["k"]).await, Err(Error::SpaceKey { .. })));
        Ok(())
    });
    assert_sentence(&app.script("difato client install first"), &["nothing was changed"]);
    app.fails("get k --space s", &["another key"]);
    fs::write(key_file::next_path(&Paths::new(&app.dir), "s"), "damaged").unwrap();
    app.fails("get k --space s", &["s.next is damaged"]);
    fs::remove_file(key_file::next_path(&Paths::new(&app.dir), "s")).unwrap();
    app.fails("get k --space s", &["outdated", "difato client export"]);
    operator.export_to("app", "--id 3");
    app.fails("get k --space s", &["another key"]);
    assert!(next_key(&app).is_none());
    assert!(key_file::used_keys(&Paths::new(&app.dir), "s").is_empty());
}

#[test]
fn s14_the_next_key_reaches_no_revoked_client() {
    let cluster = builder().start();
    let [operator, app] = users(&cluster, "--encrypted");
    let saved = operator.dir.with_file_name("cluster.keys");
    operator.script("difato cluster save-keys cluster.keys").done();
    hand_out(&operator);
    assert!(operator.ok("status").contains("save-keys"));
    let first = next_key(&app).unwrap();
    operator.script("difato cluster save-keys cluster.keys").done();
    assert!(holds(&saved, &*first.to_text()) && !holds(&saved, "s.next"));
    assert!(!operator.ok("status").contains("save-keys"));
    assert!(next_key(&operator.export_to("other", "--id 4 --spaces default")).is_none());
    operator.ok("client add");
    assert_eq!(next_key(&operator).unwrap().id, first.id);

    for change in ["rotate", "revoke"] {
        operator.ok(PREPARE);
        let said = operator.command(&format!("client {change} 4 --keep-space-keys")).run();
        assert!(said.stderr.contains("difato space encrypt s --prepare"), "{said}");
        assert!(next_key(&operator).is_none());
    }
    operator.ok(PREPARE);
    assert_sentence(&operator.script("difato client export --id 4 >unused"), &["revoked"]);
    operator.ok(ENCRYPT);
    assert_ne!(operator.key_id("s"), first.id);
    // The servers name another key than the withdrawn one, so the client does not take that.
    app.fails("put k v --space s", &["outdated", "difato client export"]);
    assert!(key_file::used_keys(&Paths::new(&app.dir), "s").is_empty());
    operator.export_to("app", "--id 3").ok("put k v --space s");
}
