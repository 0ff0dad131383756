//! How keys reach clients, and that they reach no server (S1, S2).

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

use super::{PASSWORD, User, assert_sentence, builder, holds, servers_have_seen};

#[test]
fn a_bundle_brings_the_named_keys_and_never_takes_one_back() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    for space in ["team/a", "b"] {
        operator.ok(&format!("space create {space} --users all --client 0"));
        operator.ok(&format!("put k in-{space} --space {space}"));
    }
    operator.script("difato client export --id 3 --spaces team/a >old").done();
    assert!(!holds(&operator.dir.with_file_name("old"), operator.key_text("b")));
    operator.script("difato client install old --dir app").done();
    let app = operator.beside("app");
    assert_eq!(app.ok("get k --space team/a"), "in-team/a");
    app.fails(&format!("put k {PASSWORD} --space b"), &["\"b\"", "lacks its key"]);
    assert!(!servers_have_seen(&cluster, PASSWORD));
    let unknown = operator.script("difato client export --id 3 --spaces b,c >unused");
    assert_sentence(&unknown, &["no key for the space \"c\""]);

    operator.export_to("app", "--id 3 --spaces b");
    assert_eq!(app.ok("get k --space team/a") + &app.ok("get k --space b"), "in-team/ain-b");

    operator.ok("space encrypt team/a --client 0");
    operator.export_to("app", "--id 3");
    assert_sentence(&app.script("difato client install old"), &["\"team/a\"", "export the bundle"]);
    assert_eq!(app.ok("get k --space team/a"), "in-team/a");
    // A new client gets no earlier key.
    let new = operator.export_to("new", "--id 4");
    assert_eq!(fs::read_dir(new.dir.join("keys/spaces")).unwrap().count(), 4);
    assert_eq!(new.key_file("b").metadata().unwrap().mode() & 0o777, 0o600);
}

#[test]
fn a_new_key_has_the_group_and_the_mode_of_the_clients_keys() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    let app = operator.export_to("app", "--id 3");
    fs::remove_dir_all(app.dir.join("keys/spaces")).unwrap();
    let (keys, own) = (app.dir.join("keys"), app.dir.join("keys/client-3.key"));
    for (path, mode) in [(&keys, 0o750), (&own, 0o640)] {
        // Only root can give a file to any group.
        let _ = chown(path, None, Some(4242));
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    let access = |path: &std::path::Path| path.metadata().map(|it| (it.gid(), it.mode())).unwrap();
    for _ in 0..2 {
        operator.export_to("app", "--id 3");
        assert_eq!(access(&keys.join("spaces")), access(&keys));
        assert_eq!(access(&app.key_file("default")), access(&own));
        app.ok("put k v");
        operator.ok("space encrypt default --client 0");
    }
}

#[test]
fn no_server_gets_a_key_of_a_space() {
    let folder = builder().init();
    let operator = User { dir: folder.dir.clone() };
    operator
        .script("difato server export --id 1 >server; difato client export --id 0 >client")
        .done();
    let (server, client) = (folder.beside().join("server"), folder.beside().join("client"));
    for key in ["default", "etcd"].map(|space| operator.key_text(space)) {
        assert!(holds(&client, &key) && !holds(&server, &key));
    }
    assert!(!holds(&server, "keys/spaces/"));
}
