//! Clusters below level 5: the commands refuse them, and `finish-upgrade` keeps their data (U19).

use std::fs;

use coordination::{Batch, Put, Reply, Request, SpaceRequest, key};
use coordination_client::key_file;
use testing::processes::clients::Caller;
use testing::processes::permit::Permit;
use testing::processes::{Cluster, Folder, Role, counter};

use super::{Shell, assert_ended, builder};
use crate::backup::{back_up, restore};
use crate::server_run::await_status;
use crate::up::{interrupt, up};

const FINISH: &str = "cluster finish-upgrade --yes";

fn shell(folder: &Folder) -> Shell {
    Shell { dir: folder.dir.clone(), space: "etcd".into() }
}

/// Stores a value as a client of an earlier release does. Returns whether the service took it.
fn put(caller: &Caller, name: &str, value: Vec<u8>) -> bool {
    let batch = Batch::default().then(Put::new(key![name], value));
    let reply = caller.invoke(Request::Space("etcd".into(), SpaceRequest::Batch(batch)).encode());
    Reply::decode(&reply.bytes).unwrap().answer.is_ok()
}

#[test]
fn every_command_names_the_upgrade_and_changes_nothing() {
    let cluster = builder().level(4).start();
    let shell = Shell::new(&cluster);
    assert!(put(&Caller::new(&cluster.folder, 50), "k", b"v".into()));
    for line in [
        "get k",
        "put k other",
        "delete k",
        "take k",
        "watch k",
        "forget 2 --client 0",
        "lock k -- true",
        "lease grant 1h",
        "lease list",
        "space list",
        "space show etcd",
        "space change etcd --history 1MiB --client 0",
        "space create new --client 0",
        "space create new --encrypted --client 0",
        "space encrypt etcd --client 0",
        "space delete etcd --client 0",
        "settings",
        "settings --capacity 1GiB --client 0",
        "put-back --all --revision 2 --client 0 --yes",
    ] {
        shell.fails(line, 2, "difato cluster finish-upgrade");
    }
    assert!(!cluster.folder.dir.join(key_file::FOLDER).exists());
    shell.ok(FINISH);
    assert_eq!(shell.ok("get k --space etcd"), "v");
    assert_eq!(shell.ok("get --all"), "");
    assert!(!shell.ok("space list").contains("new"));
}

#[test]
fn the_upgrade_waits_until_each_guest_and_host_takes_the_largest_entries() {
    let mut cluster = builder().old_limits().start();
    let shell = shell(&cluster.folder);
    cluster.folder.set("max_payload_bytes", "4194304");
    for id in 0..3 {
        for (role, name) in
            [(Role::Guest, "max_payload_bytes"), (Role::Host, "host_max_payload_bytes")]
        {
            shell.fails(FINISH, 2, &format!("server {id} runs with max_payload_bytes = 2097152"));
            cluster.stop(role, id);
            cluster.restart(role, id);
            await_status(&cluster.folder, id, |status| {
                counter(status, name) == 4 << 20 && status.host_up && status.catching_up.is_none()
            });
        }
    }
    shell.ok(FINISH);
    shell.command("put large").stdin(&vec![b'x'; 1 << 20]).run().done();
    assert_eq!(shell.json("space show etcd")["bytes"], 2u64 << 30);
}

/// A restart and a restore both execute the requests again, and newer rules would store the value.
#[test]
fn a_value_that_the_small_limits_have_refused_stays_refused() {
    let _permit = Permit::wait();
    let folder = builder().old_limits().init();
    let (running, shell) = (up(&folder), shell(&folder));
    let caller = Caller::new(&folder, 50);
    assert!(put(&caller, "small", b"v".into()));
    assert!(!put(&caller, "large", vec![b'x'; 100_000]));
    drop(caller);
    interrupt(running);
    folder.set("max_payload_bytes", "4194304");
    let backup = back_up(&folder, "backup").0;
    for is_restored in [false, true] {
        if is_restored {
            restore(&folder, &[&backup]);
        }
        let running = up(&folder);
        shell.ok(FINISH);
        assert_eq!(shell.ok("get --all"), "small v");
        interrupt(running);
    }
}

#[test]
fn an_upgrade_keeps_the_data_and_says_beforehand_if_history_will_go() {
    let cluster = builder().level(0).start();
    let shell = shell(&cluster.folder);
    let caller = Caller::new(&cluster.folder, 50);
    for key in (0..26).chain(0..12) {
        assert!(put(&caller, &format!("k{key}"), vec![b'x'; 1 << 20]));
    }
    shell.fails("cluster finish-upgrade --yes --capacity 32MiB", 2, "of data need a capacity");
    let asked = shell.command("cluster finish-upgrade --capacity 40MiB").run();
    assert!(asked.code == Some(2) && asked.stdout.contains("history will go"), "{asked}");
    shell.fails("settings", 2, "finish-upgrade");
    assert!(!shell.ok("cluster finish-upgrade --yes").contains("history"));
    assert_eq!(shell.ok("get k0 --revision 2").len(), 1 << 20);
    assert_eq!(shell.json("settings")["level"], 6);
}

/// Replaces a guest. Only one that reads a snapshot can refuse its level.
fn next_guest_reads_a_snapshot(cluster: &mut Cluster, id: u16) -> bool {
    cluster.kill(Role::Guest, id);
    cluster.restart(Role::Guest, id);
    cluster.await_status(id, "it is active", |it| it.catching_up.is_none());
    cluster.counter(id, "snapshots_restored") > 0
}

#[test]
fn u19_an_upgrade_ends_only_when_guests_start_from_a_snapshot_with_its_level() {
    let mut cluster = builder().level(0).start();
    let shell = shell(&cluster.folder);
    assert!(put(&Caller::new(&cluster.folder, 50), "k", b"v".into()));
    // One store alone makes no checkpoint stable.
    let stores = [1, 2].map(|id| cluster.folder.dir.join(format!("snapshots/{id}")));
    for store in &stores {
        fs::rename(store, store.with_extension("away")).unwrap();
        fs::write(store, "").unwrap();
    }
    let said = shell.command("cluster finish-upgrade --yes --timeout 1s").run();
    assert_ended(&said, 1, "no checkpoint has become stable");
    assert!(said.stdout.contains("The level is 6") && !said.stdout.contains("finished"), "{said}");
    for store in &stores {
        fs::remove_file(store).unwrap();
        fs::rename(store.with_extension("away"), store).unwrap();
    }

    // A stable checkpoint is not enough.
    cluster.await_status(2, "the checkpoint is stable", |it| it.stable.is_some());
    assert!(!next_guest_reads_a_snapshot(&mut cluster, 2));
    let said = shell.ok("cluster finish-upgrade");
    assert!(said.contains("The upgrade is finished"), "{said}");
    for id in cluster.ids() {
        assert!(next_guest_reads_a_snapshot(&mut cluster, id));
    }
    assert_eq!(shell.json("settings")["level"], 6);
    assert_eq!(shell.ok("get k"), "v");
}
