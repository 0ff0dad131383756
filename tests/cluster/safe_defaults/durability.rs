//! An answered request survives a power failure, and an existing trial cluster can get that too.

use std::fs;

use cluster_folder::cluster_text::planned::PlannedSettings;
use serde_json::Value;
use shared_registers::cluster::Durability;
use testing::processes::command::{CommandOutput, Running};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, counter, path, until};

use crate::backup::assert_refused;
use crate::blackouts::{Sender, assert_all_there, up};
use crate::disk::Disk;
use crate::server_run::{await_status, start_all, stop};
use crate::{DIFATO, difato, test_program};

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn the_log_of_the_readme_has_all_answered_messages_after_a_power_failure() {
    let (disk, _permit) = (Disk::with_bytes(2 << 30), Permit::wait());
    let boot = tempfile::NamedTempFile::new().unwrap();
    let dir = disk.cluster();
    difato(["cluster", "init", path(&dir), "--application", "log"]).run().done();
    let running = up(&dir, boot.path(), 0);
    until("the cluster serves", || running.stdout().contains("up and serving"));
    let messages: String = (1..=200).map(|number| format!("message {number}\n")).collect();
    let send = difato(["send", "--dir", path(&dir), "--client", "0", "--lines"])
        .stdin(messages.as_bytes());
    assert_eq!(send.run().lines().len(), 200);
    running.kill_with_children();

    let left = disk.after_power_failure();
    let dir = left.cluster();
    let running = up(&dir, boot.path(), 1);
    let next = difato(["send", "--dir", path(&dir), "--client", "0", "after"]).run().done();
    assert_eq!(next, "201\n");
    let listen = ["listen", "--dir", path(&dir), "--client", "1", "--from", "1", "--count", "200"];
    let wanted: String = (1..=200).map(|number| format!("{number} 0 message {number}\n")).collect();
    assert_eq!(difato(listen).run().done(), wanted);
    running.kill_with_children();
}

#[test]
fn without_flags_a_cluster_is_a_durable_and_encrypted_coordination_service() {
    let temp = tempfile::tempdir().unwrap();
    let init = |name: &str, flags: &[&str]| {
        let dir = temp.path().join(name);
        difato(["cluster", "init", path(&dir), "--json"]).args(flags.iter().copied()).run()
    };
    let made = |name, flags| serde_json::from_str::<Value>(&init(name, flags).done()).unwrap();
    let usual = made("usual", &[]);
    assert_eq!(
        (&usual["application"], &usual["encrypted"]),
        (&"coordination".into(), &true.into())
    );
    assert!(temp.path().join("usual/keys/spaces/etcd.key").exists());
    assert_eq!(made("named", &["--encrypted"])["encrypted"], true);
    assert_eq!(made("plain", &["--plain"])["encrypted"], false);
    assert!(!temp.path().join("plain/keys/spaces/etcd.key").exists());
    assert_refused(&init("both", &["--plain", "--encrypted"]), 2, "--plain");

    let own = format!("--guest={}", path(&test_program("ledger")));
    for flag in ["--f=1", "--application=log", "--application=kv", &own] {
        let cluster = Builder::without_flags(DIFATO).flag(flag).init().description();
        assert_eq!((cluster.limits.durability, cluster.lease_clock), (Durability::Disk, true));
    }
}

/// A trial cluster with the defaults of release 0.7.0.
fn weak_log() -> Folder {
    let folder =
        Builder::without_flags(DIFATO).application("log").flag("--durability=process").init();
    let file = folder.paths().cluster_toml();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(file, text.replace("lease_clock = true\n", "")).unwrap();
    folder
}

/// A trial needs no ssh, so the command finds none.
fn change(folder: &Folder, flags: &str) -> CommandOutput {
    let command = difato(["cluster", "change", "--dir", path(&folder.dir)]);
    command.args(flags.split(' ')).env("PATH", folder.beside()).run()
}

fn serving(folder: &Folder) -> Running {
    let running = difato(["cluster", "up", path(&folder.dir)]).spawn();
    until("the cluster serves", || running.stdout().contains("up and serving"));
    running
}

#[test]
fn a_running_trial_gets_other_settings_while_clients_and_a_listener_go_on() {
    let (_permit, folder) = (Permit::wait(), weak_log());
    let _running = serving(&folder);
    let listen = ["listen", "--dir", path(&folder.dir), "--client", "3", "--from", "1"];
    let listener = difato(listen).spawn();
    let sender = Sender::start(&folder.dir, 1);
    sender.await_more(20);

    assert_refused(&change(&folder, "--durability disk"), 2, "--yes");
    let flags = "--yes --durability disk --lease-clock --retain-messages 300k";
    let said = change(&folder, flags).done();
    for words in ["from process to disk", "from 250000 to 300000 messages", "clock is switched on"]
    {
        assert!(said.contains(words), "{said}");
    }
    for id in 0..3 {
        await_status(&folder, id, |status| {
            let setting = |name| counter(status, &format!("setting:{name}"));
            status.catching_up.is_none()
                && status.delivered.0 > 0
                && ["durability", "lease_clock", "retain_messages"].map(setting) == [1, 1, 300_000]
        });
    }
    sender.await_more(20);
    let answers = sender.finish();
    let count = answers.len();
    until("the listener has heard all", || listener.stdout().lines().count() >= count);
    assert_all_there(&folder.dir, answers);
    assert!(change(&folder, flags).done().contains("has these settings already"));

    assert!(change(&folder, "--yes --retain-messages 5").done().contains("are erased"));
    let first = folder.command("listen", &["--client", "2", "--from", "1", "--count", "1"]);
    assert_refused(&first, 2, "has expired");
}

#[test]
fn servers_that_cluster_up_does_not_run_must_stop_first_and_a_restore_keeps_the_settings() {
    let (_permit, folder) = (Permit::wait(), weak_log());
    let servers = start_all(&folder, &[]);
    folder.command("send", &["--client", "0", "hello"]).done();
    let [backup, keys, new] = ["backup", "keys", "new"].map(|name| folder.beside().join(name));
    folder.command("backup", &[path(&backup)]).done();
    let flags = "--yes --durability disk --lease-clock";
    let before = PlannedSettings::of(&folder.description());
    assert_refused(&change(&folder, flags), 2, "stop them");
    assert_eq!(PlannedSettings::of(&folder.description()), before);

    drop(servers.map(stop));
    assert!(change(&folder, flags).done().contains("from their next start"));
    let safe = PlannedSettings { durability: Durability::Disk, lease_clock: true, ..before };
    assert_eq!(PlannedSettings::of(&folder.description()), safe);
    let running = serving(&folder);
    assert_eq!(folder.command("send", &["--client", "0", "again"]).done(), "2\n");
    drop(running);

    difato(["cluster", "save-keys", "--dir", path(&folder.dir), path(&keys)]).run().done();
    difato(["restore", path(&backup), "--dir", path(&new), "--keys", path(&keys)]).run().done();
    assert_eq!(PlannedSettings::of(&cluster_folder::Folder::open(&new).unwrap().cluster), safe);
}
