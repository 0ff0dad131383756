//! Backups, the saved keys, and restores. `machines/generations/disasters.rs` has a lost folder.

use super::{PASSWORD, User, assert_sentence, builder, holds};

#[test]
fn a_backup_has_no_value_and_no_key_and_its_check_names_what_opens_it() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok(&format!("put a-visible-key {PASSWORD}"));
    user.script("difato backup monday; difato cluster save-keys old.keys; cp old.keys new.keys")
        .done();
    let (monday, key) = (user.dir.with_file_name("monday"), user.key_text("default"));
    assert!(holds(&monday, "a-visible-key") && holds(&user.dir.with_file_name("old.keys"), &key));
    assert!(!holds(&monday, PASSWORD) && !holds(&monday, &key));
    assert!(!holds(&monday, hex::decode(&key).unwrap()));
    for (script, words) in [
        ("difato backup --check monday", "open the encrypted spaces default, etcd"),
        ("difato backup --check monday --keys old.keys", "old.keys open the encrypted spaces"),
        ("unset DIFATO_DIR; difato backup --check monday", "Give --keys"),
    ] {
        let said = user.script(script).done();
        assert!(said.contains(words) && !said.contains("NOT"), "{said}");
    }

    assert!(!user.ok("status").contains("outdated"));
    let said = user.command("space encrypt default --client 0").run();
    assert!(said.stderr.contains("difato cluster save-keys"), "{said}");
    assert!(user.ok("status").contains("the saved keys are outdated"));
    user.script("difato backup tuesday").done();
    let lacking = user.script("difato backup --check tuesday --keys old.keys");
    assert_sentence(&lacking, &["the key of the encrypted space default"]);

    // The saved keys keep an earlier key, even if the folder has lost it.
    user.script("rm c/keys/spaces/*.spare; difato cluster save-keys new.keys").done();
    assert!(!user.ok("status").contains("outdated"));
    let said = user.script("difato backup --check monday").done();
    assert!(said.contains("do NOT open the encrypted space default."), "{said}");
    user.script("for day in monday tuesday; do difato backup --check $day --keys new.keys; done")
        .done();
}

#[test]
fn a_restored_space_is_blocked_until_its_key_is_back_and_an_older_one_needs_the_operators_word() {
    let mut cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space create was-plain --users all --plain --client 0");
    user.open_etcd();
    for space in ["default", "etcd", "was-plain"] {
        user.ok(&format!("put k in-{space} --space {space}"));
    }
    let first = user.key_id("default");
    user.script(
        "difato space change default --users 5-7 --client 0; difato backup monday
         for space in default was-plain; do difato space encrypt $space --client 0; done
         difato cluster save-keys cluster.keys",
    )
    .done();
    cluster.kill_all();
    let restore = "mv c lost; rm -r lost/keys/spaces; difato restore monday --dir c --keys lost";
    let said = user.script(&format!("{restore}; mkdir -p c/logs")).done();
    let cluster = cluster.serving();
    user.fails(&format!("put k {PASSWORD} --space etcd"), &["\"etcd\"", "lacks its key"]);
    user.script(said.lines().find(|line| line.contains("restore-keys")).expect(&said)).done();
    assert_eq!(user.ok("get k --space etcd"), "in-etcd");

    for (space, from) in [("default", &first.to_string()[..]), ("was-plain", "plain")] {
        let encrypt = format!("space encrypt {space} --client 0");
        user.fails(
            &format!("put k {PASSWORD} --space {space} --client 5"),
            &["difato space encrypt --help"],
        );
        user.fails(&encrypt, &[&format!("`--from {from}`"), "break-in"]);
        let wrong = user.key_id(space);
        user.fails(&format!("{encrypt} --from {wrong}"), &["nothing was changed"]);
        user.ok(&format!("{encrypt} --from {from}"));
        assert_eq!(user.ok(&format!("get k --space {space} --client 5")), format!("in-{space}"));
        assert_eq!(user.key_id(space).counter, wrong.counter + 1);
    }
    assert!(!super::servers_have_seen(&cluster, PASSWORD));
}

#[test]
fn a_restore_with_the_saved_keys_needs_nothing_else_and_names_the_way_to_an_earlier_key() {
    let mut cluster = builder().start();
    let user = User::of(&cluster);
    user.ok(&format!("put k {PASSWORD}"));
    user.script(
        "difato backup monday; difato space encrypt default --client 0
         difato client revoke 2 --keep-space-keys; difato cluster save-keys cluster.keys",
    )
    .done();
    cluster.kill_all();
    let bare = user.script("difato restore monday --dir bare --json").done();
    assert!(bare.contains(r#""spaces_without_key":["default","etcd"]"#), "{bare}");
    let restore = "mv c lost; difato restore monday --keys cluster.keys; mkdir -p c/logs";
    let said = user.script(restore).done();
    assert!(!said.contains("No key") && !said.contains("lacks"), "{said}");
    let _cluster = cluster.serving();
    user.script(said.lines().find(|line| line.contains("--from")).expect(&said)).done();
    assert_eq!(user.ok("get k"), PASSWORD);
    user.fails("get k --client 2", &["revoked"]);
}
