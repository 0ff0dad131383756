//! A change gives the servers another durability and retention, and the lease clock (G11).

use std::fs::File;
use std::os::unix::fs::FileExt;

use client::admin::query_status;
use cluster_folder::cluster_text::planned::PlannedSettings;
use shared_registers::cluster::{Durability, Paths, load_keys};
use shared_registers::layout::read;
use testing::processes::clients::runtime;
use testing::processes::{PATIENCE, counter, path, until};

use super::{Fleet, UNIT};
use crate::backup::assert_refused;
use crate::blackouts::{Sender, assert_all_there};
use crate::disk::Disk;
use crate::durable_files::small_rings;

const SAFE: PlannedSettings = PlannedSettings {
    durability: Durability::Disk,
    retain_messages: 300_000,
    retain_bytes: 64 << 20,
    lease_clock: true,
};
const TO_SAFE: &str = "--durability disk --retain-messages 300k --retain-bytes 64MiB --lease-clock";

impl Fleet {
    /// Sets up a `log` with the defaults of a trial of release 0.7.0. `app` has clients 1 to 3.
    fn set_up_weak_log(&self) {
        self.init("--machines $M0,$M1,$M2 --application log --durability process");
        self.run("sed -i /^lease_clock/d c/cluster.toml");
        small_rings(&self.site.file("c"));
        self.change("");
        self.run("difato client export --dir c --id 1-3 | difato client install - --dir app");
    }

    /// The value with which each server of the operator's folder `dir` runs, once all of them serve.
    fn setting_in_force(&self, dir: &str, name: &str) -> Vec<u64> {
        super::super::until_repaired(|| self.site.is_healthy(dir));
        let keys = load_keys(&Paths::new(self.site.file(dir)).operator_keys()).unwrap();
        let reports = runtime().block_on(query_status(&self.cluster(dir), &keys, PATIENCE));
        reports.iter().flatten().map(|status| counter(status, &format!("setting:{name}"))).collect()
    }

    /// Asserts that the folder `dir` has these settings, and that all its servers run with them.
    #[track_caller]
    fn assert_settings(&self, dir: &str, wanted: PlannedSettings) {
        assert_eq!(PlannedSettings::of(&self.cluster(dir)), wanted);
        for (name, value) in [
            ("durability", u64::from(wanted.durability == Durability::Disk)),
            ("retain_messages", wanted.retain_messages as u64),
            ("retain_bytes", wanted.retain_bytes as u64),
            ("lease_clock", u64::from(wanted.lease_clock)),
        ] {
            assert_eq!(self.setting_in_force(dir, name), [value; 3], "{name}");
        }
    }
}

#[test]
fn g11_clients_listeners_and_other_folders_follow_a_change_of_the_settings() {
    let fleet = Fleet::new();
    fleet.set_up_weak_log();
    fleet.run("cp -a c colleague");
    let listener = fleet.site.script("exec difato listen --dir app --client 3 --from 1").spawn();
    let sender = Sender::start(&fleet.site.file("app"), 1);
    sender.await_more(20);
    let said = fleet.change(&format!("{TO_SAFE} --machines $M0,$M1,$M3"));
    for words in [
        "The durability changes from process to disk.",
        "from 250000 to 300000 messages",
        "from 256MiB to 64MiB of payload",
        "The lease clock is switched on.",
    ] {
        assert!(said.contains(words), "{said}");
    }
    sender.await_more(20);
    let answers = sender.finish();
    until("the listener has heard all", || listener.stdout().lines().count() >= answers.len());
    assert_all_there(&fleet.site.file("app"), answers);
    fleet.assert_settings("c", SAFE);

    // The colleague's folder must neither refuse this change, nor bring the old values back.
    let said = fleet.run("difato cluster change --dir colleague --yes --retain-messages 5");
    assert!(said.contains("are erased") && !said.contains("durability"), "{said}");
    fleet.assert_settings("colleague", PlannedSettings { retain_messages: 5, ..SAFE });
    let first = fleet.try_run("difato listen --dir app --client 2 --from 1 --count 1");
    assert_refused(&first, 2, "has expired");
}

#[test]
fn g11_a_restore_keeps_the_settings_whether_the_backup_or_the_folder_is_older() {
    let fleet = Fleet::new();
    fleet.set_up_weak_log();
    fleet.run(
        "difato send --dir app --client 1 hello
         difato cluster save-keys --dir c old.keys; cp old.keys new.keys
         difato backup --dir c --ssh before",
    );
    fleet.change(&format!("{TO_SAFE} --keys new.keys"));
    fleet.run("difato backup --dir c --ssh after");
    for (backup, dir, keys) in [("before", "c", "new.keys"), ("after", "anew", "old.keys")] {
        fleet.stop("$M0 $M1 $M2");
        fleet.run(&format!("difato cluster restore {backup} --dir {dir} --keys {keys} --yes"));
        fleet.assert_settings(dir, SAFE);
        let first = fleet.run(&format!("difato listen --dir {dir} --client 2 --from 1 --count 1"));
        assert_eq!(first, "1 1 hello\n");
    }
}

#[test]
fn g11_a_plan_by_hand_changes_the_settings_unless_a_host_would_keep_its_own() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0 --durability process");
    fleet.install(1);
    fleet.run("difato put --dir c greeting hello; difato server prepare --dir $M0 >0.pub");
    let refused = |script: &str, why: &str| assert_refused(&fleet.try_run(script), 2, why);
    refused("difato cluster plan --dir c 0.pub --retain-messages 5", "nobody can listen");
    // A host of release 0.7.0 makes such an offer.
    fleet.run("grep -v '^# Takes' 0.pub >old.pub");
    refused("difato cluster plan --dir c old.pub --durability disk", "upgrade it first");
    fleet.run("difato cluster plan --dir c old.pub");

    let said = fleet.run("difato cluster plan --dir c 0.pub --durability disk");
    assert!(said.contains("from process to disk"), "{said}");
    let switch = fleet.site.script("exec difato server switch --dir $M0 c/plan.toml").spawn();
    until("the host is ready", || switch.stdout().starts_with("Ready"));
    fleet.run("difato cluster seal --dir c");
    switch.wait().done();
    assert_eq!(fleet.setting_in_force("c", "durability"), [1]);
    assert_eq!(fleet.run("difato get --dir c greeting").trim_end(), "hello");
}

#[test]
fn a_host_that_does_not_know_the_level_is_refused_before_the_set_up_and_before_a_seal() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0");
    let plan_with_old_host = || {
        let said = fleet.try_run(
            "difato server prepare --dir $M0 --trusted $M0:7000 --payload $M0:7001 >0.pub
             sed -i '/^# Memory/s/[0-9]*$/5/' 0.pub; difato cluster plan --dir c 0.pub",
        );
        assert_refused(&said, 2, "does not know the cluster's level");
    };
    plan_with_old_host();
    fleet.change("");
    plan_with_old_host();
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn g11_after_a_change_to_disk_under_load_a_power_failure_costs_no_answered_request() {
    let disk = Disk::with_bytes(1 << 30);
    let mut fleet = Fleet::new();
    let link_machines = |fleet: &Fleet, disk: &Disk| {
        let at = disk.cluster();
        let at = path(&at);
        fleet.run(&format!("for m in $M0 $M1 $M2; do mkdir -p {at}/$m; ln -sfn {at}/$m $m; done"));
    };
    link_machines(&fleet, &disk);
    fleet.set_up_weak_log();
    let sender = Sender::start(&fleet.site.file("app"), 1);
    sender.await_more(200);
    fleet.change("--durability disk");
    sender.await_more(200);

    // A server ends with its guard, and has no time to sync.
    (0..3).for_each(|id| fleet.units.remove(&id).unwrap().kill_with_children());
    let has_stopped = |machine: &String| {
        let paths = Paths::new(fleet.site.file(machine));
        !cluster_folder::Folder::any_server_runs(&paths)
    };
    until("all hosts have ended", || fleet.site.machines.iter().all(has_stopped));
    let left = disk.after_power_failure();
    link_machines(&fleet, &left);
    for (id, machine) in fleet.site.machines.iter().enumerate() {
        // The hosts must take their files for those of an earlier boot.
        let file = fleet.site.file(&format!("{machine}/registers/{id}/read"));
        let file = File::options().write(true).open(file).unwrap();
        file.write_all_at(&[0x55; 8], 8 * read::BOOT as u64).unwrap();
        let unit = fleet.site.script(&format!("M=$M{id}; rm $M.silent\n{UNIT}")).spawn();
        fleet.units.insert(id, unit);
    }
    sender.await_more(20);
    assert_all_there(&fleet.site.file("app"), sender.finish());
}
