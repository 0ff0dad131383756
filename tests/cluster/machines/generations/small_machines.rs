//! The first capacity on small machines (U11).

use serde_json::Value;

use super::Fleet;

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
fn the_set_up_fits_the_smallest_machine_and_a_later_change_warns() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2");
    fleet.run("difato client export --dir c --id 1 --to app");
    edit_offer(&fleet, 1, "s/:.*/: 1900 2048/");
    let said = fleet.change("");
    let mib = settings(&fleet)["capacity_bytes"].as_u64().unwrap() >> 20;
    assert!((128..512).contains(&mib) && said.contains(&format!("{mib}MiB, chosen")), "{said}");
    fleet.run("difato client export --dir c --id 1 --to app; ssh app difato put k v");

    edit_offer(&fleet, 3, "s/:.*/: 600 2048/");
    let said = fleet.try_run("difato cluster change --dir c --yes --machines $M0,$M1,$M3");
    assert!(said.code == Some(0) && said.stderr.contains("3) has 600MiB of memory"), "{said}");
    assert_eq!(settings(&fleet)["capacity_bytes"], mib << 20);
}

#[test]
fn the_set_up_keeps_a_given_capacity_and_chooses_none_if_a_host_knows_none() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --capacity 1GiB");
    edit_offer(&fleet, 1, "s/:.*/: 1900 2048/");
    let said = fleet.try_run("difato cluster change --dir c");
    assert!(said.stdout.contains("is 1024MiB.") && said.stderr.contains("has 1900MiB"), "{said}");
    edit_offer(&fleet, 1, "d");
    let said = fleet.try_run("difato cluster change --dir c --yes");
    assert!(said.code == Some(2) && said.stderr.contains("knows no capacity"), "{said}");
    fleet.run("rm -r c");
    fleet.init("--machines $M0,$M1,$M2");
    let said = fleet.try_run("difato cluster change --dir c --yes");
    assert!(said.code == Some(0) && said.stderr.contains("without a capacity"), "{said}");
    assert_eq!(settings(&fleet)["level"], 0);
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn a_trial_fits_a_small_disk_and_an_install_prints_the_line_to_type() {
    let fleet = Fleet::new();
    fleet.init("--machines $M0,$M1,$M2 --capacity 1GiB");
    let said = fleet.try_run(
        "mkdir small; cp -a c copy; unshare -rm sh -ec '
             mount -t tmpfs -o size=2g none small
             difato cluster init small/trial --application coordination
             difato server export --dir copy --id 0 | difato server install - --dir small/0'",
    );
    assert!(said.code == Some(0) && said.stdout.contains("MiB, chosen for this"), "{said}");
    let (_, warning) = said.stderr.split_once("this machine has").unwrap();
    fleet.install(3);
    fleet.run(&format!("{} --dir c", warning.split('`').nth(1).unwrap()));
    assert!(settings(&fleet)["capacity_bytes"].as_u64().unwrap() < 512 << 20);
}
