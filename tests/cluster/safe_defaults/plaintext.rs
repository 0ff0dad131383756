//! The old plaintext of a space leaves the backups and the servers' files.

use std::fs;

use coordination::level::LEVEL;
use coordination_client::batch::{Get, Put};
use coordination_client::key_file::{self, KeyFile};
use coordination_client::limits::DEFAULT_CAPACITY;
use coordination_client::{Batch, Coordination, key};
use protocol::generation::seal;
use shared_registers::ids::ServerId;
use testing::processes::clients::{Caller, runtime};
use testing::processes::command::CommandOutput;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Cluster, Folder, Role, path, until};

use crate::file_search::holds;
use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

const PASSWORD: &str = "correct-horse-battery-staple";
const ENCRYPT: &str = "space encrypt s --client 0";

fn run(folder: &Folder, line: &str) -> CommandOutput {
    difato(line.split_whitespace()).env("DIFATO_DIR", &folder.dir).run()
}

/// Gives the plain space `s` the password in an entry, in its history and in a kept reply. Every
/// server then has it in its records and in its snapshot.
fn store_plain_password(folder: &Folder) {
    run(folder, "space create s --plain --users all --client 0").done();
    run(folder, &format!("put --space s password {PASSWORD}")).done();
    run(folder, &format!("put --space s password {PASSWORD}-2")).done();
    runtime().block_on(async {
        // The connection is never closed, so the servers keep its lane and its last reply.
        let service = Coordination::connect(&folder.dir, Some(1)).unwrap();
        let put = Batch::default().then(Put::new(key!["seen"], ""));
        service.space_unchecked("s").batch(put.then(Get::new(key!["password"]))).await.unwrap();
        std::mem::forget(service);
    });
    Caller::new(folder, 0).invoke(seal::checkpoint_payload());
    let paths = folder.paths();
    for id in ServerId::all(3) {
        let stores = [paths.snapshots(id), paths.snapshot_disk(id)];
        until("the password is in a snapshot", || {
            stores.iter().any(|store| holds(store, PASSWORD))
        });
        assert!(holds(&paths.read_file(id), PASSWORD));
    }
}

/// Makes a backup, and returns whether it holds the password.
fn is_in_new_backup(folder: &Folder) -> bool {
    let file = folder.beside().join("new.backup");
    run(folder, &format!("backup {}", path(&file))).done();
    let has_password = holds(&file, PASSWORD);
    fs::remove_file(file).unwrap();
    has_password
}

#[test]
fn s16_no_file_behind_a_wall_and_no_new_backup_holds_the_old_plaintext() {
    let _permit = Permit::wait();
    let folder = Builder::without_flags(DIFATO).init();
    let running = up(&folder);
    store_plain_password(&folder);
    assert!(is_in_new_backup(&folder));

    let said = run(&folder, ENCRYPT);
    assert!(said.stderr.contains("no new backup holds the old plaintext"), "{said}");
    assert!(!said.stderr.contains("may still have"), "{said}");
    said.done();
    assert!(!is_in_new_backup(&folder));
    until("all files are erased", || !holds(&folder.dir, PASSWORD));

    // What is left of the files is all that the cluster needs.
    interrupt(running);
    let running = up(&folder);
    let value = run(&folder, "get --space s password").done();
    assert_eq!(value.trim_end(), format!("{PASSWORD}-2"));
    assert!(!holds(&folder.dir, PASSWORD));
    interrupt(running);
}

#[test]
fn s16_a_server_that_was_down_erases_the_old_plaintext_when_it_returns() {
    let mut cluster = Builder::new(DIFATO).application("coordination").start();
    store_plain_password(&cluster.folder);
    let away = cluster.sequencer();
    cluster.kill(Role::Guest, away);
    cluster.kill(Role::Host, away);

    let said = run(&cluster.folder, ENCRYPT);
    assert!(said.stderr.contains(&format!("server {away} may still have")), "{said}");
    said.done();
    assert!(!is_in_new_backup(&cluster.folder));
    // With a later checkpoint, the server never reads the request to erase.
    let due = Caller::new(&cluster.folder, 0).invoke(seal::checkpoint_payload()).order;
    cluster.await_status(cluster.sequencer(), "a later checkpoint", |status| {
        status.stable.as_ref().is_some_and(|stable| stable.order >= Some(due))
    });
    assert!(holds(&cluster.folder.dir, PASSWORD));

    cluster.start(Role::Host, away);
    cluster.start(Role::Guest, away);
    until("the server has erased its files", || !holds(&cluster.folder.dir, PASSWORD));
}

#[test]
fn s16_the_end_of_an_upgrade_erases_what_an_earlier_conversion_has_left() {
    let cluster = Builder::new(DIFATO).application("coordination").level(5).start();
    let folder = &cluster.folder;
    store_plain_password(folder);
    let said = run(folder, ENCRYPT);
    assert!(said.stderr.contains("until you run `difato cluster finish-upgrade"), "{said}");
    assert!(said.code == Some(1) && said.stdout.contains("under key 1-"), "{said}");
    assert!(run(folder, "space show s --client 0 --json").done().contains(r#""encrypted":true"#));
    assert!(is_in_new_backup(folder));

    run(folder, "cluster finish-upgrade --yes").done();
    assert!(!is_in_new_backup(folder));
    until("all files are erased", || !holds(&folder.dir, PASSWORD));
}

/// A cluster of the highest level whose encrypted space `s` has left its old plaintext behind, as
/// after the restore of a backup that was made between a conversion's switch and its erasure.
fn with_unfinished_conversion() -> Cluster {
    let cluster = Builder::new(DIFATO).application("coordination").level(5).start();
    let folder = &cluster.folder;
    store_plain_password(folder);
    // At level 5 the conversion cannot erase, and the library's rise of the level does not either.
    assert_eq!(run(folder, ENCRYPT).code, Some(1));
    runtime().block_on(async {
        let service = Coordination::connect(&folder.dir, Some(0)).unwrap();
        service.raise_level(LEVEL, DEFAULT_CAPACITY).await.unwrap();
        service.close().await;
    });
    assert!(is_in_new_backup(folder));
    cluster
}

#[test]
fn s16_a_new_key_after_a_restore_erases_what_an_unfinished_conversion_has_left() {
    let mut cluster = with_unfinished_conversion();
    let away = cluster.sequencer();
    cluster.kill(Role::Guest, away);
    let file = key_file::path(&cluster.folder.paths(), "s");
    let id = KeyFile::load(&file, "s").unwrap().unwrap().id;

    let said = run(&cluster.folder, &format!("{ENCRYPT} --from {id}"));
    assert!(said.stderr.contains(&format!("server {away} may still have")), "{said}");
    said.done();
    assert!(!is_in_new_backup(&cluster.folder));
    cluster.start(Role::Guest, away);
    until("all files are erased", || !holds(&cluster.folder.dir, PASSWORD));
}

#[test]
fn s16_finishing_an_upgrade_again_erases_what_an_unfinished_conversion_has_left() {
    let cluster = with_unfinished_conversion();
    run(&cluster.folder, "cluster finish-upgrade --yes").done();
    assert!(!is_in_new_backup(&cluster.folder));
    until("all files are erased", || !holds(&cluster.folder.dir, PASSWORD));
}

#[test]
fn keys_that_were_saved_before_the_erasure_ended_open_a_blocked_space() {
    let cluster = Builder::new(DIFATO).application("coordination").start();
    let (folder, paths) = (&cluster.folder, cluster.folder.paths());
    run(folder, "space create s --plain --users all --client 0").done();
    run(folder, &format!("put --space s password {PASSWORD}")).done();
    run(folder, &format!("{ENCRYPT} --prepare")).done();
    let saved = folder.beside().join("cluster.keys");
    run(folder, &format!("cluster save-keys {}", path(&saved))).done();
    run(folder, ENCRYPT).done();

    // A restore without that key leaves only its id.
    let file = key_file::path(&paths, "s");
    let id = KeyFile::load(&file, "s").unwrap().unwrap().id;
    fs::write(&file, format!("space = \"s\"\nid = \"{id}\"\n")).unwrap();
    assert_ne!(run(folder, "get --space s password").code, Some(0));
    run(folder, &format!("cluster restore-keys {}", path(&saved))).done();
    assert_eq!(run(folder, "get --space s password").done().trim_end(), PASSWORD);
}
