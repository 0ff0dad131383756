//! The capacity on small machines (U11).

use std::collections::BTreeSet;

use coordination_client::{Coordination, key};
use serde_json::Value;
use testing::processes::command::{Running, children_of};
use testing::processes::until;

use super::Fleet;
use crate::up::interrupt;

/// Lets `sed` edit the last line of the offer of a machine whose name ends with this digit.
fn edit_offer(fleet: &Fleet, digit: u8, edit: &str) {
    let edited = format!("sh -c \"$command\" | sed '/^# Memory/{edit}'; exit");
    fleet
        .site
        .hook(&format!("case \"$MACHINE $command\" in *{digit}\\ exec*prepare*) {edited} ;; esac"));
}

fn settings(fleet: &Fleet) -> Value {
    serde_json::from_str(&fleet.run("difato settings --dir c --json")).unwrap()
}

#[test]
fn the_set_up_and_a_move_fit_the_smallest_machine() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --plain");
    fleet.run("difato client export --dir c --id 1 --to app");
    edit_offer(&fleet, 1, "s/: [0-9]* [0-9]*/: 1900 2048/");
    let said = fleet.change("");
    let mib = settings(&fleet)["capacity_bytes"].as_u64().unwrap() >> 20;
    assert!((128..512).contains(&mib) && said.contains(&format!("{mib}MiB, chosen")), "{said}");
    fleet.run("difato client export --dir c --id 1 --to app; ssh app difato put k v");

    edit_offer(&fleet, 3, "s/: [0-9]* [0-9]*/: 600 2048/");
    let said = fleet.try_run("difato cluster change --dir c --yes --machines $M0,$M1,$M3");
    assert!(said.code == Some(0) && said.stderr.contains("3) has 600MiB of memory"), "{said}");
    let advice = "no entries, but may drop old history; to keep the capacity, each server needs";
    assert!(said.stderr.contains(advice), "{said}");
    assert_eq!(capacity_mib(&fleet), 96);

    fleet.run("difato settings --dir c --client 0 --capacity 200MiB");
    edit_offer(&fleet, 4, "s/: [0-9]* [0-9]*/: 600 2048/");
    let said = fleet.try_run("difato cluster change --dir c --yes --machines $M0,$M1,$M4");
    assert!(said.code == Some(0) && said.stderr.contains("200MiB needs"), "{said}");
    assert_eq!(capacity_mib(&fleet), 200);
}

#[test]
fn a_slightly_smaller_disk_changes_nothing_and_gets_no_warning() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --plain");
    edit_offer(&fleet, 1, "s/: [0-9]* [0-9]*/: 8192 3072/");
    fleet.change("");
    let before = capacity_mib(&fleet);

    edit_offer(&fleet, 3, "s/: [0-9]* [0-9]*/: 8192 2930/");
    let said = fleet.try_run("difato cluster change --dir c --yes --machines $M0,$M1,$M3");
    assert!(said.code == Some(0) && !said.stderr.contains("of memory and"), "{said}");
    assert_eq!(capacity_mib(&fleet), before);
}

fn capacity_mib(fleet: &Fleet) -> u64 {
    settings(fleet)["capacity_bytes"].as_u64().unwrap().div_ceil(1 << 20)
}

#[test]
fn a_restore_fits_a_fitted_capacity_again_without_the_old_folder() {
    let fleet = Fleet::running();
    fleet.run(
        "difato cluster save-keys --dir c saved; difato cluster fit --dir c --at-most 512MiB
         back-up monday",
    );
    assert_eq!(capacity_mib(&fleet), 512);
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r c $M2");
    edit_offer(&fleet, 3, "s/: [0-9]*/: 600/");
    fleet.change("--keys saved --backup monday --machines $M2,$M3,$M4");
    assert_eq!(capacity_mib(&fleet), 96);
    assert_eq!(fleet.run("difato get --dir c greeting").trim(), "hello");
}

/// The guests of `c` get so much memory from now on.
fn limit_memory(fleet: &Fleet, size: &str) {
    let text = format!("wall = \"sandbox\"\nmemory = \"{size}\"\n");
    std::fs::write(fleet.site.file("c/server.toml"), text).unwrap();
}

#[test]
fn bundles_by_hand_are_fitted_but_not_on_the_word_of_one_guest() {
    for (small, is_lowered) in [(1, false), (2, true)] {
        let fleet = Fleet::new();
        fleet.init("--machines $M0,$M1,$M2 --plain");
        for id in 0..3 {
            limit_memory(&fleet, if id < small { "400MiB" } else { "2GiB" });
            fleet.run(&format!(
                "difato server export --dir c --id {id} | difato server install - --dir $M{id}
                 touch $M{id}.enabled"
            ));
        }
        until("a command has fitted it", || {
            fleet.site.is_healthy("c") && !fleet.site.file("c/.unfitted").exists()
        });
        assert_eq!(capacity_mib(&fleet) <= 96, is_lowered);
    }
}

fn start_trial(fleet: &Fleet, memory: &str) -> Running {
    limit_memory(fleet, memory);
    let up = fleet.site.script("exec difato cluster up c").spawn();
    until("all serve", || up.stdout().contains("up and serving"));
    up
}

/// Overwrites ten keys of 100 KB with 500 MB in all. Returns whether every guest has lasted.
fn survives_overwrites(fleet: &Fleet, up: &Running) -> bool {
    let guests = || BTreeSet::from_iter(children_of(up.pid()).into_iter().map(|(pid, _)| pid));
    let before = guests();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let service = Coordination::connect(fleet.site.file("c"), Some(0)).unwrap();
        let space = service.space_unchecked("etcd");
        for number in 0..5000 {
            let key = key![format!("k{}", number % 10).as_bytes()];
            let put = space.put(key, vec![7_u8; 100_000]).await;
            if (put.is_err() || number % 100 == 99) && guests() != before {
                return false;
            }
            put.unwrap();
        }
        true
    })
}

const INIT_TRIAL: &str = "difato cluster init c --plain --durability process";

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_trial_follows_its_machine_and_survives_overwrites_of_ten_keys() {
    let fleet = Fleet::new();
    fleet.run(INIT_TRIAL);
    for (memory, mib) in [("640MiB", 256), ("400MiB", 96), ("640MiB", 256)] {
        let up = start_trial(&fleet, memory);
        assert_eq!(capacity_mib(&fleet), mib, "{}", up.stderr());
        assert!(mib > 96 || survives_overwrites(&fleet, &up), "{}", up.stderr());
        interrupt(up);
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn the_same_overwrites_crash_guests_under_a_chosen_capacity_that_is_too_large() {
    let fleet = Fleet::new();
    fleet.run(&format!("{INIT_TRIAL} --capacity 2GiB"));
    let up = start_trial(&fleet, "400MiB");
    assert!(fleet.run("difato cluster fit --dir c").contains("2048MiB, because an operator"));
    assert!(!survives_overwrites(&fleet, &up));
}

#[test]
fn the_set_up_keeps_a_given_capacity_and_warns_of_a_small_host() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --capacity 1GiB --plain");
    edit_offer(&fleet, 1, "s/: [0-9]* [0-9]*/: 1900 2048/");
    let said = fleet.try_run("difato cluster change --dir c");
    assert!(said.stdout.contains("is 1024MiB.") && said.stderr.contains("has 1900MiB"), "{said}");
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn a_trial_fits_a_small_disk_and_an_install_prints_the_line_to_type() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --capacity 1GiB --plain");
    let said = fleet.try_run(
        "mkdir small; cp -a c copy; unshare -rm sh -ec '
             mount -t tmpfs -o size=2g none small
             difato cluster init small/trial --plain
             difato server export --dir copy --id 0 | difato server install - --dir small/0'",
    );
    assert!(said.code == Some(0) && said.stdout.contains("MiB, chosen for this"), "{said}");
    let (_, warning) = said.stderr.split_once("this machine has").unwrap();
    fleet.install(3);
    fleet.run(&format!("{} --dir c", warning.split('`').nth(1).unwrap()));
    assert!(settings(&fleet)["capacity_bytes"].as_u64().unwrap() < 512 << 20);
}

#[test]
fn the_set_up_warns_of_a_host_that_is_too_small_for_the_retained_messages() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --application log --retain-bytes 1GiB");
    edit_offer(&fleet, 1, "s/:.*/: 1000 9000 5/");
    fleet.ends_with(
        "difato cluster change --dir c",
        2,
        "in each guest, but the guest of server 1 (",
    );
}

#[test]
fn the_size_of_a_small_host_is_kept_until_the_servers_run() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --plain");
    let early = fleet.try_run("difato cluster fit --dir c --at-most 128MiB --timeout 0.1");
    assert_eq!(early.code, Some(1), "{early}");
    fleet.install(3);
    assert_eq!(capacity_mib(&fleet), 128);
}

#[test]
fn the_operator_can_choose_the_first_capacity() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --plain");
    edit_offer(&fleet, 1, "s/: [0-9]*/: 600/");
    fleet.change("");
    assert_eq!(settings(&fleet)["capacity_bytes"], 96 << 20);
    fleet.run("difato settings --dir c --client 0 --capacity 96MiB");
    assert!(fleet.run("difato cluster fit --dir c --at-most 64MiB").contains("stays at 96MiB"));
}
