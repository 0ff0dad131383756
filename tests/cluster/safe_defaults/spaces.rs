//! A new space is encrypted and private, and no write widens access or reuses a number.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use coordination_client::admin::{RightChange, SpaceChange, SpaceOptions, Who};
use coordination_client::failure::Action;
use coordination_client::key_file::{self, KeyFile};
use coordination_client::{Coordination, Error, Refusal, key, secret};
use serde_json::json;
use shared_registers::cluster::Paths;
use testing::processes::clients::runtime;
use testing::processes::command::CommandLine;
use testing::processes::{Builder, path, until};

use crate::encryption::User;
use crate::file_search::holds;
use crate::{DIFATO, test_program};

const PASSWORD: &str = "correct-horse-battery-staple";

impl User {
    #[track_caller]
    fn exits_with(&self, line: &str, code: i32, part: &str) {
        let said = self.command(line).run();
        assert!(said.code == Some(code) && said.stderr.contains(part), "{line}: {said}");
    }

    /// The user of a folder that has only the files of this client.
    fn export(&self, client: u32) -> User {
        self.export_to(&format!("client-{client}"), &format!("--id {client}"))
    }

    /// Whether the files that hosts and guests share have this text.
    fn servers_have_seen(&self, text: &str) -> bool {
        holds(&self.dir.join("registers"), text)
    }
}

fn for_clients(clients: impl IntoIterator<Item = u32>) -> SpaceOptions {
    SpaceOptions::open_to(Who::only(clients))
}

#[test]
fn a_new_space_hides_its_values_even_in_a_plain_cluster() {
    let cluster = Builder::without_flags(DIFATO).flag("--plain").start();
    let operator = User::of(&cluster);
    let app = operator.export(3);
    let created = operator.command("space create db --client 0 --users 3").run();
    assert!(created.code == Some(0) && created.stderr.contains("save-keys"), "{created}");
    operator.ok(&format!("put a-visible-key {PASSWORD} --space db --client 0"));
    // This client has never heard of an encrypted space, and servers store a refused request too.
    app.exits_with(&format!("put k {PASSWORD} --space db"), 2, "is missing");
    runtime().block_on(async {
        let space = operator.connect(0).create_space("made", for_clients([3])).await.unwrap();
        space.put(key!["k"], PASSWORD).await.unwrap();
    });
    assert_eq!(operator.export(3).ok("get k --space made"), PASSWORD);
    assert!(operator.servers_have_seen("a-visible-key") && !operator.servers_have_seen(PASSWORD));

    operator.ok("space create open --client 0 --plain");
    operator.ok(&format!("put k {PASSWORD} --space open --client 0"));
    assert!(operator.servers_have_seen(PASSWORD));
}

#[test]
fn s4_only_a_folder_with_the_key_of_client_0_makes_a_space_key() {
    let cluster = Builder::without_flags(DIFATO).start();
    let operator = User::of(&cluster);
    operator.ok("settings --creators 3 --client 0");
    let app = operator.export(3);
    app.exits_with("space create db", 2, "have the operator run `difato space create db");
    runtime().block_on(async {
        let service = app.connect(3);
        let refused = service.create_space("db", for_clients([3])).await;
        assert!(matches!(refused, Err(Error::SpaceKey { .. })));
        service.create_plain_space("open", for_clients([3])).await.unwrap();
        let again = service.create_space("open", for_clients([3])).await;
        assert!(matches!(again, Err(Error::Refused(Refusal::Exists(_)))));
    });
    assert!(!app.key_file("db").exists());
    operator.exits_with("space show db --client 0", 2, "there is no space");
}

#[test]
fn s4_the_library_gives_each_space_a_fresh_key_and_loses_none() {
    let cluster = Builder::without_flags(DIFATO).start();
    let operator = User::of(&cluster);
    let file = operator.key_file("db");
    let key_in = |file: &Path| KeyFile::load(file, "db").unwrap().map(|key| key.id);
    runtime().block_on(async {
        let (admin, other) = (operator.connect(0), operator.connect(1));
        let create =
            async |service: &Coordination| service.create_space("db", for_clients([1])).await;
        assert!(matches!(create(&other).await, Err(Error::Refused(Refusal::Denied { .. }))));
        assert_eq!(key_in(&file), None);

        let racers = tokio::join!(create(&admin), create(&admin));
        assert!(racers.0.is_ok() != racers.1.is_ok());
        let first = key_in(&file).unwrap();
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o600);
        other.space_unchecked("db").put(key!["k"], "old").await.unwrap();
        assert!(!admin.delete_space_if_empty("db").await.unwrap());
        admin.delete_space("db").await.unwrap();

        assert!(create(&other).await.is_err());
        assert!(admin.create_plain_space("db", for_clients([1])).await.is_err());
        assert_eq!(key_in(&file), Some(first));
        create(&admin).await.unwrap();
        assert!(key_in(&file).unwrap().counter > first.counter);
        let spare = key_file::spare_path(&Paths::new(&operator.dir), "db", first);
        assert_eq!(key_in(&spare), Some(first));
        other.space_unchecked("db").put(key!["k"], "new").await.unwrap();
    });
    assert_eq!(operator.ok("get k --space db --client 0"), "new");
}

#[test]
fn a_client_that_is_added_later_neither_reads_a_new_space_nor_deletes_its_locks() {
    let cluster = Builder::without_flags(DIFATO).start();
    let operator = User::of(&cluster);
    operator.ok("space create db --client 0");
    operator.ok(&format!("put k {PASSWORD} --space db --client 0"));
    let later = operator.ok("client add").split_whitespace().next().unwrap().to_owned();
    until("it is admitted", || {
        operator.command(&format!("put k v --client {later}")).run().code == Some(0)
    });
    runtime().block_on(async {
        let lock = operator.connect(0).space_unchecked("db").lock("leader").await.unwrap();
        for line in ["get k", "delete --all"] {
            operator.exits_with(&format!("{line} --space db --client {later}"), 2, "may not use");
        }
        lock.release().await.unwrap();
    });
    assert_eq!(operator.json("space create named --client 0 --users 2")["take"], json!([0, 2]));
    assert_eq!(operator.json("space create shared --client 0 --users all")["take"], "all");
    let archive = operator.json("space create archive --client 0 --read 2 --take none");
    let rights = ["read", "add", "take"].map(|right| archive[right].clone());
    assert_eq!(rights, [json!([0, 2]), json!([0]), json!([])]);
}

#[test]
fn a_later_put_shows_no_secret_and_no_entry_with_readers_to_others() {
    let cluster = Builder::without_flags(DIFATO).start();
    let user = User::of(&cluster);
    user.ok("put k old --secret --readers 2 --client 1");
    user.ok("put few old --readers 2 --client 1");
    for (line, flag) in [
        ("put k new", "--secret"),
        ("put k new --readers 2", "--secret"),
        ("put k new --secret", "--readers"),
        ("put few new", "--readers"),
        ("put few new --readers all", "--readers"),
    ] {
        user.exits_with(&format!("{line} --client 1"), 2, flag);
    }
    runtime().block_on(async {
        let space = user.connect(1).space_unchecked("default");
        let denied = |result| match result {
            Err(Error::Refused(Refusal::Denied { action, .. })) => Some(action),
            _ => None,
        };
        let plain = space.put(key!["k"], "new").await;
        assert_eq!(denied(plain), Some(Action::OverwriteSecret(key!["k"])));
        let unnamed = space.put(key!["k"], secret("new")).await;
        assert_eq!(denied(unnamed), Some(Action::OverwriteReaders(key!["k"])));
    });
    for key in ["k", "few"] {
        assert_eq!(user.ok(&format!("get {key} --client 2")), "old");
        user.exits_with(&format!("get {key} --client 3"), 2, "may not read");
    }
    user.ok("put k new --secret --readers none --client 1");
    user.exits_with("get k --client 2", 2, "may not read");
    user.ok("delete k --client 1");
    user.ok("put k public --client 1");
    assert_eq!(user.ok("get k --client 3"), "public");
}

#[test]
fn a_change_of_the_size_beside_a_change_of_the_readers_gives_no_right_back() {
    let cluster = Builder::without_flags(DIFATO).start();
    let operator = User::of(&cluster);
    operator.ok("space create db --client 0 --users 1,2");
    for round in 1..=5 {
        operator.ok("space change db --client 0 --read 0-2");
        let flags = [format!("--bytes {round}MiB"), "--read 0,1".to_owned()];
        let changes = flags
            .map(|flag| operator.command(&format!("space change db --client 0 {flag}")).spawn());
        for change in changes {
            change.wait().done();
        }
        operator.exits_with("get k --space db --client 2", 2, "the right `read`");
        assert_eq!(operator.json("space show db --client 0")["bytes"], round << 20);
    }
    // These calls begin together, so each would read the options before the other has written.
    runtime().block_on(async {
        let space = operator.connect(0).space_unchecked("db");
        let (mut narrow, mut resize) = (SpaceChange::default(), SpaceChange::default());
        narrow.read = RightChange::Set(Who::only([0]));
        resize.bytes = Some(1 << 20);
        tokio::try_join!(space.change(narrow), space.change(resize)).unwrap();
        tokio::try_join!(space.admit(4), space.admit(5)).unwrap();
        let options = space.info().await.unwrap().options;
        assert_eq!((options.read, options.bytes), (Who::only([0, 4, 5]), 1 << 20));
    });
}

#[test]
fn a_space_that_is_created_again_repeats_no_token_and_no_revision() {
    let cluster = Builder::without_flags(DIFATO).start();
    let operator = User::of(&cluster);
    let token = || -> u64 {
        let lock = operator.command("lock job --space db --client 0 --ttl 1h -- sh -c");
        lock.args(["echo $DIFATO_TOKEN"]).run().done().trim().parse().unwrap()
    };
    operator.ok("space create db --client 0");
    let stale = operator.ok("put k old --space db --client 0");
    let last = [token(), token()][1];
    operator.ok("space delete db --client 0 --yes");
    operator.ok("space create db --client 0");
    operator.ok("put k new --space db --client 0");
    let overwrite = format!("put k stale --if-revision {stale} --space db --client 0");
    operator.exits_with(&overwrite, 1, "nothing was changed");
    assert!(token() > last);
}

fn only_an_empty_space_is_deleted_without_a_question(operator: &User) {
    for name in ["empty", "full"] {
        operator.ok(&format!("space create {name} --client 0 --users 1"));
    }
    operator.ok("put k v --space full");
    operator.ok("space delete empty --client 0");
    operator.exits_with("space delete empty --client 0", 2, "there is no space");
    operator.exits_with("space delete full --client 1", 2, "the right `administer`");
    operator.exits_with(
        "space delete full --client 0",
        2,
        "--yes to delete the space full with 1 entry",
    );
    let answer = |word: &str| {
        let line = r#""$DIFATO" space delete full --client 0"#;
        let terminal = CommandLine::new(path(&test_program("terminal")), [line]);
        let (asking, mut keyboard) =
            terminal.env("DIFATO", DIFATO).env("DIFATO_DIR", &operator.dir).spawn_fed();
        until("it asks", || asking.stdout().contains("[y/N]"));
        writeln!(keyboard, "{word}").unwrap();
        asking.wait();
    };
    answer("n");
    assert_eq!(operator.ok("get k --space full"), "v");
    answer("y");
    operator.exits_with("get k --space full", 2, "there is no space");
}

#[test]
fn deleting_a_space_asks_unless_it_is_empty() {
    let cluster = Builder::without_flags(DIFATO).start();
    only_an_empty_space_is_deleted_without_a_question(&User::of(&cluster));
}

#[test]
fn spaces_are_created_changed_and_deleted_before_an_upgrade_is_finished() {
    let cluster = Builder::new(DIFATO).application("coordination").level(5).start();
    let operator = User::of(&cluster);
    only_an_empty_space_is_deleted_without_a_question(&operator);
    assert_eq!(operator.json("space create db --client 0 --users 1")["encrypted"], true);
    let changed = operator.json("space change db --client 0 --bytes 80MiB --history 1MiB --add 2");
    let fields = ["read", "add", "bytes", "history_bytes"].map(|field| changed[field].clone());
    assert_eq!(fields, [json!([0, 1]), json!([2]), json!(80 << 20), json!(1 << 20)]);
    runtime().block_on(async {
        let admin = operator.connect(0);
        let space = admin.space_unchecked("db");
        assert!(!space.admit_if_unchanged(3).await.unwrap());
        assert_eq!(space.admit(3).await.unwrap().options.add, Who::only([2, 3]));
        assert!(admin.spaces_of(3).await.unwrap().iter().any(|space| space.name == "db"));
    });
    assert_eq!(operator.json("settings")["level"], 5);
}
