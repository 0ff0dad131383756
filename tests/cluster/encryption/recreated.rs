//! A space that is deleted and created again: it gets a fresh key (S4), and `put-back` shows its
//! earlier entries to no new reader.

use coordination_client::key_file;
use shared_registers::cluster::Paths;
use testing::processes::until;

use super::{PASSWORD, User, assert_sentence, builder};

#[test]
fn s4_a_space_that_is_created_again_gets_a_fresh_key_and_the_old_one_still_opens_its_backup() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space create s --users all --client 0");
    for flag in ["--encrypted", ""] {
        user.script("rm -rf monday thief; difato put old v --space s; difato backup monday").done();
        user.ok("space encrypt s --client 0 --prepare");
        let (thief, first) = (user.export_to("thief", "--id 3"), user.key_text("s"));
        user.ok("space delete s --yes --client 0");

        // A creation that is refused leaves the key as it is.
        user.fails(&format!("space create s --users all {flag} --client 1"), &["client 1"]);
        assert_eq!(user.key_text("s"), first);

        let created = user.command(&format!("space create s --users all {flag} --client 0")).run();
        assert!(created.code == Some(0) && created.stderr.contains("save-keys"), "{created}");
        assert!(!key_file::next_path(&Paths::new(&user.dir), "s").exists());
        user.ok(&format!("put new {PASSWORD} --space s"));
        // The thief has the earlier key and the prepared one.
        thief.fails("get new --space s", &["newer key"]);
        thief.fails("put new forged --space s", &["newer key"]);
        user.ok(&format!("put-back old --space s --yes --backup {}", user.file("monday")));
        assert_eq!(user.export_to("thief", "--id 3").ok("get old --space s"), "v");
    }
}

#[test]
fn s4_clients_take_the_fresh_key_from_a_folder_that_has_missed_the_last_keys() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space create s --users all --client 0");
    let colleague = user.export_to("colleague", "--id 0,3");
    user.script("for _ in 1 2; do difato space encrypt s --client 0; done").done();
    let app = user.export_to("app", "--id 3");
    user.ok("space delete s --yes --client 0");
    colleague.ok("space create s --users all --client 0");
    colleague.export_to("app", "--id 3");
    app.ok("put k v --space s");
    assert_eq!(colleague.ok("get k --space s"), "v");
}

#[test]
fn s4_a_client_that_creates_a_space_again_locks_nobody_out_and_revives_no_key_unnoticed() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("settings --creators 3 --client 0");
    user.ok("space create jobs --users all --administer 0,3 --client 0");
    let (app, other) = (user.export_to("app", "--id 3"), user.export_to("other", "--id 4"));
    for flag in ["", "--encrypted"] {
        app.ok("space delete jobs --yes");
        let created =
            app.command(&format!("space create jobs --users all {flag} --administer 0,3")).run();
        assert!(created.code == Some(0) && created.stderr.contains("space encrypt"), "{created}");
        assert_eq!(app.key_text("jobs"), user.key_text("jobs"));
        app.ok("put k v --space jobs");
        assert_eq!(other.ok("get k --space jobs"), "v");
    }
    let mend = |words: &str| {
        let mut warning = None;
        until(words, || {
            let status = user.command("status").run().stdout;
            warning = status.split_once(words).map(|(_, advice)| advice.to_owned());
            warning.is_some()
        });
        user.script(warning.unwrap().split('`').nth(1).unwrap()).done();
        until("the warning ends", || !user.command("status").run().stdout.contains(words));
    };

    // A revoked client has the key of the deleted space.
    app.ok("space delete jobs --yes");
    user.ok("client revoke 4 --keep-space-keys");
    app.ok("space create jobs --users all --administer 0,3");
    mend("the key of the space \"jobs\" may be known to the revoked client 4");

    // The application has missed the key that the operator has just made.
    user.ok("space delete jobs --yes --client 0");
    app.ok("space create jobs --users all");
    mend("the space \"jobs\" has a replaced key again");
}

#[test]
fn put_back_gives_no_entry_a_reader_that_it_lacked_in_the_backup() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.script(
        "difato space create s --users 1-3 --client 0
         difato put --space s --client 1 open v; difato put --space s --client 1 few v --readers 2
         difato put --space s --client 1 dormant v --readers 5; difato backup monday
         difato space delete s --yes --client 0; difato space create s --users all --client 0",
    )
    .done();
    let put_back = |flags: &str| {
        let line = format!("put-back --space s --yes --backup {} {flags}", user.file("monday"));
        user.command(&line).run()
    };
    let refusal = |flags: &str, who: &str| {
        let (before, mut said) = (user.ok("get --all --count --space s"), put_back(flags));
        said.stdout.clear();
        assert_sentence(&said, &[&format!("{who} could then read"), "--allow-new-readers"]);
        assert_eq!((said.code, user.ok("get --all --count --space s")), (Some(2), before));
        said.stderr
    };
    // Client 5 was listed, but had no right in the space.
    refusal("dormant --client 1", "client 5");
    refusal("dormant --client 5", "client 5");
    put_back("few --client 1").done();
    user.fails("get few --space s --client 4", &["may not read"]);

    let advice = refusal("open --client 1", "all clients");
    user.script(advice.split('`').nth(1).unwrap()).done();
    put_back("--all --client 1").done();
    assert_eq!(user.ok("get open --space s --client 3"), "v");
    user.fails("get open --space s --client 4", &["client 4"]);

    user.script(
        "difato delete open --space s --client 1; difato client revoke 7
         difato space change s --client 0 --read 1,6,7",
    )
    .done();
    refusal("open --client 1", "client 6");
    put_back("open --client 1 --allow-new-readers").done();
    assert_eq!(user.ok("get open --space s --client 6"), "v");
}
