//! Tests what single hosts find after a power failure (T1, R10), and their `server.toml`.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::time::UNIX_EPOCH;

use protocol::application::KeyValue;
use shared_registers::cluster::ServerSettings;
use shared_registers::ids::ServerId;
use shared_registers::layout::{SET, read, stream_word};
use testing::processes::clients::Caller;
use testing::processes::{Builder, Cluster, Role, until};

use crate::DIFATO;
use crate::backup::{back_up, restore};
use crate::recovery::{await_log, log, read_file, word};

const PAGE: usize = 4096;

fn open(cluster: &Cluster, id: u16) -> File {
    File::options().read(true).write(true).open(read_file(cluster, id)).unwrap()
}

fn await_mark(cluster: &Cluster, id: u16, marked: bool) {
    let file = open(cluster, id);
    until(&format!("the mark of host {id} is {marked}"), || {
        (word(&file, read::DURABLE) == SET) == marked
    });
}

/// Makes the files of a killed host look as they do after a reboot.
pub(crate) fn reboot(cluster: &Cluster, id: u16) {
    open(cluster, id).write_all_at(&[0x55; 8], 8 * read::BOOT as u64).unwrap();
}

/// A cluster with durability `disk` whose hosts sync first only while another is away.
pub(crate) fn in_the_quick_mode() -> Cluster {
    let mut cluster = Builder::new(DIFATO).set("durability", "\"disk\"").start();
    cluster.kill_all();
    // As Notepad saves it.
    let settings = "\u{feff}record_tags = true\r\nalways_sync_first = false\r\n";
    fs::write(cluster.folder.paths().server_toml(), settings).unwrap();
    cluster.serving()
}

fn start_server(cluster: &mut Cluster, id: u16) {
    cluster.start(Role::Host, id);
    cluster.start(Role::Guest, id);
}

fn kill_server(cluster: &mut Cluster, id: u16) {
    cluster.kill(Role::Host, id);
    cluster.kill(Role::Guest, id);
}

#[test]
fn a_page_with_the_crc_of_zeros_that_misses_two_disks_changes_no_value() {
    let builder = Builder::new(DIFATO).application("kv").set("ring_bytes", 2 << 20);
    let mut cluster = builder.set("max_payload_bytes", 64 << 10).start();
    let unit = [*b"evil", (crc32fast::hash(b"evil") ^ crc32fast::hash(&[0; 4])).to_le_bytes()];
    let (unit, caller) = (unit.as_flattened(), Caller::new(&cluster.folder, 0));
    // One of these is aligned with the pages.
    let values = (0..8).map(|shift| [&vec![1; shift][..], &unit.repeat(3 * PAGE / 8)].concat());
    let values = Vec::from_iter((b'a'..).zip(values));
    for (key, value) in &values {
        caller.invoke(KeyValue::put(&[*key], value));
    }
    cluster.ids().for_each(|id| cluster.await_delivered(id, 8));
    cluster.kill_all();
    for id in [0, 1] {
        let bytes = fs::read(read_file(&cluster, id)).unwrap();
        let page = bytes.chunks(PAGE).position(|page| page == unit.repeat(PAGE / 8)).unwrap();
        open(&cluster, id).write_all_at(&[0; PAGE], (page * PAGE) as u64).unwrap();
    }
    cluster.ids().for_each(|id| reboot(&cluster, id));
    cluster.ids().for_each(|id| start_server(&mut cluster, id));
    for (key, value) in &values {
        let reply = caller.invoke(KeyValue::get(&[*key])).bytes;
        assert!(reply[1..] == value[..], "the value of {} has changed", char::from(*key));
    }
    assert!(log(&cluster, 0).contains("holds a damaged record"));
    assert_eq!(mended(&cluster, 0), [0, 0], "a power failure explains that");
    let tags = fs::metadata(cluster.folder.paths().tags(ServerId(0))).unwrap();
    assert_eq!(tags.permissions().mode() & 0o777, 0o600, "no guest may read the key");
}

#[test]
fn with_one_server_down_the_cluster_goes_on_after_another_has_lost_power() {
    let mut cluster = in_the_quick_mode();
    let caller = Caller::new(&cluster.folder, 0);
    let mut orders = caller.invoke_all("all are up", 10);
    await_mark(&cluster, 1, false);
    kill_server(&mut cluster, 2);
    await_mark(&cluster, 1, true);
    orders.extend(caller.invoke_all("one is down", 10));
    kill_server(&mut cluster, 1);
    reboot(&cluster, 1);
    start_server(&mut cluster, 1);
    orders.extend(caller.invoke_all("after the power failure", 10));
    assert_eq!(orders, Vec::from_iter(1..=30));
    assert!(!log(&cluster, 1).contains("is recovering"), "{}", log(&cluster, 1));
    await_log(&cluster, 0, "another host is away, so each record is synced before");
    start_server(&mut cluster, 2);
    await_mark(&cluster, 0, false);
    await_log(&cluster, 0, "all other hosts are back");
}

#[test]
fn by_default_two_servers_go_on_although_the_sequencer_never_returns_from_a_blackout() {
    let mut cluster = Builder::new(DIFATO).set("durability", "\"disk\"").start();
    let caller = Caller::new(&cluster.folder, 0);
    caller.invoke_all("before", 50);
    cluster.kill_all();
    for id in [1, 2] {
        reboot(&cluster, id);
        start_server(&mut cluster, id);
    }
    assert_eq!(caller.invoke("after").order.0, 51);
    assert_eq!(mended(&cluster, 1), [0, 0]);
}

/// How often a host has found its file damaged, and when it last did.
fn mended(cluster: &Cluster, id: u16) -> [u64; 2] {
    ["host_files_mended", "host_mended_at_ms"].map(|name| cluster.counter(id, name))
}

#[test]
fn a_host_counts_damage_to_its_file_also_after_a_reboot() {
    let mut cluster = Builder::new(DIFATO).set("durability", "\"disk\"").start();
    let caller = Caller::new(&cluster.folder, 0);
    let now = || UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    for count in 1..=2 {
        caller.invoke_all("some", 10);
        let file = open(&cluster, 1);
        until("it has synced a record, and does not recover", || {
            let synced = word(&file, stream_word(ServerId(0), read::COPIED_SEQ));
            synced > 0 && word(&file, read::RECOVERING) == 0
        });
        kill_server(&mut cluster, 1);
        file.write_all_at(b"rot", PAGE as u64 + 20).unwrap();
        if count == 2 {
            reboot(&cluster, 1);
        }
        let before = now();
        start_server(&mut cluster, 1);
        cluster.await_counter(1, "host_files_mended", count);
        let [found, at] = mended(&cluster, 1);
        assert!(found == count && (before..=now()).contains(&at), "{found} at {at}");
    }
}

#[test]
fn tags_go_off_and_on_while_the_cluster_serves_and_a_mistake_in_server_toml_is_named() {
    let mut cluster = Builder::new(DIFATO).start();
    let (caller, paths) = (Caller::new(&cluster.folder, 0), cluster.folder.paths());
    let mut orders = caller.invoke_all("with tags", 10);
    for (settings, tags) in [("record_tags = false", false), ("record_tags=true", true), ("", true)]
    {
        fs::write(paths.server_toml(), settings).unwrap();
        for id in cluster.ids() {
            cluster.kill(Role::Host, id);
            cluster.start(Role::Host, id);
            until("it has read its settings", || paths.tags(ServerId(id)).exists() == tags);
            orders.extend(caller.invoke_all("more", 10));
        }
    }
    assert_eq!(orders, Vec::from_iter(1..=100));
    assert!(cluster.ids().all(|id| !log(&cluster, id).contains("is recovering")));
    await_log(&cluster, 0, "tags, so the records so far were checked by CRC alone");
    await_log(&cluster, 0, "server.toml: with `record_tags = false`");
    for (settings, cause) in [
        ("\nrecord_tag = true", "server.toml: line 2, record_tag: unknown field"),
        ("record_tags = \"yes\"", "server.toml: line 1, record_tags: invalid type"),
    ] {
        fs::write(paths.server_toml(), settings).unwrap();
        let said = cluster.folder.command("host-agent", &["--id", "0"]);
        assert!(said.code == Some(2) && said.stderr.contains(cause), "{said}");
    }
}

#[test]
fn a_restored_cluster_keeps_its_mode() {
    let mut cluster = Builder::new(DIFATO).start();
    let paths = cluster.folder.paths();
    Caller::new(&cluster.folder, 0).invoke("one");
    fs::remove_file(paths.server_toml()).unwrap();
    let (usual, _) = back_up(&cluster.folder, "usual");
    fs::write(paths.server_toml(), "always_sync_first = false").unwrap();
    let (quick, _) = back_up(&cluster.folder, "quick");
    cluster.kill_all();
    // The replaced folder supplies the keys, and its `true` would win over a backup's `false`.
    for (file, always) in [(quick, false), (usual, true)] {
        restore(&cluster.folder, &[&file]);
        assert_eq!(ServerSettings::load(&paths).unwrap().always_sync_first, always);
    }
}
