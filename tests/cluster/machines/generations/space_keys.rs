//! Tests which space keys the listed machines get, and what a revocation does with them (F13 to
//! F15). `c` is Ann's folder, and `d` is Bob's.

use super::Fleet;
use super::team::{FETCH, SAVE};

impl Fleet {
    /// Whether any file of the machine has the key that the space has in the folder `dir`.
    fn has_key(&self, machine: &str, dir: &str, space: &str) -> bool {
        let key = self.run(&format!("grep ^key {dir}/keys/spaces/{space}.key"));
        let search = format!("grep -rqF '{}' {machine}.home", key.trim_end());
        self.try_run(&search).code == Some(0)
    }
}

#[test]
fn f13_a_machine_gets_a_key_with_its_right_and_no_new_one_without() {
    let fleet = Fleet::with_two_folders();
    // A machine without a right does not hold the space up.
    fleet.run("touch b.down; difato space create db --dir c --client 0 --users 4; rm b.down");
    fleet.run("ssh a difato put k v --space db; difato client update --dir c");
    assert!(fleet.has_key("a", "c", "db") && !fleet.has_key("b", "c", "db"));

    let grant = "difato space change db --dir c --client 0 --read 5";
    fleet.ends_with(&format!("touch b.down; {grant}"), 1, "the space's key has missed b");
    fleet.run(&format!("rm b.down; {grant}"));
    assert_eq!(fleet.run("ssh b difato get k --space db"), "v\n");

    fleet.run("difato space change db --dir c --client 0 --users 5");
    fleet.run("difato space encrypt db --dir c --client 0");
    assert!(!fleet.has_key("a", "c", "db") && fleet.has_key("b", "c", "db"));
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn f14_a_revocation_respects_the_export_of_a_colleague() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client export --dir c --id 1 --to app");
    let revoke = "difato client revoke --dir d 4";
    let said = fleet.ends_with(revoke, 1, "cut off the exported client 1.");
    fleet.works("app");
    assert!(fleet.has_key("a", "d", "default"));

    let export = said.split('`').find(|words| words.starts_with("difato client export"));
    // Ann takes the same steps meanwhile, with a next key of her own.
    fleet.ends_with("difato client revoke --dir c 4", 1, "cut off the exported client 1.");
    fleet.run("difato client export --dir c --id 1 --to app");
    fleet.ends_with(revoke, 1, "cut off the exported client 1.");
    fleet.run(&export.expect(&said).replace("MACHINE", "app"));
    // Nor does the command cut off a listed machine that is away.
    fleet.ends_with(&format!("touch b.down; {revoke}"), 1, "the space is unchanged");
    fleet.run(&format!("rm b.down; {revoke}"));
    assert!(!fleet.has_key("a", "d", "default") && !fleet.has_key("a", "d", "etcd"));
    fleet.works("app");
    fleet.works("b");

    // Once it is listed, the machine gets new keys by itself.
    fleet.run("difato client setup --dir d app --id 1; difato client revoke --dir d 5");
    fleet.works("app");
}

#[test]
fn f14_a_colleague_and_the_other_machines_go_on_after_a_revocation_has_replaced_the_keys() {
    let fleet = Fleet::with_two_folders();
    fleet.run("difato client revoke --dir c 4");
    assert!(!fleet.has_key("a", "c", "default") && fleet.has_key("b", "c", "default"));
    fleet.works("b");

    // Bob's folder has only the old keys, until he takes the saved ones.
    assert_ne!(fleet.try_run("difato get --dir d k").code, Some(0));
    fleet.run(&format!("{SAVE}; {FETCH}"));
    assert_eq!(fleet.run("difato get --dir d k"), "v\n");
    fleet.run("difato client setup --dir d e; difato client revoke --dir d 5");
    assert!(!fleet.has_key("b", "d", "default"));
    fleet.works("e");
}
