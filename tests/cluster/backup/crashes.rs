//! Tests U10: a request crashes every guest, and a restore leaves it out.

use std::fs;

use guest_replica::Options;
use protocol::application::{Application, Bytes, Delivered, KeyValue, Malformed};
use protocol::limits::WINDOW_CHECKPOINTS;
use protocol::snapshot::Manifest;
use serde_json::{Value, json};
use shared_registers::ids::ServerId;
use testing::processes::clients::{Caller, heard};
use testing::processes::command::runs;
use testing::processes::test_process::TestProcess;
use testing::processes::{Builder, Cluster, Role, path, until};

use super::{assert_refused, back_up, files_in, folder_of_host, replace, restore};
use crate::health::await_verdict;
use crate::monitoring::{Web, on_terminal};
use crate::{DIFATO, difato};

const POISON: &str = "poison";

/// A table that panics at one request.
#[derive(Default)]
struct Fragile(KeyValue);

impl Application for Fragile {
    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        assert!(message.payload != POISON.as_bytes());
        self.0.execute(message)
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.0.snapshot()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.0.restore(chunks)
    }
}

#[test]
#[ignore = "not a test: the entry point for a guest"]
fn as_a_guest() {
    let Some(TestProcess { dir, id, .. }) = TestProcess::this() else { return };
    guest_replica::log::start().unwrap();
    guest_replica::run_with(Options { dir, id: id as u16 }, Fragile::default).unwrap();
}

/// Waits until a guest has stored the last checkpoint that is due up to the request `last`.
/// Otherwise its successor would wait for that snapshot, and never reach the next request.
pub(crate) fn await_stored(cluster: &Cluster, id: u16, last: u64) {
    cluster.await_status(id, "has stored the last checkpoint", |status| {
        let files = files_in(cluster.folder.paths().snapshots(ServerId(id)));
        let manifests = files.iter().filter(|file| path(file).contains("/manifest-"));
        let mut stored = manifests.flat_map(fs::read).flat_map(|it| Manifest::decode_kept(&it, 3));
        status.delivered.0 == last
            && status.window.0 < status.window.1 / WINDOW_CHECKPOINTS
            && stored.any(|(at, _)| {
                status.stable.is_some_and(|it| (it.term, it.batch) == (at.term, at.batch.0))
            })
    });
}

/// Restarts guests as a guard would, until each has blamed the request and crashed again.
fn await_blame(cluster: &mut Cluster, words: &str) {
    until("all guests name the request", || {
        let mut is_done = |id: &u16| {
            if runs(cluster.pid(Role::Guest, *id)) {
                return false;
            }
            let blames = cluster.folder.log(&format!("guest-replica-{id}")).contains(words);
            if !blames {
                cluster.kill(Role::Guest, *id);
                cluster.start(Role::Guest, *id);
            }
            blames
        };
        (0..3).filter(&mut is_done).count() == 3
    });
}

#[test]
fn u10_a_request_that_crashes_every_guest_is_named_and_left_out_of_a_restore() {
    let small = Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20);
    let mut cluster = small
        .guest(|dir, id| TestProcess::command("backup::crashes::as_a_guest", "", dir, id.into()))
        .start();
    let put = |key: u8| KeyValue::put(&[key], &[key; 15_000]);
    Caller::new(&cluster.folder, 0).invoke_many((0..=255).map(put));
    cluster.ids().for_each(|id| await_stored(&cluster, id, 256));
    let mut sender =
        difato(["send", "--dir", path(&cluster.folder.dir), "--client", "3", POISON]).spawn();
    let blame = "keep ending in request 257 of client 3";
    await_blame(&mut cluster, blame);
    sender.kill();

    let folder = &cluster.folder;
    assert_eq!(await_verdict(folder, &format!("servers 0, 1, 2 {blame}")).code, Some(1));
    let brief = on_terminal(folder, "");
    assert!(brief.contains("  crashes  ") && brief.contains("`--before 257`"), "{brief}");
    let all: Value = serde_json::from_str(&folder.command("status", &["--json"]).stdout).unwrap();
    assert_eq!(all[1]["crashes_in"], json!({"order": 257, "client": 3}));
    Web::start(folder, "exporter")
        .await_metric("difato_guest_crashing_request{server=\"2\"}", |order| order == 257.0);

    let host = folder_of_host(folder, ServerId(1));
    let (file, last) = back_up(&host, "poisoned");
    assert_eq!(last, 257);
    let new = host.beside().join("new");
    let cut = |number| difato(["restore", &file, "--dir", path(&new), "--before", number]).run();
    for (number, why) in [("0", "1 or more"), ("1", "an older backup"), ("259", "with request 257")]
    {
        assert_refused(&cut(number), 2, why);
    }
    assert!(cut("257").done().contains("drops 1 request of the backup: number 257."));

    // A whole restore repeats the crash, and a backup of that cluster can still be cut.
    let (file, _) = back_up(folder, "whole");
    replace(&mut cluster, &file);
    await_blame(&mut cluster, blame);
    let (file, _) = back_up(&cluster.folder, "again");
    cluster.kill_all();
    restore(&cluster.folder, &[&file, "--before", "257"]);
    let mut cluster = cluster.serving();
    let reply = Caller::new(&cluster.folder, 3).invoke(KeyValue::get(&[255]));
    assert_eq!((reply.order.0, &reply.bytes[1..]), (257, &[255; 15_000][..]));
    assert_eq!(heard(&cluster.folder, 2, 257)[256].payload, KeyValue::get(&[255]));

    cluster.await_delivered(2, 257);
    for _ in 0..2 {
        cluster.kill(Role::Guest, 2);
        cluster.start(Role::Guest, 2);
        cluster.await_delivered(2, 257);
    }
    assert!(!cluster.folder.log("guest-replica-2").contains("of client"), "a kill blames nobody");
}

#[test]
fn u10_a_restore_drops_all_later_requests_of_the_coordination_service() {
    let mut cluster = Builder::new(DIFATO).application("coordination").start();
    let folder = &cluster.folder;
    folder.command("put", &["greeting", "kept"]).done();
    let (_, kept) = back_up(folder, "early");
    for value in ["dropped", "dropped too"] {
        folder.command("put", &["greeting", value]).done();
    }
    let ((file, last), before) = (back_up(folder, "late"), (kept + 1).to_string());
    cluster.kill_all();
    let new = cluster.folder.beside().join("new");
    let check = difato(["backup", "--check", &file, "--before", &before, "--json"]);
    assert_eq!(super::json(check.run())["order"], kept);
    let cut = difato(["restore", &file, "--dir", path(&new), "--before", &before, "--json"]);
    let said = super::json(cut.run());
    assert_eq!((&said["order"], &said["dropped"]), (&json!(kept), &json!(last - kept)));
    restore(&cluster.folder, &[&file, "--before", &before]);
    assert_eq!(cluster.serving().folder.command("get", &["greeting"]).done(), "kept\n");
}
