//! What `status` says of the application: its program, its panics, snapshots that differ (J9),
//! and the messages that are kept.
//!
//! The tests ask from a folder that has only the operator's two files, as on another machine. There
//! `status` can read no server's files, and knows only what the guests tell it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use client::{Client, ClientConfig};
use serde_json::{Value, json};
use shared_registers::cluster::Paths;
use testing::processes::clients::{Caller, heard, runtime};
use testing::processes::command::{CommandLine, CommandOutput, Running, runs};
use testing::processes::permit::Permit;
use testing::processes::test_process::TestProcess;
use testing::processes::{Builder, Folder, PATIENCE, Role, counter, path, poll, until, wall};

use crate::backup::{back_up, restore};
use crate::ledgers::{Journal, ask, variant};
use crate::monitoring::{Web, on_terminal};
use crate::server_run::{self, await_status, start_all, stop};
use crate::up::up;
use crate::{DIFATO, difato};

/// With these rings, a few dozen large requests lead to a checkpoint.
const SMALL: [(&str, &str); 2] = [("max_payload_bytes", "16384"), ("ring_bytes", "2097152")];

/// A new cluster that names this variant of `test-ledger`.
fn naming(ledger: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let program = variant(folder.beside(), ledger);
    difato(["cluster", "init", path(&folder.dir), "--guest", path(&program)]).run().done();
    folder.move_to_own_addresses();
    SMALL.iter().for_each(|(key, value)| folder.set(key, value));
    folder
}

/// Starts the servers as their unit does. A guard gives up if its guest ends before the server is
/// ready, as one that panics in `restore` may, and the unit then starts the server again.
fn start_behind(folder: &Folder, wall: &str) -> [Running; 3] {
    fs::write(folder.paths().server_toml(), format!("wall = \"{wall}\"\n")).unwrap();
    let start = |id| server_run::command(folder, id, &[]).spawn();
    let mut servers = [0, 1, 2].map(start);
    for (id, server) in (0..).zip(&mut servers) {
        until("the server is ready", || {
            if server.has_ended() {
                assert!(server.stderr().contains("asked to panic"), "{}", server.stderr());
                *server = start(id);
            }
            server.stderr().contains("is ready")
        });
    }
    servers
}

fn operators_copy(folder: &Folder) -> Folder {
    let copy = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "operator");
    for file in [Paths::cluster_toml, Paths::operator_keys] {
        let to = file(&copy.paths());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(file(&folder.paths()), to).unwrap();
    }
    copy
}

/// Waits until `status` prints these words. `meanwhile` runs before each attempt.
fn await_words_while(folder: &Folder, words: &str, mut meanwhile: impl FnMut()) -> CommandOutput {
    // Guests compare their states every 20 s, and a beat takes up to 10 s more.
    let (patience, pause) = (wall::stretch(3 * PATIENCE), Duration::from_millis(100));
    poll(&format!("status says `{words}`"), patience, pause, || {
        meanwhile();
        Some(folder.command("status", &[])).filter(|said| said.stdout.contains(words))
    })
}

fn await_words(folder: &Folder, words: &str) -> CommandOutput {
    await_words_while(folder, words, || ())
}

fn status_json(folder: &Folder) -> Value {
    serde_json::from_str(&folder.command("status", &["--json"]).stdout).unwrap()
}

/// What a terminal shows, without its line breaks.
fn unwrapped(folder: &Folder) -> String {
    on_terminal(folder, "").split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Sends these lines as client 3, until it is dropped.
fn send(folder: &Folder, lines: &str) -> Running {
    difato(["send", "--dir", path(&folder.dir), "--client", "3", "--lines"])
        .stdin(lines.as_bytes())
        .spawn()
}

fn large_requests(count: usize) -> String {
    ("x".repeat(15_000) + "\n").repeat(count)
}

/// Follows the advice: takes a backup, and restores it with the corrected program.
fn restore_fixed(folder: &Folder, servers: [Running; 3]) -> [Running; 3] {
    let (file, _) = back_up(folder, "advised");
    _ = servers.map(stop);
    restore(folder, &[&file, "--guest", path(&variant(folder.beside(), "1")), "--replay"]);
    start_behind(folder, wall::name())
}

#[test]
fn status_names_the_program_and_finds_guests_that_run_another() {
    let (_permit, folder) = (Permit::wait(), naming("1"));
    let program = folder.description().program().unwrap();
    let sum = CommandLine::new("sha256sum", [path(&folder.beside().join("ledger-1"))]).run().done();
    assert!(sum.starts_with(&program.to_string()), "{sum}");
    let (_servers, operator) = (start_behind(&folder, wall::name()), operators_copy(&folder));
    let line = format!(
        "the program {program} is configured, and servers 0, 1, 2 report the application \
         \"ledger\" in the program {}",
        program.short()
    );
    let said = await_words(&operator, &line).stdout;
    assert!(!said.contains("not report"), "{said}");
    assert!(unwrapped(&operator).contains(&line));
    let (configured, digest) = (program.to_application(), program.to_string());
    let expected = json!({"configured": configured, "name": "ledger", "program": digest});
    assert_eq!(status_json(&operator)[2]["application"], expected);

    operator.set("application", &format!("\"sha256:{}\"", "0".repeat(64)));
    let said =
        await_words(&operator, "orders requests, but servers 0, 1, 2 do not report the prog");
    assert_eq!(said.code, Some(0), "{said}");
}

#[test]
fn status_names_a_users_application_without_a_named_program() {
    let (_permit, folder) = (Permit::wait(), Builder::new(DIFATO).init());
    let _servers = start_all(&folder, &["--guest", path(&variant(folder.beside(), "1"))]);
    let operator = operators_copy(&folder);
    await_words(&operator, "0, 1, 2 report the application \"ledger\"");
    await_words(&operator, "\nthis cluster orders requests\n").done();
    let expected = json!({"configured": "echo-sized", "name": "ledger", "program": null});
    assert_eq!(status_json(&operator)[0]["application"], expected);
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn j9_snapshots_in_hash_order_are_reported_before_and_after_the_cluster_stops() {
    let (_permit, folder) = (Permit::wait(), naming("1 hash-order"));
    let (servers, operator) = (start_behind(&folder, wall::name()), operators_copy(&folder));
    let mut journal = Journal::default();
    journal.enter(&Caller::new(&folder, 0), "deposit ann 100");
    let differ = "the guests' snapshots differ, so no checkpoint becomes stable";
    let said = await_words(&operator, &format!("{differ}, and the cluster will stop: ")).done();
    assert!(said.contains("`application::check`") && said.contains("--guest FIXED --replay"));
    assert!(unwrapped(&operator).contains("healthy, but the snapshots differ"));
    Web::start(&operator, "exporter")
        .await_metric("difato_cluster_snapshots_differ", |it| it > 0.0);
    journal.enter(&Caller::new(&folder, 0), "pay ann bob 30");

    let assert_stopped = || {
        let said = await_words(&operator, &format!("its servers' rings are full; {differ}"));
        let all = said.stdout + &unwrapped(&operator);
        assert!(said.code == Some(1) && all.contains("--guest FIXED --replay"), "{all}");
        assert!(!all.contains("break-in") && !all.contains("false checkpoint"), "{all}");
    };
    let sender = send(&folder, &large_requests(400));
    assert_stopped();
    drop(sender);
    // New guests have seen no beat, and cannot reproduce the claims of their predecessors.
    _ = servers.map(stop);
    let servers = start_behind(&folder, wall::name());
    assert_stopped();
    assert!(servers.iter().all(|server| !server.stderr().contains("broken into")));

    let _servers = restore_fixed(&folder, servers);
    journal.assert_is_true(&Caller::new(&folder, 0));
    send(&folder, &large_requests(400)).wait().done();
    assert!(!operators_copy(&folder).command("status", &[]).done().contains("snapshots differ"));
}

/// Waits until the operator learns that all guests keep panicking in `call`, and checks the way to
/// the message. Returns what `status` says.
fn await_panic(folder: &Folder, servers: &[Running], call: &str, again: impl FnMut()) -> String {
    let operator = operators_copy(folder);
    let said = await_words_while(&operator, "has panicked on servers 0, 1, 2\n", again);
    assert_eq!(said.code, Some(1), "{said}");
    assert!(said.stdout.contains(&format!("servers 0, 1, 2 keep ending in {call}")), "{said}");
    let brief = unwrapped(&operator);
    assert!(brief.contains("after `panicked at`, in the output of `difato server run`"), "{brief}");
    assert!(!brief.contains("start the cluster"), "{brief}");
    for log in servers.iter().map(Running::stderr) {
        let mut from_place = log.lines().skip_while(|line| !line.contains("panicked at"));
        assert!(from_place.nth(1).is_some_and(|it| it.contains("asked to panic")), "{log}");
    }
    said.stdout
}

#[test]
fn u10_status_leads_the_operator_to_a_request_that_panics_and_to_its_remedy() {
    let (_permit, folder) = (Permit::wait(), naming("1 panics"));
    let (servers, mut journal) = (start_behind(&folder, wall::name()), Journal::default());
    journal.enter(&Caller::new(&folder, 0), "deposit ann 100");
    let sender = send(&folder, "panic\n");
    let said = await_panic(&folder, &servers, "request 2 of client 3", || ());
    drop(sender);
    assert!(said.contains("`--guest FIXED --replay`") && said.contains("`--before 2`"), "{said}");
    let operator = operators_copy(&folder);
    assert_eq!(status_json(&operator)[1]["crashes_in"], json!({"order": 2, "client": 3}));
    Web::start(&operator, "exporter")
        .await_metric("difato_guest_crashing_request{server=\"2\"}", |order| order == 2.0);

    let _servers = restore_fixed(&folder, servers);
    journal.assert_is_true(&Caller::new(&folder, 0));
}

#[test]
fn u10_the_command_that_status_prints_for_a_trial_cluster_shows_the_panic() {
    let (_permit, folder) = (Permit::wait(), naming("1 panics"));
    let _up = up(&folder);
    let _sender = send(&folder, "panic\n");
    let said = await_words(&folder, "has panicked on servers 0, 1, 2\n").stdout;
    let commands: Vec<_> = said.lines().filter(|line| line.contains("'panicked at'")).collect();
    assert_eq!(commands.len(), 3, "{said}");
    for command in commands {
        let shown = CommandLine::new("sh", ["-c", command]).run().done();
        assert!(shown.contains("the ledger was asked to panic"), "{shown}");
    }
}

/// Makes the guests call `query` for client 3.
fn query(folder: &Folder) {
    runtime().block_on(async {
        let client = Client::connect(ClientConfig::load(&folder.dir, 3).unwrap());
        let _ = tokio::time::timeout(Duration::from_millis(500), client.read(Vec::new())).await;
    });
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u10_status_leads_the_operator_to_a_panic_in_any_call_with_and_without_a_wall() {
    let _permit = Permit::wait();
    let walls = if wall::is_vm() { &["vm"][..] } else { &["sandbox", "none"] };
    let calls = [
        ("advance", "`advance` before request 2", "`--before 2`"),
        ("snapshot", "`snapshot`", "`--guest FIXED --replay`"),
        ("restore", "`restore`", "`--guest FIXED --replay`"),
        ("query", "`query` for client 3", "stop client 3"),
    ];
    for (wall, (method, call, remedy)) in walls.iter().flat_map(|it| calls.map(|call| (it, call))) {
        let folder = naming(&format!("1 panics-in-{method}"));
        let mut servers = start_behind(&folder, wall);
        ask(&Caller::new(&folder, 0), "deposit ann 100");
        let sender = (method != "query").then(|| send(&folder, &large_requests(200)));
        let _sender = if method == "restore" {
            // The hosts have dropped the first records by now, so new guests need the snapshot.
            sender.unwrap().wait().done();
            for id in 0..3 {
                await_status(&folder, id, |it| it.delivered.0 == 201 && it.stable.is_some());
            }
            _ = servers.map(stop);
            servers = start_behind(&folder, wall);
            None
        } else {
            sender
        };
        let said = await_panic(&folder, &servers, call, || {
            _ = (method == "query").then(|| query(&folder))
        });
        assert!(said.contains(remedy), "{said}");
    }
}

/// Without a name and a wall, an application tries a stored snapshot before its guest listens.
#[test]
fn u10_status_leads_the_operator_to_a_panic_in_the_trial_of_a_snapshot() {
    let guest = |dir: &Path, id: u16| {
        TestProcess::command("backup::crashing_calls::as_a_guest", "", dir, id.into())
    };
    let small = SMALL.iter().fold(Builder::new(DIFATO), |all, (key, value)| all.set(key, value));
    let mut cluster = small.guest(guest).start();
    send(&cluster.folder, &large_requests(100)).wait().done();
    cluster.await_status(1, "has a checkpoint", |status| counter(status, "snapshots_stored") > 0);
    fs::write(cluster.folder.dir.with_file_name("bug"), "restore").unwrap();
    cluster.kill(Role::Guest, 1);
    cluster.start(Role::Guest, 1);
    let operator = operators_copy(&cluster.folder);
    await_words_while(&operator, "the guests of server 1 keep ending in `restore`", || {
        if !runs(cluster.pid(Role::Guest, 1)) {
            cluster.kill(Role::Guest, 1);
            cluster.start(Role::Guest, 1);
        }
    });
    until("a guest without a guard ends", || !runs(cluster.pid(Role::Guest, 1)));
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u10_a_guest_that_has_panicked_gives_way_to_the_next_one_after_a_minute() {
    let (_permit, folder) = (Permit::wait(), naming("1 panics-in-query"));
    let servers = start_behind(&folder, wall::name());
    ask(&Caller::new(&folder, 0), "deposit ann 100");
    await_panic(&folder, &servers, "`query` for client 3", || query(&folder));
    await_words(&operators_copy(&folder), "\nthis cluster orders requests");
    assert_eq!(ask(&Caller::new(&folder, 0), "balance ann"), "v1 balance 100");
    assert!(servers.iter().all(|server| !server.stderr().contains("it hangs")));
}

#[test]
fn status_and_a_metric_give_the_age_of_the_oldest_kept_message() {
    let cluster = Builder::new(DIFATO).application("log").set("retain_messages", 2).start();
    let (caller, operator) = (Caller::new(&cluster.folder, 0), operators_copy(&cluster.folder));
    let said =
        await_words(&operator, "\"log\" is configured, and servers 0, 1, 2 report it\n").done();
    assert!(!said.contains("oldest kept"), "{said}");
    caller.invoke_all("early", 2);
    let (exporter, metric) =
        (Web::start(&operator, "exporter"), "difato_cluster_oldest_message_age_seconds");
    exporter.await_metric(metric, |age| (1.0..600.0).contains(&age));
    assert!(unwrapped(&operator).contains("oldest kept message: "));

    let second = heard(&cluster.folder, 1, 2).remove(1);
    caller.invoke("late");
    cluster.await_delivered(0, 3);
    assert_eq!(
        status_json(&operator)[0]["counters"]["oldest_message_at_ms"],
        second.time.0 / 1_000
    );
    await_words(&operator, "\noldest kept message: ");
}

#[test]
fn status_warns_at_once_of_a_retention_that_cannot_fit_and_still_succeeds() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("log").init();
    // This copy keeps the usual retention, so the warnings rest on what the guests report.
    let operator = operators_copy(&folder);
    folder.set("retain_messages", "1000000000000");
    let _servers = start_all(&folder, &[]);
    let said = await_words(&operator, "\nthis cluster orders requests, but the retention needs");
    assert!(said.done().contains("the retention can take"));
}
