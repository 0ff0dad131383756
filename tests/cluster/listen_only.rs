//! Tests clients that can listen and cannot send (K6).

use std::fs;

use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder};

use crate::DIFATO;
use crate::backup::{back_up, restore};
use crate::pipelines::{assert_fails, shell};
use crate::up::{interrupt, up};

/// Exports client 4, and requires that it hears the first message, and gets none ordered.
fn assert_only_listens(folder: &Folder) {
    let run = |script: &str| shell(folder, script).run();
    run("rm -rf auditor; difato client export --id 4 | difato client install - --dir auditor")
        .done();
    assert_eq!(run("difato listen --dir auditor --raw --until now").done(), "hello\n");
    assert_fails(&run("difato send --dir auditor x"), 2, "may only listen");

    // The auditor removes the mark from its key file, so that only the servers are in its way.
    let key = folder.beside().join("auditor/keys/client-4.key");
    let text = fs::read_to_string(&key).unwrap();
    fs::write(&key, text.replace("listen_only = true", "")).unwrap();
    let said = run("difato send --dir auditor --client 4 x");
    assert_fails(&said, 2, "refused the request");
    assert_eq!(run("difato listen --raw --until now").done(), "hello\n");
}

#[test]
fn k6_an_auditor_listens_and_cannot_send_through_new_keys_and_a_restore() {
    let _permit = Permit::wait();
    let folder = &Builder::new(DIFATO).application("log").init();
    let run = |script: &str| shell(folder, script).run().done();
    let running = up(folder);
    run("difato send hello");
    assert!(run("difato client add --listen-only").contains("client-4.key  (listen-only)"));
    assert_only_listens(folder);
    // An installed folder with both kinds of client sends as the one that can.
    let installed = "difato client add >/dev/null
        difato client export --id 4-5 | (unset DIFATO_DIR; export XDG_CONFIG_HOME=$PWD/config
            difato client install - >/dev/null; difato send --timeout 1us x 2>&1 || true)";
    assert!(run(installed).contains("the request was not sent, and will not be"));
    run("difato client rotate 4");
    // The next generation derives its request keys in another way (G1).
    run("difato cluster change --retain-messages 1000 --yes");
    assert_only_listens(folder);
    run("difato cluster save-keys saved.keys");
    let (backup, _) = back_up(folder, "backup");
    interrupt(running);

    let saved = folder.beside().join("saved.keys");
    restore(folder, &[&backup, "--keys", saved.to_str().unwrap()]);
    let running = up(folder);
    assert_only_listens(folder);
    let said = shell(folder, "difato status").run();
    assert!(!said.to_string().contains("client 4"), "{said}");
    run("difato client revoke 4");
    let said = shell(folder, "difato listen --dir auditor --until now").run();
    assert_fails(&said, 2, "revoked or rotated");
    interrupt(running);
}

#[test]
fn k6_no_server_accepts_a_signature_of_an_auditor() {
    let _permit = Permit::wait();
    let folder = &Builder::new(DIFATO).set("client_auth", "\"signature\"").init();
    let running = up(folder);
    shell(folder, "difato send hello; difato client add --listen-only").run().done();
    assert_only_listens(folder);
    interrupt(running);
}

#[test]
fn k6_the_coordination_service_has_no_auditors() {
    let folder = &Builder::new(DIFATO).application("coordination").init();
    let said = shell(folder, "difato client add --listen-only").run();
    assert_fails(&said, 2, "nobody can listen to the coordination service");
}
