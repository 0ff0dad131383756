//! The limits of a space, in a new cluster and after a restore.

use serde_json::json;
use testing::processes::command::CommandOutput;
use testing::processes::permit::Permit;
use testing::processes::{Folder, Role, counter};

use super::{Shell, assert_sentence, builder};
use crate::backup::{back_up, restore};
use crate::server_run::await_status;
use crate::up::{interrupt, up};

/// The largest value of the key `large`.
const LARGEST: usize = (3 << 19) - 16;

fn shell(folder: &Folder, space: &str) -> Shell {
    Shell { dir: folder.dir.clone(), space: space.into() }
}

fn put_large(shell: &Shell, byte: u8) -> CommandOutput {
    shell.command("put large").stdin(&vec![byte; LARGEST]).run()
}

#[track_caller]
fn assert_has_large(shell: &Shell, byte: u8) {
    assert!(shell.ok("get large").as_bytes() == vec![byte; LARGEST]);
}

#[test]
fn a_new_cluster_has_large_limits_and_so_has_its_restored_backup() {
    let _permit = Permit::wait();
    let folder = builder().init();
    let (running, etcd) = (up(&folder), shell(&folder, "etcd"));
    etcd.open_etcd();
    let shown = etcd.json("space show etcd");
    let sizes = ["bytes", "history_bytes", "max_entry_bytes"].map(|it| &shown[it]);
    assert_eq!(json!(sizes), json!([2u64 << 30, 2u64 << 30, 3 << 19]));
    put_large(&etcd, b'a').done();
    limits_of_a_space(&etcd);
    interrupt(running);

    // It has no snapshot yet, so the new cluster executes all these requests again.
    restore(&folder, &[&back_up(&folder, "backup").0]);
    let running = up(&folder);
    assert_has_large(&etcd, b'a');
    assert_eq!(etcd.json("space show own")["auto_compaction"], "1h 30m");
    interrupt(running);
}

fn limits_of_a_space(shell: &Shell) {
    let own = shell.create("own", "--plain --history 1MiB --auto-compaction 2 --per-client 64MiB");
    assert_sentence(&put_large(&own, b'a'), 2, "change own --client 0 --max-entry-bytes SIZE");
    let change = |flags: &str| own.json(&format!("space change own --client 0 {flags}"));
    let shown = change("--max-entry-bytes 1.5MiB --bytes 100MiB");
    assert_eq!(shown["per_client"], 100 << 20, "the space stays undivided");
    assert_eq!(json!([shown["history_bytes"], shown["auto_compaction"]]), json!([1 << 20, "2"]));
    put_large(&own, b'a').done();

    let shown = change("--history default --auto-compaction 90m --per-client 2MiB");
    assert_eq!(shown["history_bytes"], 100 << 20);
    own.ok("put large small");
    let shown = change("--bytes 1MiB --history 4MiB");
    assert!(shown["history_used_bytes"].as_u64() > Some(LARGEST as u64), "{shown}");
    assert!(own.ok("space show own").contains("\nhistory_used_bytes "));

    own.fails("space change own --client 0 --max-entry-bytes 2MiB --bytes 3MiB", 2, "1572864");
    own.fails("space change own --history 1KiB", 2, "the right `administer`");
    assert_eq!(own.json("space show own"), shown, "a refusal changes nothing");
    own.fails("settings --client 0 --max-entry-bytes 1MiB", 2, "`difato space change NAME");
}

#[test]
fn status_reports_a_host_that_cannot_take_the_largest_entries() {
    let mut cluster = builder().start();
    cluster.folder.set("max_payload_bytes", "2097152");
    cluster.stop(Role::Host, 2);
    cluster.restart(Role::Host, 2);
    await_status(&cluster.folder, 2, |status| counter(status, "host_max_payload_bytes") == 2 << 20);
    let status = Shell::new(&cluster).command("status").run();
    assert!(status.stdout.contains("host agent of server 2 cannot take the largest"), "{status}");
}
