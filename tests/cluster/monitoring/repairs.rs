//! Tests that replacements and mended files are shown.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use shared_registers::ids::ServerId;
use testing::processes::clients::Caller;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, counter, path, until_ok};

use super::{Web, on_terminal};
use crate::DIFATO;
use crate::health::{await_log, await_verdict};
use crate::server_run::{await_line, await_status, child, command, start_all, stop};

/// Waits until `status --json` has this value at `pointer`.
fn await_json(folder: &Folder, pointer: &str, wanted: Value) {
    until_ok(&format!("{pointer} is {wanted}"), || {
        let all: Value =
            serde_json::from_str(&folder.command("status", &["--json"]).stdout).unwrap();
        let found = all.pointer(pointer);
        if found == Some(&wanted) { Ok(()) } else { Err(format!("{found:?}")) }
    });
}

fn small_rings() -> Builder {
    Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20)
}

/// Sends more than the rings hold.
fn make_snapshots(folder: &Folder) {
    Caller::new(folder, 0).invoke_many((0..200).map(|_| vec![b'x'; 15_000]));
}

#[test]
fn an_overdue_replacement_is_shown_with_what_blocks_it_until_it_is_made() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let start = |id| command(&folder, id, &["--rejuvenate", "6s"]).spawn();
    let _two = [0, 1].map(start);
    await_json(&folder, "/0/guest/replaced_for", json!("start"));
    let brief = on_terminal(&folder, "");
    assert!(brief.contains(" start "), "{brief}");
    await_json(&folder, "/0/guest/blocked_by", json!([2]));
    await_verdict(&folder, "this cluster orders requests");
    // Each third turn is forced, and interrupts these reports (U18). So guest 1 may be missing.
    let is_shown = |text: &str, before: &str| {
        let clause = |who| format!("{before}the replacement of {who} is overdue");
        text.contains(&clause("guest 0")) || text.contains(&clause("guests 0, 1"))
    };
    until_ok("the status names the server that is away", || {
        let piped = await_verdict(&folder, " is overdue");
        let is_named = piped.code == Some(0)
            && is_shown(&piped.stdout, "")
            && piped.stdout.contains(" guard waits for server 2");
        is_named.then_some(()).ok_or(piped.stdout)
    });
    until_ok("a terminal shows it too", || {
        let brief = on_terminal(&folder, "");
        let has_both = brief.contains("2 of 3 servers are healthy") && is_shown(&brief, "* ");
        has_both.then_some(()).ok_or(brief)
    });
    let exporter = Web::start(&folder, "exporter");
    let is = |name, wanted| exporter.await_metric(name, |value| value == wanted);
    is(r#"difato_guest_replacement_overdue{server="0"}"#, 1.0);
    is(r#"difato_guest_replacement_blocked{server="0",peer="2"}"#, 1.0);
    is(r#"difato_guest_replacement_blocked{server="0",peer="1"}"#, 0.0);

    let _third = start(2);
    is(r#"difato_guest_replaced{server="0",cause="turn"}"#, 1.0);
    is(r#"difato_guest_replacement_overdue{server="0"}"#, 0.0);
}

#[test]
fn flipped_bits_in_a_folder_of_snapshots_are_reported() {
    let mut cluster = small_rings().start();
    make_snapshots(&cluster.folder);
    cluster.await_delivered(1, 200);
    cluster.await_counter(1, "snapshots_stored", 1);
    assert_eq!(cluster.total("snapshot_files_mended"), 0);
    cluster.stop(Role::Guest, 1);
    let mut manifests = 0;
    for entry in fs::read_dir(cluster.folder.paths().snapshots(ServerId(1))).unwrap() {
        let file = entry.unwrap().path();
        manifests += usize::from(path(&file).contains("/manifest-"));
        if ["/manifest-", "/part-"].iter().any(|kind| path(&file).contains(kind)) {
            let mut bytes = fs::read(&file).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(file, bytes).unwrap();
        }
    }
    cluster.restart(Role::Guest, 1);
    await_log(&cluster.folder, "guest-replica-1", &format!("manifests={manifests} indexes=0"));
    cluster.await_counter(1, "snapshot_files_mended", manifests as u64 + 1);
    await_verdict(&cluster.folder, "orders requests, but server 1 has mended damaged files").done();
}

#[test]
fn mended_indexes_of_a_disk_are_still_reported_by_the_next_guest() {
    let _permit = Permit::wait();
    let folder = small_rings().init();
    let no_turns = ["--rejuvenate", "off"];
    let [_first, second, _third] = start_all(&folder, &no_turns);
    make_snapshots(&folder);
    await_status(&folder, 1, |status| counter(status, "snapshots_stored") > 0);
    stop(second);
    let disk = folder.paths().snapshot_disk(ServerId(1));
    let mut bytes = fs::read(&disk).unwrap();
    let indexes = bytes.chunks_mut(4096).filter(|block| block.starts_with(b"difato disk"));
    let mut flipped = 0;
    for index in indexes {
        index[60] ^= 1;
        flipped += 1;
    }
    fs::write(disk, bytes).unwrap();

    let mut second = command(&folder, 1, &no_turns).spawn();
    await_line(&mut second, &format!("check the disk parts=0 manifests=0 indexes={flipped}"));
    kill(Pid::from_raw(child(&second, "guest-replica")), Signal::SIGKILL).unwrap();
    await_json(&folder, "/1/guest/replaced_for", json!("exited"));
    await_status(&folder, 1, |status| counter(status, "snapshots_stored") > 0);
    await_json(&folder, "/1/mended/snapshot_files", json!(flipped));
    await_verdict(&folder, "server 1 has mended damaged files").done();
    let metric = r#"difato_guest_snapshot_files_mended_total{server="1"}"#;
    Web::start(&folder, "exporter").await_metric(metric, |count| count == f64::from(flipped));
}
