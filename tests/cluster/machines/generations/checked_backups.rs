//! Tests G9: a backup that succeeds can be restored, and no restore takes a state that does not
//! load, or leaves a space open without its key.

use std::fs::File;

use cluster_folder::state::archive::Archive;
use protocol::snapshot::Snapshot;

use super::Fleet;
use super::disasters::printed;
use crate::backup::{add_keys, assert_refused};

const PLAN: &str = "difato cluster plan --dir c --keys cluster.keys 0.pub --backup";
const CHANGE: &str = "difato cluster change --dir c --keys cluster.keys --yes --backup";

impl Fleet {
    /// One server with encrypted spaces, and the saved keys.
    fn encrypted() -> Fleet {
        let fleet = Fleet::new();
        fleet.init("--f 0 --machines $M0");
        fleet.change("");
        fleet.run("difato cluster save-keys --dir c cluster.keys; difato put --dir c k swordfish");
        fleet
    }

    /// Gives a backup the keys in the folder `BACKUP.keys`, as releases up to 0.7.0 did.
    pub(super) fn add_keys(&self, backup: &str) {
        add_keys(&self.site.file(backup), &self.site.file(&format!("{backup}.keys")));
    }

    /// Copies the backup `monday` with another state, and with intact digests.
    fn write_backup(&self, name: &str, state: &str, owner: Option<&str>) {
        let mut archive = Archive::read(File::open(self.site.file("monday")).unwrap()).unwrap();
        archive.snapshot = Snapshot::of_chunks(1, 1, [state.as_bytes().to_vec()]);
        archive.header.owner = owner.map(String::from);
        archive.write(File::create(self.site.file(name)).unwrap()).unwrap();
    }
}

#[test]
fn g9_a_backup_succeeds_only_if_it_restores_although_files_were_rewritten() {
    let fleet = Fleet::encrypted();
    fleet.run(
        "sed -i '/^#/d' c/cluster.toml $M0/cluster.toml
         difato backup --dir $M0 local --json | grep -q '\"state_loaded\":true'
         difato backup --dir $M0 - >piped; back-up remote
         for it in local piped remote; do
             difato backup --check $it; difato restore $it --dir from-$it
         done",
    );

    fleet.run("cp local cut; cp -r $M0/keys cut.keys; truncate -s 300 cut.keys/host-0.key");
    fleet.add_keys("cut");
    assert_refused(&fleet.try_run("difato backup --check cut"), 2, "host-0.key was damaged");

    fleet.run("sed -i '/^#/d' $M0/cluster.toml");
    for target in ["bare", "- >piped"] {
        let script = format!("rm -f $M0/first-settings; difato backup --dir $M0 {target}");
        assert_refused(&fleet.try_run(&script), 3, "first-settings");
    }
    fleet.run("back-up mended; difato backup --check mended");
    for backup in ["bare", "cut"] {
        fleet.stop("$M0");
        fleet.run(&format!("rm -r c $M0; {CHANGE} {backup}"));
        assert_eq!(fleet.run("difato get --dir c k"), "swordfish\n");
    }
}

#[test]
fn g9_no_restore_begins_with_a_state_that_does_not_load() {
    let fleet = Fleet::encrypted();
    fleet.run("back-up monday; difato server prepare --dir $M0 >0.pub");
    fleet.write_backup("broken", "nonsense", Some("coordination"));
    fleet.write_backup("unnamed", "difato coordination 5\nnonsense", None);
    fleet.site.hook("command='cat broken'");
    assert_refused(&fleet.try_run("difato backup --dir c --ssh fetched"), 3, "does not load");
    fleet.site.hook("");
    fleet.stop("$M0");
    fleet.run("rm -r c");
    for backup in ["broken", "unnamed"] {
        for command in ["difato backup --check", "difato restore --dir c", PLAN, CHANGE] {
            assert_refused(&fleet.try_run(&format!("{command} {backup}")), 2, "does not load");
            assert!(!fleet.site.file("c").exists(), "{command}");
        }
    }
    fleet.write_backup("custom", "the state of a user's own application", None);
    fleet.run("difato backup --check custom; difato restore custom --dir c");
}

#[test]
fn g9_a_restore_with_outdated_saved_keys_names_and_blocks_the_spaces_without_a_key() {
    let fleet = Fleet::encrypted();
    fleet.run(
        "difato space create --dir c --client 0 --users all vault
         difato put --dir c --space vault k swordfish
         difato space encrypt --dir c --client 0 default
         cp cluster.keys old.keys; difato cluster save-keys --dir c cluster.keys
         mv cluster.keys new.keys; back-up monday",
    );
    let by_hand = format!(
        "difato server prepare --dir $M0 >0.pub; {PLAN} monday
         difato restore c/plan.backup --dir $M0 --plan c/plan.toml; touch $M0.enabled
         difato cluster seal --dir c --keys cluster.keys"
    );
    for restore in [by_hand, format!("{CHANGE} monday")] {
        fleet.stop("$M0");
        let said = fleet.run(&format!("rm -r c; cp old.keys cluster.keys; {restore}"));
        assert!(said.contains("No key here opens the encrypted spaces default, vault,"), "{said}");
        fleet.run("difato put --dir c --client 0 --space etcd k marlin; rm -rf exported");
        fleet.run("difato client export --dir c --id 1 | difato client install - --dir exported");
        for flags in ["--dir c", "--dir c --space vault", "--dir exported --space vault"] {
            let put = fleet.try_run(&format!("difato put {flags} k marlin"));
            assert!(put.code != Some(0) && put.stderr.contains("lacks its key"), "{put}");
        }
        fleet.run("ls c/keys/spaces/default.1-*.spare; ! grep -rq -D skip marlin $M0");
        fleet.run(&format!("cp new.keys cluster.keys; {}", printed(&said, "restore-keys")));
        let both = "difato get --dir c k; difato get --dir c --space vault k";
        assert_eq!(fleet.run(both), "swordfish\nswordfish\n");
    }
}

#[test]
fn g9_a_backup_without_any_request_has_its_encrypted_spaces() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0");
    fleet.change("");
    let said = fleet.run("back-up empty; difato restore empty --dir new");
    assert!(said.contains("No key here opens the encrypted spaces default, etcd,"), "{said}");
}

#[test]
fn g9_a_hosts_backup_with_keys_restores_with_saved_keys_that_have_older_or_newer_clients() {
    let fleet = Fleet::encrypted();
    fleet.run(
        "cp cluster.keys old.keys; difato client rotate 2 --dir c --ssh --keep-space-keys
         difato backup --dir $M0 monday; cp monday bare; cp -r $M0/keys monday.keys
         difato client rotate 0 --dir c --ssh --keep-space-keys
         difato cluster save-keys --dir c cluster.keys",
    );
    fleet.run("difato backup --dir $M0 later; cp -r $M0/keys later.keys");
    ["monday", "later"].into_iter().for_each(|backup| fleet.add_keys(backup));
    let check = fleet.try_run("difato backup --check monday --keys old.keys");
    assert!(check.code == Some(0) && check.stderr.contains("newest key of client 2"), "{check}");
    let check = "difato backup --check later --keys old.keys";
    assert_refused(&fleet.try_run(check), 2, "lacks the newest key of client 0");
    fleet.stop("$M0");
    fleet.run("rm -r c $M0; difato restore monday --dir c --keys cluster.keys");
    fleet.run(&format!("{CHANGE} monday"));
    assert_eq!(fleet.run("difato get --dir c --client 0 k"), "swordfish\n");

    fleet.stop("$M0");
    fleet.run("rm -r c $M0; cp old.keys cluster.keys");
    let restore = "difato restore bare --dir c";
    assert_refused(&fleet.try_run(&format!("{restore} --keys old.keys")), 2, "--older-clients");
    fleet.run(restore);
    assert_refused(&fleet.try_run(&format!("{CHANGE} bare")), 2, "give --older-clients");
    fleet.run(&format!("{CHANGE} bare --older-clients"));
    assert_eq!(fleet.run("difato get --dir c --client 2 k"), "swordfish\n");
}

#[test]
fn g9_a_restore_that_is_refused_or_not_confirmed_blocks_no_space() {
    let fleet = Fleet::encrypted();
    fleet.run(
        "back-up monday; difato space encrypt --dir c --client 0 default
         back-up tuesday; difato server prepare --dir $M0 >0.pub; rm -r c",
    );
    fleet.stop("$M0");
    for command in [CHANGE.replace("--yes", ""), PLAN.replace("0.pub", "0.pub 0.pub")] {
        let said = fleet.try_run(&format!("{command} tuesday </dev/null"));
        assert_ne!(said.code, Some(0), "{said}");
    }
    // The host knows that the key of this backup was replaced.
    fleet.run(&format!("{CHANGE} monday --older-clients"));
    assert_eq!(fleet.run("difato get --dir c k"), "swordfish\n");
}

#[test]
fn g9_a_flawed_backup_gives_way_to_that_of_another_host() {
    let fleet = Fleet::running();
    fleet.run("difato cluster save-keys --dir c cluster.keys; back-up monday");
    let mut archive = Archive::read(File::open(fleet.site.file("monday")).unwrap()).unwrap();
    archive.snapshot = Snapshot::of_chunks(3, 1, [b"nonsense".to_vec()]);
    archive.header.owner = Some("coordination".to_owned());
    archive.write(File::create(fleet.site.file("broken")).unwrap()).unwrap();
    fleet.site.hook("case $MACHINE in *0) command='cat broken; exit 3' ;; esac");
    let said = fleet.try_run("difato backup --dir c --ssh tuesday; difato backup --check tuesday");
    assert!(said.code == Some(0) && said.stderr.contains("does not load there"), "{said}");
}

#[test]
fn g9_a_backup_is_made_but_fails_while_the_saved_keys_lack_a_key_that_its_restore_needs() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0");
    fleet.change("");
    let backup = "rm -f monday; difato backup --dir c --ssh monday";
    // The saved keys may be on this machine, or away, so that only the folder's note can tell.
    let away = format!("mv cluster.keys away; trap 'mv away cluster.keys' EXIT; {backup}");
    let assert_lacks = |script: &str, words: &str| {
        let said = fleet.try_run(script);
        assert!(said.code == Some(1) && said.stderr.contains(words), "{said}");
        fleet.run("difato backup --check monday");
        printed(&said.stderr, "save-keys").to_owned()
    };
    fleet.run(&assert_lacks(backup, "were never saved"));
    for (step, words) in [
        ("space create vault --client 0", "lack the key of the encrypted space vault"),
        ("client add --ssh", "lack the newest client list"),
    ] {
        fleet.run(&format!("difato {step} --dir c"));
        assert_lacks(&away, words);
        fleet.run(&assert_lacks(backup, words));
        fleet.run(&away);
        fleet.run(&format!("{backup}; difato backup --check monday --keys cluster.keys"));
    }
}
