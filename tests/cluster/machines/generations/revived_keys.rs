//! Tests that no replaced key comes back into use unnoticed: with a space that is created again
//! (F8), or with a restore from outdated saved keys (G9).

use coordination_client::Coordination;
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::key_file::{self, KeyFile};
use shared_registers::cluster::Paths;
use testing::processes::until;
use tokio::runtime::Runtime;

use super::Fleet;
use super::disasters::printed;

const REPLACE: &str = "difato cluster replace-keys --dir c --keys cluster.keys --yes";
const RESTORE: &str = "difato cluster restore --dir c --keys cluster.keys --yes --confirm-restore";
const WOULD_WORK: &str = "stolen keys would work again; give --keys with the newest saved keys";

impl Fleet {
    /// One server, the machine `a` as client 4, and the backup `early`. A thief has the saved keys
    /// of that time in `old.keys`, and the folder `old` from them.
    fn with_thief() -> Fleet {
        let fleet = Fleet::new();
        fleet.init("--f 0 --machines $M0");
        fleet.change("");
        fleet.run(
            "difato client setup --dir c a; difato put --dir c k v
             difato space create vault --dir c --client 0 --users all
             difato put --dir c --space vault k old; back-up early
             difato cluster save-keys --dir c cluster.keys; cp cluster.keys old.keys
             difato cluster restore-keys --dir old old.keys",
        );
        fleet
    }

    /// The operator has only the thief's version of the saved keys.
    fn lose_folder_and_newer_keys(&self) {
        self.stop("$M0");
        self.run("rm -rf c; cp old.keys cluster.keys");
    }

    fn thief_rules(&self) -> bool {
        let script = "cp c/cluster.toml old; difato space list --dir old --client 0";
        self.try_run(script).code == Some(0)
    }

    fn status_of(&self, dir: &str) -> String {
        self.run(&format!("difato status --dir {dir}"))
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f8_no_stolen_key_opens_a_space_that_was_deleted_while_all_keys_were_replaced() {
    let fleet = Fleet::with_thief();
    fleet.run(&format!("difato space delete vault --dir c --client 0 --yes; {REPLACE}"));
    let check_new_value = || {
        fleet.run("ssh a difato put --space vault k new");
        assert_eq!(fleet.run("difato get --dir c --space vault k"), "new\n");
        // A valid client stands in for a server that shows the stored value to the thief.
        let read = "rm -rf t; difato client export --dir c --id 1 | difato client install - --dir t
                    cp old/keys/spaces/vault.key t/keys/spaces; difato get --dir t --space vault k";
        fleet.ends_with(read, 2, "has a newer key");
    };
    // A program on a client's machine makes no key, but takes the one in its folder.
    Runtime::new().unwrap().block_on(async {
        let service = Coordination::connect(fleet.site.file("c"), Some(0)).unwrap();
        let options = SpaceOptions::open_to(Who::All);
        service.create_space_with_stored_key("vault", options).await.unwrap();
    });
    // The machine has had no right in the deleted space, so it has only the id of the new key.
    fleet.run("difato client update --dir c");
    check_new_value();
    fleet.run("cmp <(tar -xOf cluster.keys keys/spaces/vault.key) c/keys/spaces/vault.key");

    fleet.run(
        "difato space delete vault --dir c --client 0 --yes
         difato space create vault --dir c --client 0 --users all",
    );
    check_new_value();
    fleet.run("difato put-back k --dir c --space vault --backup early --overwrite --yes");
    assert_eq!(fleet.run("ssh a difato get --space vault k"), "old\n");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn g9_no_restore_takes_keys_from_before_their_replacement_without_the_operators_word() {
    let fleet = Fleet::with_thief();
    fleet.site.hook("case $command in *server?finish*) cp $MACHINE/ended/sealed.backup . ;; esac");
    fleet.run(&format!(
        "{REPLACE}; cp cluster.keys new.keys; difato backup --dir $M0 of-host
         back-up whole; cp whole bare; cp -r c/keys whole.keys"
    ));
    fleet.add_keys("whole");
    fleet.ends_with("difato backup --check whole --keys old.keys", 2, "the newest admin key");
    let plan = "difato server prepare --dir $M0 >0.pub
                difato cluster plan --dir c --keys cluster.keys 0.pub --backup";
    for (restore, trace) in [
        (format!("{RESTORE} bare --machines $M3"), "the backup has a newer client list"),
        (format!("{RESTORE} of-host --machines $M3"), "the backup has a newer client list"),
        (format!("{RESTORE} sealed.backup --machines $M3"), "the backup has a newer client list"),
        (format!("{RESTORE} whole --machines $M3"), "the backup has a newer admin key"),
        (format!("difato restore whole --dir c; {RESTORE} whole"), "has a newer admin key"),
        (format!("difato restore bare --dir c; {RESTORE} bare"), "has a newer client list"),
        (format!("{RESTORE} early"), "because the host of server 0"),
        (format!("{RESTORE} early --machines $M3"), "because the old host of server 0"),
        (format!("{plan} early"), "because the host of server 0"),
    ] {
        fleet.lose_folder_and_newer_keys();
        let said = fleet.ends_with(&restore, 2, trace);
        assert!(said.contains(WOULD_WORK), "{said}");
        fleet.run("test ! -e c/plan.toml -a ! -e $M3/cluster.toml -a ! -e c/keys/spaces/revived");
    }
    fleet.site.hook("");
    let same_keys = "difato restore bare --dir same --keys old.keys";
    fleet.ends_with(same_keys, 2, "stolen keys would work again");

    // The folder of a refused restore takes the newer saved keys.
    fleet.ends_with(&format!("{RESTORE} whole"), 2, WOULD_WORK);
    fleet.run(&format!("cp new.keys cluster.keys; {RESTORE} whole"));
    assert!(!fleet.thief_rules() && !fleet.status_of("c").contains("replace-keys"));
    fleet.works("a");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn g9_after_older_clients_the_status_demands_new_keys_in_every_folder_until_they_are_made() {
    let fleet = Fleet::with_thief();
    fleet.run(&format!(
        "cp -a c d; difato client revoke --dir c --ssh 4 --keep-space-keys; {REPLACE}
         back-up bare; cp c/keys/spaces/etcd.key found.key"
    ));
    assert!(!fleet.thief_rules());
    fleet.lose_folder_and_newer_keys();
    // The host has kept its newer keys, and the folder lists the revoked machine.
    fleet.site.hook(r#"[ "$MACHINE" != a ] || touch visited"#);
    let restored = fleet.try_run(&format!("{RESTORE} bare --older-clients"));
    assert!(restored.stderr.contains("difato cluster replace-keys"), "{restored}");
    let said = restored.done();
    assert!(said.contains("stolen keys will work again"), "{said}");
    assert!(said.contains("Revoking client 4 again"), "{said}");
    assert!(fleet.thief_rules());
    fleet.ends_with("difato space list --dir old --client 4", 2, "revoked");

    fleet.run(
        "cp cluster.keys marked.keys
         for dir in d rebuilt; do difato cluster restore-keys --dir $dir cluster.keys; done",
    );
    for dir in ["c", "d", "rebuilt"] {
        assert!(fleet.status_of(dir).contains("`difato cluster replace-keys --dir"), "{dir}");
    }
    // Release 0.6 updates saved keys only if each file that it does not know is in `keys/spaces`.
    assert_eq!(fleet.run("tar -tf cluster.keys | grep revived"), "keys/spaces/revived\n");
    // The newer space keys are lost, and that must not keep the thief in.
    let replace = format!("{} --yes", printed(&fleet.status_of("rebuilt"), "replace-keys --dir"));
    let said = fleet.try_run(&replace);
    assert_eq!(said.code, Some(1), "{said}");
    assert!(said.stdout.contains("The space vault will keep its key"), "{said}");
    assert!(said.stdout.contains("There are new keys, but not for the encrypted"), "{said}");
    assert!(!said.stdout.contains("All keys are replaced"), "{said}");
    let last_line = said.stderr.lines().last().unwrap();
    assert!(last_line.contains("still open: the space \"vault\" keeps its key"), "{said}");
    fleet.run(
        "for dir in c d; do for file in cluster.keys marked.keys; do
             difato cluster restore-keys --dir $dir $file
         done; done
         test ! -e visited; ! tar -tf cluster.keys | grep revived",
    );
    for dir in ["c", "d", "rebuilt"] {
        assert!(!fleet.status_of(dir).contains("replace-keys"), "{dir}");
    }
    assert!(!fleet.thief_rules());

    // Each space that has kept its key stays in sight, even when that key has been found.
    fleet.run("difato cluster restore-keys --dir rebuilt found.key");
    for (space, verb, consent) in [("etcd", "encrypt", ""), ("vault", "delete", " --yes")] {
        let warning = format!("the key of the space \"{space}\" may be known");
        for dir in ["c", "rebuilt"] {
            assert!(fleet.status_of(dir).contains(&warning), "{dir}: {warning}");
        }
        let status = fleet.status_of("rebuilt");
        fleet.run(&format!("{}{consent}", printed(&status, &format!("space {verb} {space}"))));
        until("the warning ends", || !fleet.status_of("rebuilt").contains(&warning));
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn g9_the_note_of_a_restore_reaches_a_folder_that_has_no_space_keys() {
    let fleet = Fleet::new();
    fleet.init("--f 0 --machines $M0 --plain");
    fleet.change("");
    fleet.run(
        "difato cluster save-keys --dir c cluster.keys; cp cluster.keys old.keys; cp -a c d
         difato client rotate --dir c --ssh 1; back-up bare",
    );
    fleet.lose_folder_and_newer_keys();
    fleet.run(&format!(
        "{RESTORE} bare --older-clients; test ! -e d/keys/spaces
         difato cluster restore-keys --dir d cluster.keys"
    ));
    assert!(fleet.status_of("d").contains("a restore has used outdated keys"));
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn g9_a_restore_without_ssh_names_the_revocation_that_it_has_undone() {
    let fleet = Fleet::with_thief();
    fleet.run("difato client revoke --dir c --ssh 4 --keep-space-keys");
    fleet.lose_folder_and_newer_keys();
    let plan = fleet.run(
        "difato server prepare --dir $M0 >0.pub
         difato cluster plan --dir c --keys cluster.keys 0.pub --backup early --older-clients",
    );
    let step = printed(&plan, "difato restore").replace("/var/lib/difato-server", "../$M0");
    fleet.run(&format!(
        "(cd c; {step}); touch $M0.enabled; difato cluster seal --dir c --keys cluster.keys
         difato server finish --dir $M0; rm c/plan.*"
    ));
    fleet.ends_with(REPLACE, 2, "has undone the revocation of client 4");
    fleet.run(printed(&fleet.status_of("c"), "client revoke"));
    let status = fleet.status_of("c");
    assert!(!status.contains("undone") && status.contains("replace-keys"), "{status}");
    // An emptied note still counts.
    assert!(fleet.run(": >c/keys/spaces/revived; difato status --dir c").contains("replace-keys"));
    assert!(
        !fleet.run(&format!("{REPLACE} >said; difato status --dir c")).contains("replace-keys")
    );
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn g9_a_replaced_space_key_does_not_return_unnoticed_with_an_older_backup() {
    let fleet = Fleet::with_thief();
    fleet.run(
        "difato space create open --dir c --client 0 --plain --users all
         rm early; back-up early
         for space in vault open; do difato space encrypt $space --dir c --client 0; done
         difato cluster save-keys --dir c cluster.keys; cp cluster.keys new.keys",
    );
    fleet.lose_folder_and_newer_keys();
    let said = fleet.ends_with(&format!("{RESTORE} early"), 2, WOULD_WORK);
    assert!(said.contains("has a newer key of the encrypted space vault"), "{said}");

    fleet.run(
        "cp new.keys cluster.keys; difato cluster restore early --dir c --keys cluster.keys --yes
         difato client update --dir c --confirm-restore",
    );
    for space in ["vault", "open"] {
        fleet.run(printed(&fleet.status_of("c"), &format!("space encrypt {space}")));
    }
    assert!(!fleet.status_of("c").contains("--from"));
    assert_eq!(fleet.run("ssh a difato get --space vault k"), "old\n");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn g9_machines_and_colleagues_with_later_keys_follow_a_restore_with_older_ones() {
    let fleet = Fleet::with_thief();
    fleet.run(&format!(
        "{REPLACE}; difato client add --dir c --ssh; difato cluster save-keys --dir c cluster.keys
         cp -a c d; cp cluster.keys later.keys
         difato client export --dir c --id 1 | difato client install - --dir by-hand"
    ));
    fleet.lose_folder_and_newer_keys();
    fleet.run(&format!("{RESTORE} early --older-clients"));
    fleet.works("a");
    fleet.run(
        r#"later=$(grep ^key d/keys/spaces/vault.key)
           grep -F "$later" a.home/.config/difato/keys/spaces/*.spare"#,
    );
    fleet.run(&format!("{} --yes", printed(&fleet.status_of("c"), "replace-keys --dir")));
    fleet.works("a");
    assert!(!fleet.thief_rules());
    // No machine that was missed may take the new key for an older one than its own.
    let counter = |dir: &str| {
        let paths = Paths::new(fleet.site.file(dir));
        KeyFile::load(&key_file::path(&paths, "vault"), "vault").unwrap().unwrap().id.counter
    };
    assert!(counter("c") > counter("by-hand"));

    // The colleague's folder has a client that the restore has lost, and so have its saved keys.
    let status = fleet.try_run("difato status --dir d");
    assert!(status.code == Some(2) && !status.stdout.contains("cannot order"), "{status}");
    fleet.run(
        "difato cluster restore-keys --dir d later.keys
         difato cluster restore-keys --dir d cluster.keys; difato client add --dir d --ssh",
    );
    assert_eq!(fleet.run("difato get --dir d --space vault k"), "old\n");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f12_lost_keys_from_earlier_rotations_are_named_and_do_not_stop_the_replacement() {
    let fleet = Fleet::with_thief();
    fleet.run(
        "difato client rotate --dir c --ssh 1 --keep-space-keys; rm c/keys/client-1.former.key",
    );
    let said = fleet.run("difato cluster replace-keys --dir c --keys new.keys --yes");
    assert!(said.contains("lacks earlier keys of client 1") && !fleet.thief_rules(), "{said}");
}

#[test]
fn g9_the_commands_of_the_status_end_an_unconfirmed_restore_in_their_order() {
    let fleet = Fleet::with_thief();
    fleet.run("difato space encrypt default --dir c --client 0");
    fleet.stop("$M0");
    fleet.run("difato cluster restore --dir c --keys cluster.keys --yes early");
    let status = fleet.status_of("c");
    assert!(status.find("--from") < status.find("--confirm-restore"), "{status}");
    fleet.ends_with(printed(&status, "--from"), 1, "the space has switched");
    fleet.run(printed(&status, "--confirm-restore"));
    fleet.works("a");
}
