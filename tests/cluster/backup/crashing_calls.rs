//! Tests U10 for the calls of an application that are no request. Each test follows the advice of
//! `difato status`, and then finds every answered write.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{Client, ClientConfig};
use guest_replica::Options;
use protocol::application::{Application, Bytes, Delivered, KeyValue, Malformed, Micros, Query};
use serde_json::Value;
use testing::processes::clients::{Caller, runtime};
use testing::processes::command::runs;
use testing::processes::test_process::TestProcess;
use testing::processes::{Builder, Cluster, Role, path, until_ok};

use super::crashes::await_stored;
use super::{back_up, replace, restore};
use crate::monitoring::{Web, on_terminal};
use crate::{DIFATO, difato};

/// Requests that start a timer. It ends with the next batch. The first one asks for a tick.
const TICKING_TIMER: &str = "ticking timer";
const QUIET_TIMER: &str = "quiet timer";

/// A table with a timer, whose end panics. So does the call that `bug` names.
#[derive(Default)]
struct Buggy {
    table: KeyValue,
    /// 0 for none, 1 for a quiet one, and 2 for one that ticks.
    timer: u64,
    bug: String,
}

impl Application for Buggy {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        match str::from_utf8(message.payload) {
            Ok(TICKING_TIMER) => self.timer = 2,
            Ok(QUIET_TIMER) => self.timer = 1,
            _ => {}
        }
        self.table.execute(message)
    }

    fn advance(&mut self, _: u64) {
        assert_ne!(self.bug, "advance");
        assert_eq!(self.timer, 0);
    }

    fn waits_for_lease_clock(&self) -> bool {
        self.timer == 2
    }

    fn on_cluster_restored(&mut self, _: Micros) {
        self.timer = 0;
    }

    fn query(&self, _: &Query<'_>) -> Option<Vec<u8>> {
        assert_ne!(self.bug, "query");
        None
    }

    fn gauges(&self) -> Vec<(String, u64)> {
        assert_ne!(self.bug, "gauges");
        Vec::new()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        assert_ne!(self.bug, "snapshot");
        [vec![Bytes::copy_from_slice(&self.timer.to_le_bytes())], self.table.snapshot()].concat()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        assert_ne!(self.bug, "restore");
        let (timer, table) = chunks.split_first().ok_or(Malformed)?;
        self.timer = u64::from_le_bytes(timer[..].try_into().or(Err(Malformed))?);
        self.table.restore(table)
    }
}

fn bug_file(dir: &Path) -> PathBuf {
    dir.with_file_name("bug")
}

#[test]
#[ignore = "not a test: the entry point for a guest"]
fn as_a_guest() {
    let Some(TestProcess { dir, id, .. }) = TestProcess::this() else { return };
    let bug = fs::read_to_string(bug_file(&dir)).unwrap_or_default();
    let make = move || Buggy { bug: bug.clone(), ..Buggy::default() };
    guest_replica::log::start().unwrap();
    guest_replica::run_with(Options { dir, id: id as u16 }, make).unwrap();
}

/// A cluster that has answered so many writes. A few dozen lead to a checkpoint.
fn with_writes(count: u8) -> Cluster {
    let small = Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20);
    let guest = |dir: &Path, id: u16| {
        TestProcess::command("backup::crashing_calls::as_a_guest", "", dir, id.into())
    };
    let cluster = small.guest(guest).start();
    let put = |key: u8| KeyValue::put(&[key], &[key; 15_000]);
    Caller::new(&cluster.folder, 0).invoke_many((0..count).map(put));
    cluster.ids().for_each(|id| cluster.await_delivered(id, count.into()));
    cluster
}

/// Returns the order number of its first request.
fn assert_has_writes(cluster: &Cluster, count: u8) -> u64 {
    let caller = Caller::new(&cluster.folder, 1);
    let replies = Vec::from_iter((0..count).map(|key| caller.invoke(KeyValue::get(&[key]))));
    for (key, reply) in (0..).zip(&replies) {
        assert!(reply.bytes[1..] == [key; 15_000], "write {key} is lost");
    }
    replies[0].order.0
}

/// Gives all guests a program with this bug, or with none.
fn install(cluster: &mut Cluster, bug: &str) {
    fs::write(bug_file(&cluster.folder.dir), bug).unwrap();
    cluster.ids().for_each(|id| cluster.kill(Role::Guest, id));
    cluster.start_all(Role::Guest);
}

fn restart_ended_guests(cluster: &mut Cluster) {
    for id in cluster.ids() {
        if !runs(cluster.pid(Role::Guest, id)) {
            cluster.kill(Role::Guest, id);
            cluster.start(Role::Guest, id);
        }
    }
}

/// Restarts guests as a guard would, until `status` has a warning with these words. Returns it.
fn await_warning(cluster: &mut Cluster, words: &str, mut meanwhile: impl FnMut()) -> String {
    until_ok(&format!("status says `{words}`"), || {
        restart_ended_guests(cluster);
        meanwhile();
        let said = cluster.folder.command("status", &[]).stdout;
        let is_it = |line: &&str| line.starts_with("the guests of") && line.contains(words);
        said.lines().find(is_it).map(str::to_owned).ok_or(said)
    })
}

/// The warning about a call in which all three guests keep ending.
fn await_blame(cluster: &mut Cluster, call: &str) -> String {
    let warning = await_warning(cluster, &format!("servers 0, 1, 2 keep ending in {call}"), || ());
    let section = warning.split('"').nth(1).unwrap();
    assert!(
        include_str!("../../../docs/tasks/troubleshooting.md").contains(&format!("# {section}\n"))
    );
    warning
}

/// Takes a backup, and restores it with the flag in the warning.
fn restore_as_advised(mut cluster: Cluster, warning: &str) -> Cluster {
    let flag = warning.split('`').find(|words| words.starts_with("--before")).expect(warning);
    let (file, _) = back_up(&cluster.folder, "advised");
    cluster.kill_all();
    restore(&cluster.folder, &Vec::from_iter([&*file].into_iter().chain(flag.split(' '))));
    cluster.serving()
}

#[test]
fn u10_a_tick_that_crashes_every_guest_is_named_and_its_restore_drops_no_request() {
    let mut cluster = with_writes(200);
    cluster.ids().for_each(|id| await_stored(&cluster, id, 200));
    assert_eq!(Caller::new(&cluster.folder, 0).invoke(TICKING_TIMER).order.0, 201);
    let call = "`advance` before request 202";
    await_blame(&mut cluster, call);
    until_ok("all views name the call", || {
        let brief = on_terminal(&cluster.folder, "");
        let json = cluster.folder.command("status", &["--json"]).stdout;
        let one = &serde_json::from_str::<Value>(&json).unwrap()[1];
        let is_named = one["crashes_in_call"] == "advance" && one["crashes_in"].is_null();
        (is_named && brief.contains("`--before 202`")).then_some(()).ok_or(json)
    });
    Web::start(&cluster.folder, "exporter")
        .await_metric("difato_guest_crashing_request{server=\"2\"}", |order| order == 202.0);

    // A whole restore repeats the crash, and its guests name the same number.
    let (file, _) = back_up(&cluster.folder, "whole");
    replace(&mut cluster, &file);
    let warning = await_blame(&mut cluster, call);
    assert_eq!(assert_has_writes(&restore_as_advised(cluster, &warning), 200), 202);
}

#[test]
fn u10_a_crash_in_advance_costs_only_the_request_that_was_never_answered() {
    let mut cluster = with_writes(3);
    let timer = Caller::new(&cluster.folder, 0).invoke(QUIET_TIMER).order.0;
    let mut sender =
        difato(["send", "--dir", path(&cluster.folder.dir), "--client", "3", "x"]).spawn();
    let warning = await_blame(&mut cluster, "`advance` before request 5");
    sender.kill();
    assert_eq!(assert_has_writes(&restore_as_advised(cluster, &warning), 3), timer + 1);
}

#[test]
fn u10_no_restore_is_advised_where_a_new_program_crashes_before_answered_requests() {
    let mut cluster = with_writes(3);
    install(&mut cluster, "advance");
    let warning = await_blame(&mut cluster, "`advance` before request 1");
    assert!(warning.contains("corrected program") && !warning.contains("--before"), "{warning}");
    install(&mut cluster, "");
    assert_has_writes(&cluster, 3);
    until_ok("the warning ends", || {
        let said = cluster.folder.command("status", &[]).stdout;
        if said.contains("`advance`") { Err(said) } else { Ok(()) }
    });
}

#[test]
fn u10_a_crash_on_the_state_itself_is_named_and_a_corrected_program_keeps_all_writes() {
    let mut cluster = with_writes(200);
    cluster.ids().for_each(|id| await_stored(&cluster, id, 200));
    for call in ["restore", "gauges", "snapshot"] {
        install(&mut cluster, call);
        // Enough for the next checkpoint.
        let lines = if call == "snapshot" {
            ("x".repeat(15_000) + "\n").repeat(100)
        } else {
            String::new()
        };
        let send = difato(["send", "--dir", path(&cluster.folder.dir), "--client", "3"]);
        let mut sender = send.stdin(lines.as_bytes()).spawn();
        let warning = await_blame(&mut cluster, &format!("`{call}`"));
        sender.kill();
        assert!(
            warning.contains("corrected program") && !warning.contains("--before"),
            "{warning}"
        );
        assert!(back_up(&cluster.folder, call).1 >= 200);
        install(&mut cluster, "");
        assert_has_writes(&cluster, 200);
    }
}

#[test]
fn u10_a_query_that_crashes_the_guests_names_its_client() {
    let mut cluster = with_writes(3);
    install(&mut cluster, "query");
    let dir = cluster.folder.dir.clone();
    let ask = || {
        runtime().block_on(async {
            let client = Client::connect(ClientConfig::load(&dir, 3).unwrap());
            let _ = tokio::time::timeout(Duration::from_secs(1), client.read(Vec::new())).await;
        });
    };
    let warning = await_warning(&mut cluster, "stop client 3", ask);
    assert!(
        warning.contains("in `query` for client 3") && !warning.contains("--before"),
        "{warning}"
    );
    until_ok("the cluster serves without that client", || {
        restart_ended_guests(&mut cluster);
        let said = cluster.folder.command("status", &[]);
        if said.code == Some(0) { Ok(()) } else { Err(said.stdout) }
    });
    assert_has_writes(&cluster, 3);
}
