//! Many processes with one key file (M1 to M8).

use std::time::{Duration, Instant};

use client::{Client, ClientConfig, Fallback};
use cluster_tools::session::Operator;
use coordination_client::raw::Request;
use coordination_client::{Config, Coordination, Error, key};
use protocol::limits::MAX_LANES;
use testing::processes::clients::runtime;
use testing::processes::{PATIENCE, Role, path};

use super::*;
use crate::members::{change, machine};

/// A cluster whose commands have only the key of client 1.
fn cluster() -> Cluster {
    guest_replica::raise_open_files(8192);
    builder().clients(2).start()
}

#[track_caller]
fn assert_quiet(said: &CommandOutput) {
    assert!(said.code == Some(0) && said.stderr.is_empty(), "{said}");
}

/// Whether the error only says that the servers were silent, as they are while the machine stalls.
/// That is no excuse after [`PATIENCE`].
fn is_stall(error: &str, first_try: Instant) -> bool {
    let silent = ["servers agreed within", "did not answer within", "are needed"];
    let is_stall = silent.iter().any(|words| error.contains(words));
    if is_stall {
        eprintln!("the machine has stalled: {error}");
    }
    is_stall && first_try.elapsed() < PATIENCE
}

fn await_lanes(cluster: &Cluster, open: usize) {
    for id in cluster.ids() {
        until("the lanes are as many", || cluster.counter(id, "lanes_open") == open as u64);
    }
}

#[test]
fn one_key_file_serves_a_whole_machine() {
    let cluster = cluster();
    let shell = Shell::new(&cluster);
    assert_quiet(&shell.lock("job", "$DIFATO put last-run now --fenced").run());
    let inner = [DIFATO, "put", "last-run", "now", "--fenced"];
    assert_quiet(&difato(["lock", "--dir", path(&shell.dir), "job", "--"]).args(inner).run());

    let (holder, watcher) = (shell.holder("job"), shell.watcher("last-run"));
    let mut front_end = shell.command("etcd --listen 127.0.0.1:0").spawn();
    first_line(&front_end);
    assert_eq!(shell.lock("cron", "echo ran").run().done(), "ran\n");
    assert_eq!(shell.ok("get last-run"), "now");
    shell.ok("put last-run later");
    until("the watch reports it", || watcher.stdout().contains("later"));

    let waiter = shell.waiter("job");
    assert_eq!(waiter.stdout(), "", "processes with one key exclude each other");
    let first = token(&holder);
    release(holder);
    assert!(token(&waiter) > first);

    // Rights go by key.
    shell.ok("space create private --client 0 --users 0");
    shell.fails("get k --space private", 2, "client 1");
    let watchers = [watcher, shell.watcher("other")];
    release(waiter);
    change(&shell.dir, "revoke 1");
    watchers.into_iter().for_each(|it| assert_ended(&it.wait(), 2, "revoked or rotated"));
    front_end.kill();
}

#[test]
fn three_hundred_commands_at_once_on_two_machines_all_succeed_and_accuse_nobody() {
    guest_replica::raise_open_files(8192);
    // In a plain space, each put would first ask about the space, and that may be ordered too.
    let cluster = builder().clients(2).encrypted().start();
    let keys = ["keys/client-1.key", "keys/spaces/default.key"];
    let clone = machine(&cluster.folder, "clone", &keys);
    let shell = Shell::new(&cluster);
    let script = r#"for i in $(seq 150); do
        $DIFATO put a$i v || echo failed >&2 &
        $DIFATO put b$i v --dir "$CLONE" || echo failed >&2 &
    done; wait"#;
    let commands = CommandLine::new("sh", ["-c", script]).env("CLONE", clone);
    let said = shell.with_variables(commands).run();
    assert!(!said.stderr.contains("failed") && !said.stderr.contains("ignored"), "{said}");
    cluster.await_delivered(0, 300);
    assert_eq!(cluster.status(0).delivered.0, 300, "each took effect once, and nothing else did");
    assert_eq!(shell.ok("get --all --keys-only").lines().count(), 300);
    await_lanes(&cluster, 0);
}

#[test]
fn no_process_of_a_burst_waits_for_its_own_lock() {
    let cluster = cluster();
    let script = "for i in $(seq 100); do $DIFATO lock l$i --ttl 1h -- echo ran & done; wait";
    let said = Shell::new(&cluster).with_variables(CommandLine::new("sh", ["-c", script])).run();
    assert!(said.stdout == "ran\n".repeat(100) && !said.stderr.contains("waiting for"), "{said}");
}

#[test]
fn three_hundred_handshakes_at_once_all_succeed() {
    guest_replica::raise_open_files(8192);
    let cluster = Builder::new(DIFATO).start();
    let config = ClientConfig::load(&cluster.folder.dir, 1).unwrap().in_lane(Fallback::Refuse);
    runtime().block_on(async {
        // One thread runs them all, so all dial before any answers its server.
        let invoke = |_| async { Client::connect(config.clone()).invoke(Vec::new()).await };
        futures_util::future::try_join_all((0..300).map(invoke)).await.unwrap();
    });
    assert_eq!(cluster.total("connections_dropped"), 0);
    await_lanes(&cluster, 0);
}

/// Every waiting command sends them, if its folder has the operator's key.
#[test]
fn three_hundred_status_queries_at_once_are_all_answered() {
    let cluster = cluster();
    let operator = Operator::load(&cluster.folder.dir).unwrap();
    let queries = (0..300).map(|_| operator.query_status(PATIENCE));
    let reports = runtime().block_on(futures_util::future::join_all(queries));
    assert_eq!(reports.into_iter().flatten().find_map(Result::err), None);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn beyond_the_limit_a_process_waits_its_turn_or_names_the_limit() {
    let cluster = cluster();
    let shell = Shell::new(&cluster);
    // A query needs a runtime of its own.
    let count = || cluster.total("news_sent");
    let news_sent = || thread::scope(|scope| scope.spawn(count).join().unwrap());
    runtime().block_on(async {
        let mut all = Vec::new();
        for i in 0..MAX_LANES as i64 {
            let space = Coordination::connect(&shell.dir, None).unwrap().space_unchecked("default");
            all.push((space.watch(key!["k", i]).await.unwrap(), space));
        }
        let hasty = Config::load(&shell.dir, None).unwrap().deadline(Duration::from_secs(2));
        let hasty = Coordination::with_config(hasty).unwrap();
        let began = Instant::now();
        let error = loop {
            let error = hasty.request(Request::Tick).await.unwrap_err();
            if !is_stall(&error.to_string(), began) {
                break error;
            }
        };
        assert!(error.to_string().starts_with("256 processes use keys/client-1.key"), "{error}");
        assert!(!error.may_have_happened());
        assert!(matches!(Coordination::connect(&shell.dir, Some(1)), Err(Error::InUse { .. })));

        let waiting = ["watch z", "take --prefix q/", "etcd --listen 127.0.0.1:0"];
        let waiting = waiting.map(|line| shell.command(line).spawn());
        let began = Instant::now();
        let ended = loop {
            let hasty = shell.lock("free -w 1", "true").spawn();
            let ended = tokio::task::spawn_blocking(|| hasty.wait()).await.unwrap();
            if !is_stall(&ended.stderr, began) {
                break ended;
            }
        };
        assert_ended(&ended, 69, "did not get the lock \"free\": 256 processes use");
        let names_the_limit = move || {
            for mut command in waiting {
                until("it names the limit", || command.stderr().contains("256 processes use"));
                command.kill();
            }
        };
        tokio::task::spawn_blocking(names_the_limit).await.unwrap();

        let patient = shell.command("put k/7 mine").spawn();
        all.pop().unwrap().1.coordination().close().await;
        assert_quiet(&tokio::task::spawn_blocking(|| patient.wait()).await.unwrap());

        // News go only to the process that they concern.
        let (watch, space) = &mut all[9];
        let before = news_sent();
        space.put(key!["k", 9], "v").await.unwrap();
        watch.next().await.unwrap();
        let after = news_sent();
        assert!(after - before < MAX_LANES as u64 / 2, "{before} to {after}");
    });
}

#[test]
fn processes_with_many_large_requests_in_flight_keep_their_order_and_their_sequencer() {
    let cluster = cluster();
    runtime().block_on(async {
        let mut tasks = tokio::task::JoinSet::new();
        for process in 0..8i64 {
            // All requests begin at once, so the last one waits for 48 MB.
            let config = Config::load(&cluster.folder.dir, None).unwrap();
            let service = Coordination::with_config(config.deadline(3 * PATIENCE)).unwrap();
            tasks.spawn(async move {
                let space = service.space_unchecked("default");
                let put = |_| space.put(key![process], vec![0; 60_000]).into_future();
                let revisions =
                    futures_util::future::try_join_all((0..100).map(put)).await.unwrap();
                assert!(revisions.is_sorted_by_key(|written| written.revision));
                assert_eq!(client::admin::name_liars(&service.ignored().await.unwrap()), None);
            });
        }
        tasks.join_all().await;
    });
    assert_eq!(cluster.total("orders_over_limit"), 0);
}

#[test]
fn plain_clients_share_a_key_beside_one_without_a_lane_and_listeners_see_the_key() {
    let cluster = Builder::new(DIFATO).start();
    let config = || ClientConfig::load(&cluster.folder.dir, 1).unwrap();
    runtime().block_on(async {
        let lanes = [0, 1].map(|_| Client::connect(config().in_lane(Fallback::Refuse)));
        let (own, listener) = (Client::connect(config()), Client::connect(config()));
        let mut messages = listener.subscribe_oldest();
        for round in 0..30u8 {
            for (client, order) in [&lanes[0], &own, &lanes[1]].into_iter().zip(1..) {
                let delivered = client.broadcast(vec![round]).await.unwrap();
                assert_eq!(delivered.order.0, 3 * u64::from(round) + order);
                let heard = messages.next().await.unwrap();
                assert_eq!((heard.client.0, heard.session), (1, delivered.id.session));
            }
        }
        // Two without a lane take the session from each other, and blame no server.
        for client in [&listener, &own, &listener, &own] {
            let _ = client.broadcast(Vec::new()).await;
        }
        for client in lanes.iter().chain([&own, &listener]) {
            assert_eq!(client::admin::name_liars(&client.ignored().await.unwrap()), None);
        }
    });
    await_lanes(&cluster, 0);
}

/// Runs a command 100,000 times. Returns the peak bytes of a guest, a snapshot and a host agent,
/// each in the first and in the second half.
fn peaks_over_100_000(cluster: &Cluster, command: &str) -> [(u64, u64); 3] {
    let shell = Shell::new(cluster);
    let each = format!("for i; do $DIFATO {command} >/dev/null; done");
    let script = format!("seq 5000 | xargs -P 4 -n 250 sh -ec '{each}' sh");
    let round = |_| {
        let mut commands = shell.with_variables(CommandLine::new("sh", ["-c", &script])).spawn();
        while !commands.has_ended() {
            thread::sleep(Duration::from_millis(100));
        }
        commands.wait().done();
        let memory = cluster.private_memory();
        let [guest, host] = [Role::Guest, Role::Host].map(|role| memory[&(role, 0)] << 10);
        let sizes = [guest, cluster.status(0).held.snapshot, host];
        println!("bytes of a guest, a snapshot and a host agent: {sizes:?}");
        sizes
    };
    let rounds = Vec::from_iter((0..20).map(round));
    await_lanes(cluster, 0);
    let peak = |half: &[[u64; 3]], of: usize| half.iter().map(|sizes| sizes[of]).max().unwrap();
    [0, 1, 2].map(|of| (peak(&rounds[..10], of), peak(&rounds[10..], of)))
}

fn is_flat((first, second): (u64, u64)) -> bool {
    second <= first * 11 / 10
}

#[test]
#[ignore = "runs 100,000 commands: .ci/run sharing"]
fn a_hundred_thousand_short_commands_leave_memory_and_snapshots_flat() {
    // A host notes each record in its rings, so its memory is flat only once they are full.
    let small = Builder::new(DIFATO).set("ring_bytes", 2 << 20).set("max_payload_bytes", 8 << 10);
    let cluster = small.set("retain_messages", 16).clients(2).start();
    let peaks = peaks_over_100_000(&cluster, "send --client 1 --share hello");
    assert!(peaks.into_iter().all(is_flat), "{peaks:?}");
}

#[test]
#[ignore = "runs 100,000 commands: .ci/run sharing"]
fn a_hundred_thousand_short_commands_leave_nothing_in_the_coordination_service() {
    let cluster = cluster();
    // A read that is ordered, because writes add to the history of their space.
    let [guest, snapshot, host] = peaks_over_100_000(&cluster, "lease list");
    assert!(is_flat(guest) && is_flat(snapshot), "{guest:?} {snapshot:?}");
    // These rings do not fill. A command makes three requests, and each request at most one record
    // in each of three streams. A record costs a host 16 bytes: its offset and its fingerprint.
    assert!(host.1 <= host.0 + 50_000 * 3 * 3 * 16, "{host:?}");
}
