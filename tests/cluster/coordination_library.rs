//! Tests the coordination library and its examples against real processes.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::batch::Test;
use coordination_client::calls::Position;
use coordination_client::failure::Loss;
use coordination_client::{
    Batch, Config, Coordination, Error, Key, Put, Range, Refusal, Space, Watch, key, limits,
    lock_key, pattern, secret,
};
use nix::sys::signal::Signal;
use testing::processes::clients::runtime;
use testing::processes::command::{CommandLine, Running};
use testing::processes::{Builder, Cluster, PATIENCE, Role, path, until};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::DIFATO;

type Checked = anyhow::Result<()>;

/// A lease that no load on the machine makes run out.
const LONG: Duration = Duration::from_secs(600);
const BRIEF: Duration = Duration::from_millis(50);

fn builder() -> Builder {
    Builder::new(DIFATO).application("coordination").clients(12)
}

fn connect(cluster: &Cluster, client: u32) -> Coordination {
    connect_with(cluster, client, LONG, 3 * PATIENCE)
}

fn connect_with(cluster: &Cluster, client: u32, ttl: Duration, deadline: Duration) -> Coordination {
    let config = Config::load(&cluster.folder.dir, Some(client)).unwrap();
    Coordination::with_config(config.default_lease(ttl).deadline(deadline)).unwrap()
}

async fn create(service: &Coordination, name: &str, encrypted: bool) -> Result<Space, Error> {
    let options = SpaceOptions::open_to(Who::All);
    if encrypted {
        service.create_space(name, options).await
    } else {
        service.create_plain_space(name, options).await
    }
}

/// Runs a check in a new space, as two clients.
async fn check(
    (clients, encrypted): &([Coordination; 2], bool),
    name: &str,
    body: impl AsyncFnOnce(&Space, &Space) -> Checked,
) {
    let a = create(&clients[0], name, *encrypted).await.unwrap();
    assert_eq!(a.is_encrypted().unwrap(), *encrypted);
    let b = clients[1].space(name).await.unwrap();
    timeout(4 * PATIENCE, body(&a, &b)).await.expect(name).expect(name);
}

#[test]
fn the_library_serves_every_use() {
    serves_every_use(&builder().start(), false);
}

#[test]
fn the_library_serves_every_use_in_encrypted_spaces() {
    serves_every_use(&builder().encrypted().start(), true);
}

fn serves_every_use(cluster: &Cluster, encrypted: bool) {
    runtime().block_on(async {
        let clients = ([0, 1].map(|id| connect(cluster, id)), encrypted);
        check(&clients, "entries", entries).await;
        check(&clients, "secrets", secrets).await;
        check(&clients, "tuples", tuples).await;
        check(&clients, "dropped", dropped_futures).await;
        check(&clients, "watches", watches).await;
        check(&clients, "slow", a_slow_reader).await;
        check(&clients, "locks", locks).await;
        check(&clients, "cancelled", cancelled_waits).await;
        check(&clients, "replaced", a_replaced_space).await;
        check(&clients, "overwritten", an_overwritten_lock).await;
        check(&clients, "many", many_locks).await;
        check(&clients, "contest", a_contested_lock).await;
        check(&clients, "flood", a_flood).await;
        check(&clients, "closing", closing).await;
        assert!(connect(cluster, 1).spaces().await.unwrap().iter().any(|it| it.name == "locks"));
    });
}

async fn entries(a: &Space, b: &Space) -> Checked {
    // They need more than one page of a large reply.
    for number in 0..60 {
        a.put(key!["n", number], vec![7; 60_000]).await?;
    }
    let mut pages = b.list(pattern!["n", any]).backwards().limit(58);
    let mut read = pages.next_page().await?.unwrap();
    assert!(read.entries.len() < 58);
    let deleted = a.delete(Range::ALL).await?;
    read.entries.extend(pages.await?.entries);
    assert!(read.entries.into_iter().map(|it| it.key).eq((2..60).rev().map(|n| key!["n", n])));
    assert_eq!((deleted.count, b.count(Range::ALL).await?), (60, 0));
    assert_eq!(b.list(Range::ALL).at(read.revision).count().await?, 60);
    assert_eq!(
        b.changes(Range::ALL, Position::after(read.revision), false).await?.events.len(),
        60
    );
    a.forget(deleted.revision).await?;
    let too_old = b.list(Range::ALL).at(2).await;
    assert!(matches!(too_old, Err(Error::Refused(Refusal::TooOld { .. }))));
    for size in [70_000, 3 << 20] {
        let error = a.put(key![1], vec![0; size]).await.unwrap_err();
        assert!(matches!(error, Error::Refused(Refusal::TooLarge(..))), "{error}");
    }
    assert_eq!(a.grant_lease(Some(7), BRIEF).await?.ttl_ms, 5000);
    Ok(())
}

async fn secrets(a: &Space, b: &Space) -> Checked {
    a.put(key!["shared"], secret("hunter2")).readers(&[1]).await?;
    assert_eq!(b.get_secret(key!["shared"]).await?.unwrap().expose(), b"hunter2");
    a.put(key!["own"], secret("mine")).await?;
    assert!(matches!(b.get(key!["own"]).await, Err(Error::Refused(Refusal::Denied { .. }))));
    let put = b.put(key!["here"], secret("x")).readers(&[0]).operation()?;
    b.batch(Batch::default().then(Put { key: key!["there"], ..put })).await?;
    assert!(matches!(a.get_secret(key!["there"]).await, Err(Error::BadSecret { writer: 1, .. })));
    Ok(())
}

async fn tuples(space: &Space, other: &Space) -> Checked {
    let (a, b, any) = (space.tuples(), other.tuples(), || pattern!["t", any]);
    a.clone().readers(&[]).out(key!["t", 0]).await?;
    assert!(matches!(b.rd(any()).timeout(BRIEF).await, Err(Error::TimedOut(_))));
    assert!(!b.cas(any(), key!["t", 9]).await?);
    assert_eq!(b.replace(any(), key!["t", 9]).await?, None);
    assert_eq!(tokio::try_join!(b.in_(any()), a.out(key!["t", 1]))?.0, key!["t", 1]);
    assert_eq!(a.replace(any(), key!["t", 2]).await?, Some(key!["t", 0]));
    a.out(key!["t", 2]).await?;
    assert_eq!(b.rd(key!["t", 2]).await?, key!["t", 2]);
    assert_eq!(b.rd_all(any()).await?, [key!["t", 2], key!["t", 2]]);
    assert_eq!(b.inp(any()).await?, Some(key!["t", 2]));
    let lease = other.lease(LONG).await?;
    let (_, all) =
        tokio::try_join!(b.lease(&lease).cas_wait(any(), key!["t", 3]), a.in_all(any()))?;
    assert_eq!((all.len(), a.rdp(any()).await?), (1, Some(key!["t", 3])));
    lease.end().await?;
    assert_eq!(a.rdp(any()).await?, None);
    Ok(())
}

/// Polls a future once, which sends its request, and drops it after `meanwhile`.
pub(crate) async fn abandon(future: impl IntoFuture, meanwhile: impl IntoFuture) {
    let mut future = Box::pin(future.into_future());
    let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
    assert!(future.as_mut().poll(context).is_pending());
    meanwhile.await;
}

async fn dropped_futures(a: &Space, b: &Space) -> Checked {
    let (lease, tuples) = (b.lease(LONG).await?, b.tuples());
    abandon(tuples.in_(key![1]).lease(&lease), tuples.out(key![1])).await;
    a.tuples().rd(key![1]).await?;
    abandon(tuples.in_(key![1]).lease(&lease), b.info()).await;
    a.tuples().in_(key![1]).await?;
    assert_eq!(a.count(Range::ALL).await?, 0);

    abandon(b.lock("l").lease(&lease), b.info()).await;
    let held = a.lock("l").await?;
    abandon(b.lock("l").lease(&lease), held.release()).await;
    abandon(b.lock("l").lease(&lease).try_now(), b.info()).await;
    a.lock("l").await?.release().await?;
    assert!(lease.is_valid());
    Ok(())
}

async fn keys(watch: &mut Watch, count: usize) -> Vec<Key> {
    let mut keys = Vec::new();
    while keys.len() < count {
        keys.push(timeout(2 * PATIENCE, watch.next()).await.unwrap().unwrap().key);
    }
    keys
}

async fn watches(a: &Space, b: &Space) -> Checked {
    let first = a.put(key![1], "old").await?.revision;
    let mut all = b.watch(Range::ALL).await?;
    a.put(key![1], "new").await?;
    let mut past = b.watch(key![1]).after(first).old().await?;
    assert_eq!(past.next().await?.old.unwrap().value, "old");
    let [shared] = &a.leases().await?[..] else { panic!("watches share one lease") };
    a.end_lease(shared.number).await?;
    let last = a.put(key![2], "").await?.revision;
    assert_eq!(keys(&mut all, 3).await, [key![1], key![1], key![2]]);
    a.forget(last).await?;
    let too_old = b.watch(Range::ALL).after(1).await;
    assert!(matches!(too_old, Err(Error::Refused(Refusal::TooOld { .. }))));
    a.coordination().delete_space(a.name()).await?;
    assert!(matches!(all.next().await, Err(Error::Refused(Refusal::NoSpace(_)))));
    Ok(())
}

/// Each revision is larger than a page, and together they exceed the buffer of a watch.
async fn a_slow_reader(a: &Space, b: &Space) -> Checked {
    let watch = || b.watch(Range::ALL).changes_only();
    let (mut prompt, mut slow, mut too_slow) = (watch().await?, watch().await?, watch().await?);
    let (mut last, mut seen) = (0, Vec::new());
    for round in 0..12 {
        let then = (0..8).map(|n| Put::new(key![round * 8 + n], vec![0; 60_000]).into()).collect();
        last = a.batch(Batch { then, ..Batch::default() }).await?.revision;
        seen.extend(keys(&mut prompt, 8).await);
    }
    assert!(seen.iter().cloned().eq((0..96).map(|n| key![n])));
    let mut late = Vec::new();
    while late.len() < seen.len() {
        let whole = slow.next_revisions().await?;
        late.extend(whole.events.into_iter().map(|event| event.key));
        assert_eq!(late.len() as u64, (whole.complete - 1) * 8);
    }
    assert_eq!(late, seen);
    a.forget(last).await?;
    while too_slow.next().await.is_ok() {}
    assert!(matches!(too_slow.next().await, Err(Error::Refused(Refusal::TooOld { .. }))));
    Ok(())
}

async fn locks(a: &Space, b: &Space) -> Checked {
    let first = a.lock("l").ttl(LONG).value("me").timeout(Duration::ZERO).await?;
    let entry = b.get(lock_key("l")).await?.unwrap();
    assert_eq!((entry.created, &entry.value[..]), (first.token(), &b"me"[..]));
    assert!(b.lock("l").shared(2).try_now().await?.is_none());
    assert!(matches!(b.lock("l").timeout(BRIEF).await, Err(Error::TimedOut(_))));
    b.delete(lock_key("l")).await?;
    assert!(matches!(first.lost().await, Error::LockLost(_)) && !first.is_held());

    let second = b.lock("l").ttl(LONG).await?;
    assert!(!a.batch(Batch::default().when(first.test())).await?.outcome.passed);
    first.release().await?;
    assert!(a.batch(Batch::default().when(second.test())).await?.outcome.passed);
    a.end_lease(second.lease().id()).await?;
    second.lost().await;

    let shared = || a.lock("l").ttl(LONG).shared(2);
    let (one, two) = (shared().await?, shared().await?);
    assert!(shared().try_now().await?.is_none() && b.lock("l").try_now().await?.is_none());
    drop(one);
    assert!(shared().try_now().await?.unwrap().token() > two.token());
    Ok(())
}

async fn cancelled_waits(a: &Space, b: &Space) -> Checked {
    let lease = b.lease(LONG).await?;
    let take = || b.tuples().in_(key![1]).lease(&lease).cancel_on(async {});
    assert!(matches!(take().await, Err(Error::Cancelled)));
    a.tuples().out(key![1]).await?;
    assert_eq!(take().await?, key![1], "its delete was in flight");
    Ok(())
}

async fn a_replaced_space(a: &Space, b: &Space) -> Checked {
    let (mut watch, old) = (b.watch(key![1]).await?, b.lock("l").await?);
    a.coordination().delete_space(a.name()).await?;
    create(a.coordination(), a.name(), a.is_encrypted()?).await?;
    let new = a.lock("l").await?;
    a.put(key![1], "").await?;
    assert!(matches!(watch.next().await, Err(Error::SpaceReplaced(_))));
    assert!(old.token() < new.token());
    old.release().await?;
    assert_eq!(a.count(lock_key("l")).await?, 1, "the old holder has released the new lock");
    Ok(())
}

async fn an_overwritten_lock(a: &Space, b: &Space) -> Checked {
    let lock = a.lock("l").await?;
    b.put(lock_key("l"), "").await?;
    assert!(matches!(lock.lost().await, Error::LockLost(_)));
    drop(lock);
    let unaware = a.lock("l").await?;
    a.put(lock_key("l"), "").await?;
    unaware.release().await?;
    assert_eq!(b.count(Range::ALL).await?, 0);
    Ok(())
}

async fn many_locks(a: &Space, b: &Space) -> Checked {
    let lock = |n: usize| a.lock(&n.to_string()).into_future();
    let _held = JoinSet::from_iter((1..2 * limits::LOCK_WATCHES).map(lock)).join_all().await;
    let unwatched = lock(0).await?;
    b.delete(unwatched.key()).await?;
    unwatched.lost().await;
    let rest = limits::LOCK_WATCHES..limits::WATCHES_PER_CLIENT;
    let watches = JoinSet::from_iter(rest.map(|_| a.watch(key![1]).into_future()));
    Ok(watches.join_all().await.into_iter().try_for_each(|watch| watch.map(drop))?)
}

async fn a_contested_lock(a: &Space, b: &Space) -> Checked {
    let mut tasks = JoinSet::<Checked>::new();
    for space in [a, b] {
        let lease = space.lease(LONG).await?;
        for (space, lease) in vec![(space.clone(), lease); 4] {
            tasks.spawn(async move {
                for _ in 0..20 {
                    let _lock = space.lock("l").lease(&lease).await?;
                    let count = space.get(key![0]).await?.map_or(0, |entry| entry.value[0]);
                    space.put(key![0], [count + 1]).await?;
                }
                Ok(())
            });
        }
    }
    tasks.join_all().await.into_iter().collect::<Checked>()?;
    assert_eq!(a.get(key![0]).await?.unwrap().value[0], 160);
    Ok(())
}

/// The requests for a lease are ordered before most of the program's earlier ones.
async fn a_flood(a: &Space, _: &Space) -> Checked {
    let mut puts: Vec<_> = (0..2000).map(|n| a.put(key![n], "").into_future()).collect();
    let lease = a.lease(LONG).await?;
    let context = &mut std::task::Context::from_waker(std::task::Waker::noop());
    puts.retain_mut(|put| put.as_mut().poll(context).is_pending());
    assert!(a.wait(Batch::default()).lease(&lease).await?.revision < 1000);
    JoinSet::from_iter(puts).join_all().await.into_iter().try_for_each(|put| put.map(drop))?;
    Ok(())
}

async fn closing(a: &Space, b: &Space) -> Checked {
    let (lock, mut watch) = (b.lock("l").ttl(LONG).await?, b.watch(key![1]).await?);
    let plain = b.grant_lease(None, LONG).await?;
    let never = b.wait(Batch::default().when(Test::exists(key![1])));
    assert!(tokio::join!(never, b.coordination().close()).0.is_err());
    assert!(a.leases().await?.iter().map(|lease| lease.number).eq([plain.number]));
    assert!(matches!(lock.lost().await, Error::LeaseLost(Loss::Ended)));
    assert!(matches!(watch.next().await, Err(Error::Closed)));
    assert!(matches!(b.get(key![1]).await, Err(Error::Closed)));
    Ok(())
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn watches_and_waits_outlive_an_outage_that_ends_their_lease() {
    let (mut cluster, runtime) = (builder().start(), runtime());
    let _entered = runtime.enter();
    let open = |client, deadline| {
        connect_with(&cluster, client, limits::DEFAULT_LEASE, deadline).space_unchecked("default")
    };
    let (space, hasty) = (open(1, 3 * PATIENCE), open(2, BRIEF));
    let (mut watch, taking, lease) = runtime.block_on(async {
        let watch = space.watch(pattern![any]).await.unwrap();
        let taking = tokio::spawn(space.tuples().in_(key!["t"]).into_future());
        space.put(key![1], "").await.unwrap();
        // It is younger and longer than the shared lease, so it is lost after that one.
        (watch, taking, space.lease(Duration::from_secs(11)).await.unwrap())
    });
    [1, 2].into_iter().for_each(|id| cluster.kill(Role::Guest, id));
    runtime.block_on(async {
        // Each request fails before the time limit, and is repeated until then.
        assert!(matches!(hasty.lock("l").timeout(8 * BRIEF).await, Err(Error::TimedOut(_))));
        let unserved = hasty.tuples().rd(key![1]).timeout(8 * BRIEF).await;
        assert!(matches!(unserved, Err(Error::Unavailable(_))));
        assert!(matches!(lease.lost().await, Error::LeaseLost(Loss::NotRenewed)));
        let unanswered = space.coordination().request_within(coordination::Request::Tick, BRIEF);
        assert!(unanswered.await.unwrap_err().may_have_happened());
    });
    [1, 2].into_iter().for_each(|id| cluster.restart(Role::Guest, id));
    runtime.block_on(async {
        space.put(key![2], "").await.unwrap();
        space.tuples().out(key!["t"]).await.unwrap();
        assert_eq!(keys(&mut watch, 2).await, [key![1], key![2]]);
        assert_eq!(timeout(PATIENCE, taking).await.unwrap().unwrap().unwrap(), key!["t"]);
        assert_eq!(lease.valid_until(), None);
    });
}

#[test]
fn a_process_prefers_a_free_key_and_names_an_id_only_once() {
    let folder = builder().clients(4).init();
    let load = |client| Config::load(&folder.dir, client).map_err(|error| error.to_string());
    let key_file = |client| folder.dir.join(format!("keys/client-{client}.key"));
    std::fs::set_permissions(key_file(1), PermissionsExt::from_mode(0o400)).unwrap();
    std::fs::remove_file(key_file(2)).unwrap();
    let (first, _third) = (load(None).unwrap(), load(None).unwrap());
    for client in [Some(1), Some(3)] {
        let said = load(client).err().unwrap();
        assert!(said.contains(&format!("process {} (", std::process::id())), "{said}");
    }
    load(None).expect("it shares one");
    let child = CommandLine::new("sleep", ["600"]).spawn();
    until("the child has no key file", || {
        let mut open = std::fs::read_dir(format!("/proc/{}/fd", child.pid())).unwrap().flatten();
        !open.any(|fd| fd.path().read_link().is_ok_and(|file| file.ends_with("client-1.key")))
    });
    drop(first);
    load(Some(1)).unwrap();
    folder.set("application", "\"kv\"");
    assert!(load(Some(1)).err().unwrap().contains("runs \"kv\", not the coordination service"));
}

fn example(cluster: &Cluster, name: &str, args: &[&str]) -> Running {
    let program = crate::test_program(name);
    CommandLine::new(path(&program), [path(&cluster.folder.dir)]).args(args.iter().copied()).spawn()
}

fn await_line(program: &mut Running, line: &str) {
    until(line, || {
        assert!(!program.has_ended(), "{}", program.stderr());
        program.stdout().contains(line)
    });
}

#[test]
fn the_examples_do_their_jobs() {
    let cluster = builder().start();
    let mut dying = example(&cluster, "worker_queue", &["work", "600"]);
    example(&cluster, "worker_queue", &["add", "one", "two"]).wait().done();
    await_line(&mut dying, "started \"one\"");
    dying.kill();
    let mut worker = example(&cluster, "worker_queue", &["work", "0"]);
    await_line(&mut worker, "finished \"two\"");

    let mut ann = example(&cluster, "leader_election", &["ann"]);
    await_line(&mut ann, "I lead");
    let mut bob = example(&cluster, "leader_election", &["bob"]);
    until("ann leads alone, or a stall has ended her lease", || {
        bob.stdout() == "the leader is \"ann\"\n" || ann.stdout().contains("I no longer lead")
    });
    ann.stop(Signal::SIGINT).done();
    await_line(&mut bob, "I lead");

    let mut follower = example(&cluster, "reloading_config", &[]);
    await_line(&mut follower, "{}");
    example(&cluster, "reloading_config", &["a=1", "b=2"]).wait().done();
    await_line(&mut follower, "{}\n{\"a\": \"1\", \"b\": \"2\"}\n");

    await_line(&mut worker, "finished \"one\"");
}
