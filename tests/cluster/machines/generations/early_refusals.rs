//! Tests that bad entries of `machines.toml` reach no catalog and block nothing (F6, F11), and that
//! commands refuse before their first change (F12).

use std::fs;

use cluster_folder::Folder;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::catalog::{Catalog, SignedCatalog};
use cluster_folder::machines::Machine;

use super::Fleet;

const REPLACE: &str = "difato cluster replace-keys --dir c --keys cluster.keys --yes";
const ADD_GHOST: &str =
    r#"printf '[[machine]]\nname = "ghost"\nclient = 6\nuser = true\n' >>c/machines.toml"#;
const NO_GHOST: &str = "! grep -l ghost c/machines.toml {$M0,$M1,$M2}/catalog.json";

impl Fleet {
    /// Leaves the hosts and the folder `c` as release 0.6.0 did after it had met [`ADD_GHOST`].
    fn put_ghost_into_catalog(&self) {
        self.run(ADD_GHOST);
        let folder = Folder::lock(&self.site.file("c")).unwrap();
        let stored = self.site.read(&format!("{}/catalog.json", self.site.machines[0]));
        let SignedCatalog { ballot, catalog, .. } =
            SignedCatalog::parse(stored.as_bytes()).unwrap();
        let mut ghost = Machine::default();
        (ghost.name, ghost.client, ghost.user) = ("ghost".to_owned(), 6, true);
        let mut inventory = catalog.inventory.clone().unwrap();
        inventory.machines.push(ghost);
        let list = folder.list().unwrap().unwrap();
        let next = Catalog::new(&catalog.lineage(), &list, Some(inventory.clone())).unwrap();
        let mut seen = Seen::load(&folder.paths);
        (seen.catalog, seen.ballot, seen.inventory) = (next.lineage(), ballot + 1, Some(inventory));
        folder.set_seen(&seen).unwrap();
        let signed = next.sign(ballot + 1, &folder.signing_key(0).unwrap());
        fs::write(self.site.file("next"), signed.to_bytes()).unwrap();
        self.run("for m in $M0 $M1 $M2; do difato server catalog --dir $m --accept <next; done");
    }

    /// Runs a command that must be refused, and must leave all keys as they are.
    #[track_caller]
    fn is_refused_in_time(&self, command: &str, code: i32, words: &str) -> String {
        let sums = "cksum cluster.keys c/keys/*.key {$M0,$M1,$M2}/{cluster.toml,keys/clients.key}";
        let before = self.run(sums);
        let said = self.ends_with(command, code, words);
        assert_eq!(self.run(&format!("test ! -e c/replacing-keys; {sums}")), before);
        said
    }
}

#[test]
fn f6_a_bad_edit_of_the_machines_reaches_no_catalog() {
    let fleet = Fleet::with_two_folders();
    let removed = "the entry of ghost in machines.toml is removed, because there is no client 6";
    fleet.ends_with(&format!("{ADD_GHOST}; difato client apply --dir c --ssh"), 0, removed);
    fleet.run(NO_GHOST);
    // The next client gets the id of that entry, but its machine must not get the key.
    fleet.ends_with(&format!("{ADD_GHOST}; difato client add --dir c --ssh --force"), 0, removed);
    fleet.run(&format!("test ! -e ghost.home; {NO_GHOST}"));

    let misspell = r#"cp c/machines.toml whole; echo 'spaces = ["defualt"]' >>c/machines.toml"#;
    let update = "difato client update --dir c";
    fleet.ends_with(&format!("{misspell}; {update}"), 0, r#"no key for the space "defualt""#);
    fleet.run("cmp c/machines.toml whole; ! grep defualt $M0/catalog.json");

    let renumber = "sed -i 's/client = 5/client = 77/' c/machines.toml";
    fleet.ends_with(
        &format!("{renumber}; {update}"),
        0,
        "is undone, because there is no client 77",
    );
    fleet.run("cmp c/machines.toml whole; difato client revoke --dir c --ssh 4");
    fleet.site.hook(r#"[ "$MACHINE" != a ] || touch visited"#);
    let rename = r#"sed -i 's/name = "b"/name = "a"/' c/machines.toml"#;
    fleet.ends_with(&format!("{rename}; {update}"), 0, "the machine of the revoked client 4");
    fleet.run("cmp c/machines.toml whole; test ! -e visited");
}

#[test]
fn f6_a_bad_entry_that_is_in_the_catalog_can_be_removed() {
    let fleet = Fleet::with_two_folders();
    fleet.put_ghost_into_catalog();
    fleet.run("cp d/machines.toml c; difato client update --dir c");
    fleet.run(NO_GHOST);

    // A folder that has never had the entry drops it too, and it blocks no revocation.
    fleet.put_ghost_into_catalog();
    fleet.ends_with(
        "difato client revoke --dir d --ssh 4 --keep-space-keys",
        0,
        "is in force on all 3 hosts",
    );
    fleet.run("difato client setup --dir d e");
    let revoke = "difato client revoke --dir c --ssh 3 --keep-space-keys";
    let said = fleet.ends_with(revoke, 1, "lacks the key of client 6");
    assert!(said.contains("version 5 of the client list is in force on all 3 hosts"), "{said}");
    fleet.run(&format!("test ! -e ghost.home; {NO_GHOST}"));
    fleet.works("e");
}

#[test]
fn f11_an_unreadable_list_of_machines_blocks_all_but_a_revocation() {
    let fleet = Fleet::with_two_folders();
    fleet.run("cp c/machines.toml whole; echo 'client = = 4' >>c/machines.toml");
    for command in ["add", "rotate 4"] {
        fleet.is_refused_in_time(&format!("difato client {command} --dir c --ssh"), 2, "in line ");
    }
    assert!(fleet.try_run("difato client list --dir c").stdout.contains("4       active"));
    for words in ["4", "3 --ssh"] {
        let revoke = format!("difato client revoke --dir c {words}");
        let said = fleet.ends_with(&revoke, 1, "is in force on all 3 hosts");
        assert!(said.contains("still open: no client machine has this change"), "{said}");
    }
    // This command has no files for the machines, so none of them lacks anything.
    let change = "difato space change default --dir c --client 0 --read all";
    let said = fleet.ends_with(change, 0, "not checked: the client machines, because");
    assert!(said.contains("has a mistake") && !said.contains("still open"), "{said}");
    fleet.ends_with("ssh a difato get k", 2, "revoked");
    fleet.run("cp whole c/machines.toml; difato client update --dir c");
    fleet.works("b");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f12_a_colleagues_setting_is_named_and_comes_only_from_the_saved_keys() {
    let fleet = Fleet::with_two_folders();
    fleet.run("sed -i 's/^client_rate = 0/client_rate = 1000/' {d,$M0,$M1,$M2}/cluster.toml");
    let named = "`client_rate = 1000`, where c/cluster.toml has `client_rate = 0`; if the host is \
                 right, write its value into c/cluster.toml";
    let plan = "for m in $M0 $M1 $M2; do difato server prepare --dir $m >$m.pub; done
                difato cluster plan --dir c --keys cluster.keys $M0.pub $M1.pub $M2.pub";
    for command in [REPLACE, "difato cluster change --dir c --keys cluster.keys --yes", plan] {
        fleet.is_refused_in_time(command, 2, named);
    }
    fleet.run("difato cluster save-keys --dir d cluster.keys");
    // A folder that is behind must not take the value out of the saved keys again.
    let taken = "has taken `client_rate = 1000` from the saved keys";
    fleet.ends_with("cp -a c e; difato cluster save-keys --dir e cluster.keys", 0, taken);
    fleet.ends_with(REPLACE, 0, taken);
    assert_eq!(fleet.cluster("c").limits.client_rate, 1000);
    fleet.works("a");
}

#[test]
fn f12_no_key_is_replaced_if_a_later_step_would_refuse() {
    let fleet = Fleet::with_two_folders();
    let with_new_machine = format!("{REPLACE} --machines $M0,$M1,$M3");
    fleet.is_refused_in_time(&format!("touch $M3.down; {with_new_machine}"), 1, "no route");
    let other_cluster = "rm $M3.down; difato cluster init other --machines $M3,$M4,$M2 $WALL
                         difato server export --dir other --id 0 | difato server install - --dir $M3";
    fleet.run(other_cluster);
    fleet.is_refused_in_time(&with_new_machine, 2, "a server of another cluster");

    let elsewhere = "difato cluster replace-keys --dir c --keys /proc/cluster.keys --yes";
    let said = fleet.try_run(elsewhere);
    assert!(said.stderr.contains("no key was replaced"), "{said}");
    fleet.site.hook(r#"case $MACHINE:$command in b:*receive) echo '"unconfirmed"'; exit ;; esac"#);
    fleet.is_refused_in_time(REPLACE, 1, "has not followed the last restore");
}
