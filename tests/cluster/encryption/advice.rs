//! Messages about keys and settings name the right file, and their commands work as printed.

use super::{User, builder};

/// The first line with this command.
fn printed<'a>(text: &'a str, command: &str) -> &'a str {
    text.lines().find(|line| line.trim_start().starts_with(command)).expect(text)
}

#[test]
fn the_key_of_a_client_that_has_switched_comes_back() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.script("difato put k stored; difato cluster save-keys old.keys").done();
    operator.ok("space encrypt default --client 0 --prepare");
    let app = operator.export_to("app", "--id 3");
    operator.ok("space encrypt default --client 0");
    assert_eq!(app.ok("get k"), "stored");

    let cold = operator.beside("cold");
    cold.script("difato cluster restore-keys old.keys").done();
    let said = cold.script("difato cluster restore-keys app/keys/spaces/default.key").done();
    cold.script(printed(&said, "difato cluster restore-keys")).done();
    assert_eq!(cold.ok("get k"), "stored");
}

#[test]
fn newer_saved_keys_are_not_called_outdated() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    let save = "difato cluster save-keys old.keys; cp old.keys new.keys
                difato space encrypt default --client 0; difato cluster save-keys new.keys";
    operator.script(save).done();
    let cold = operator.beside("cold");
    for file in ["old.keys", "new.keys", "old.keys"] {
        let said = cold.script(&format!("difato cluster restore-keys {file} 2>&1")).done();
        assert!(!said.contains("outdated"), "{said}");
    }
    let said = cold.script("difato space encrypt default --client 0 2>&1").done();
    assert!(said.contains("new.keys"), "{said}");
}

#[test]
fn a_restore_names_the_file_that_has_the_admin_key() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.script("difato put k v; difato cluster save-keys mine; difato backup monday").done();
    let restore = "difato restore monday --dir o --keys mine \
                   --trusted 192.0.2.1:7000,192.0.2.2:7000,192.0.2.3:7000 \
                   --payload 192.0.2.1:7001,192.0.2.2:7001,192.0.2.3:7001";
    let said = operator.script(restore).done();
    assert!(!said.contains("Put the admin key away"), "{said}");
    // A restored cluster counts as set up, so no address is contacted.
    operator.script(printed(&said, "difato cluster save-keys")).done();
}

#[test]
fn servers_that_never_ran_in_a_folder_lack_no_tags() {
    let scratch = tempfile::tempdir().unwrap();
    let operator = User { dir: scratch.path().join("c") };
    operator.script("difato cluster init c --application log").done();
    assert_eq!(operator.script("difato migrate --check --dir c").done(), "c needs no migration.\n");
}
