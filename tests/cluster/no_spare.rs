//! Tests that a degraded cluster reports which server is missing and why, because the next failure
//! would stop it. Losing a server or stored data must never go unreported.

use std::fs;

use shared_registers::ids::ServerId;
use testing::processes::clients::Caller;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Cluster, Folder, Role, counter, path, until};

use crate::server_run::await_status;
use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

/// Waits until `difato status` reports a working cluster and has `text` in its last line.
fn await_verdict(folder: &Folder, text: &str) {
    until(&format!("status succeeds and says `{text}`"), || {
        let status = folder.command("status", &[]);
        status.code == Some(0) && status.lines().pop().is_some_and(|line| line.contains(text))
    });
}

/// Rings are as small as can be, so that a few hundred messages make a snapshot.
fn small() -> Builder {
    Builder::new(DIFATO).set("ring_bytes", 2 << 20).set("max_payload_bytes", 8 << 10)
}

/// Sends messages until every server has stored snapshots.
fn fill(folder: &Folder) {
    let caller = Caller::new(folder, 0);
    caller.invoke_many((0..300).map(|_| vec![b'x'; 8000]));
    (0..3)
        .for_each(|id| _ = await_status(folder, id, |said| counter(said, "snapshots_stored") > 0));
}

#[test]
fn a_host_that_nobody_believes_is_named_though_the_others_go_on() {
    let words = "does not match the server's key file";
    let _permit = Permit::wait();
    let (folder, other) = (Builder::new(DIFATO).init(), Builder::new(DIFATO).init());
    let key = |folder: &Folder| folder.paths().host_keys(ServerId(1));
    fs::copy(key(&other), key(&folder)).unwrap();
    let running = difato(["cluster", "up", path(&folder.dir)]).spawn();
    until("`cluster up` names it", || {
        let said = running.stderr();
        said.contains("this cluster orders requests, but not all of its servers are healthy: ")
            && said.contains(words)
    });
    assert!(!running.stdout().contains("serving"), "{}", running.stdout());
    await_verdict(&folder, words);
    interrupt(running);
}

#[test]
fn a_server_that_was_retired_is_called_so_and_one_at_work_not_without_a_word() {
    let mut cluster = Builder::new(DIFATO).start();
    let retire = |cluster: &Cluster, id| cluster.folder.command("retire", &["--id", id, "--yes"]);
    cluster.kill(Role::Host, 2);
    cluster.kill(Role::Guest, 2);
    let said = retire(&cluster, "1");
    assert!(said.stderr.contains("server 1 is still running"), "{said}");
    assert!(said.stderr.contains("then tolerates 0 more failed"), "{said}");
    said.done();
    // The wrong server was retired. The error must give a remedy that works.
    let said = retire(&cluster, "2");
    assert_eq!(said.code, Some(2), "{said}");
    let empty = cluster.folder.paths().registers(ServerId(2));
    let way = format!("start it with an empty {}", empty.display());
    assert!(said.stderr.contains(&way), "{said}");
    fs::remove_dir_all(empty).unwrap();
    cluster.start(Role::Host, 2);
    cluster.start(Role::Guest, 2);
    await_verdict(&cluster.folder, "server 1 was retired");
    Caller::new(&cluster.folder, 0).invoke("it goes on");
}

#[test]
fn snapshots_without_records_are_kept_and_named() {
    let _permit = Permit::wait();
    let folder = small().init();
    let running = up(&folder);
    fill(&folder);
    interrupt(running);
    let paths = folder.paths();
    let copy = folder.dir.with_file_name("copy");
    fs::create_dir(&copy).unwrap();
    let registers = |id: ServerId| (paths.registers(id), copy.join(id.to_string()));
    for id in ServerId::all(3) {
        let (registers, away) = registers(id);
        fs::rename(&registers, away).unwrap();
        // As in a new cluster, no host has records to recover from.
        fs::create_dir(&registers).unwrap();
        fs::write(paths.fresh(id), "").unwrap();
    }
    let disks =
        || Vec::from_iter(ServerId::all(3).map(|id| fs::read(paths.snapshot_disk(id)).unwrap()));
    let before = disks();
    let said = difato(["cluster", "up", path(&folder.dir)]).run();
    assert_eq!(said.code, Some(2), "{said}");
    assert!(said.stderr.contains("the register files of all servers were lost"), "{said}");
    assert!(disks() == before, "it changed a snapshot");
    for id in ServerId::all(3) {
        let (registers, away) = registers(id);
        fs::remove_dir_all(&registers).unwrap();
        fs::rename(away, registers).unwrap();
    }
    let running = up(&folder);
    assert_eq!(folder.command("send", &["--client", "1", "on"]).done(), "301\n");
    interrupt(running);
}

#[test]
fn a_cluster_may_keep_fewer_messages_from_its_next_start_on() {
    let _permit = Permit::wait();
    let folder = small().init();
    let running = up(&folder);
    fill(&folder);
    interrupt(running);
    folder.set("retain_messages", "100");
    let running = up(&folder);
    assert_eq!(folder.command("send", &["--client", "1", "on"]).done(), "301\n");
    let oldest = folder.command("listen", &["--client", "2", "--from", "oldest", "--count", "1"]);
    assert!(oldest.done().starts_with("202 0 "));
    interrupt(running);
}
