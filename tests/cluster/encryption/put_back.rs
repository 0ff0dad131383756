//! `difato put-back`: entries come back from a revision or from a backup.

use std::io::Write;
use std::process::ChildStdin;

use client::{Client, ClientConfig};
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::raw::{Request, SpaceRequest};
use coordination_client::{Batch, Put, Range, key};
use serde_json::{Value, json};
use testing::processes::command::{CommandLine, Running};
use testing::processes::{path, until};
use tokio::runtime::Runtime;

use super::{PASSWORD, User, assert_sentence, builder, servers_have_seen};
use crate::{DIFATO, test_program};

impl User {
    fn revision(&self) -> u64 {
        self.json("space show default")["revision"].as_u64().unwrap()
    }

    /// The counts of the plan that are not 0, and the number of writes.
    #[track_caller]
    fn put_back(&self, flags: &str) -> Value {
        let said = self.ok(&format!("put-back --yes --json {flags}"));
        let lines = Vec::from_iter(said.lines().map(|it| serde_json::from_str(it).unwrap()));
        let [.., Value::Object(plan), done] = &lines[..] else { panic!("{said}") };
        let mut counts = plan.clone();
        counts.insert("written".into(), done["written"].clone());
        counts.retain(|_, count| count.as_u64() > Some(0));
        counts.into()
    }

    /// Starts the command at a terminal, and waits for its question.
    fn at_question(&self, flags: &str) -> (Running, ChildStdin) {
        let line = format!(r#""$DIFATO" put-back {flags}"#);
        let terminal = CommandLine::new(path(&test_program("terminal")), [line.as_str()]);
        let (asking, keyboard) =
            terminal.env("DIFATO", DIFATO).env("DIFATO_DIR", &self.dir).spawn_fed();
        until("it asks", || asking.stdout().contains("[y/N]"));
        (asking, keyboard)
    }

    /// It has refused with this sentence, perhaps after its plan, and has written nothing.
    #[track_caller]
    fn refuses(&self, flags: &str, parts: &[&str]) -> String {
        let before = self.ok("space list --client 0 --json");
        let mut said = self.command(&format!("put-back --yes {flags}")).run();
        said.stdout.clear();
        assert_sentence(&said, parts);
        assert_eq!((said.code, self.ok("space list --client 0 --json")), (Some(2), before));
        said.stderr
    }

    fn fill(&self, entries: i64, value_bytes: usize) {
        Runtime::new().unwrap().block_on(async {
            let space = self.connect(1).space_unchecked("default");
            for some in Vec::from_iter(0..entries).chunks(100) {
                let put = |number: &i64| Put::new(key!["k", *number], vec![7; value_bytes]);
                space
                    .batch(some.iter().map(put).fold(Batch::default(), Batch::then))
                    .await
                    .unwrap();
            }
        });
    }
}

/// The command in backticks.
fn advice(sentence: &str) -> &str {
    sentence.split('`').nth(1).expect(sentence)
}

#[test]
fn it_finds_the_deletion_and_brings_back_only_what_is_missing_by_ordinary_writes() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.script(
        "for key in app/a app/b app/c app/d other; do difato put $key old --client 1; done
         difato put app/brief old --ttl 1h --client 1",
    )
    .done();
    let before = user.revision();
    user.script(
        "difato delete --prefix app/; difato delete other
         difato put app/b new; difato put app/c old; difato put app/later new",
    )
    .done();

    let listed = user.command("put-back --prefix app/").run();
    let line = format!(
        "revision {} deleted 4 entries, such as app/a; give --revision {before}",
        before + 1
    );
    assert!(listed.code == Some(2) && listed.stdout.contains(&line), "{listed}");
    assert_eq!(listed.lines().len(), 2, "{listed}");
    let flags = format!("--prefix app/ --revision {before} --client 1");
    let (now, shown) = (user.revision(), user.command(&format!("put-back {flags}")).run());
    assert!(shown.stdout.contains("put back: 2\n  app/a\n  app/d\n"), "{shown}");
    assert!(shown.stdout.contains("--overwrite: 1\n  app/b\n"), "{shown}");
    assert!(shown.stderr.contains("--yes") && user.revision() == now, "{shown}");

    let counts = json!({"create": 2, "unchanged": 1, "changed": 1, "leased": 1, "written": 2});
    assert_eq!(user.put_back(&flags), counts);
    assert_eq!(user.ok("get --all"), "app/a old\napp/b new\napp/c old\napp/d old\napp/later new");
    let seen = user.ok(&format!("watch --all --after {now} --count 2"));
    assert_eq!(seen, format!("{} put app/a old\n{} put app/d old", now + 1, now + 2));
    assert_eq!(user.put_back(&flags), json!({"unchanged": 3, "changed": 1, "leased": 1}));

    let counts = json!({"reset": 1, "unchanged": 3, "leased": 1, "written": 1});
    assert_eq!(user.put_back(&format!("{flags} --overwrite")), counts);
    assert_eq!(user.ok("get app/b"), "old");
    let listed = user.command("put-back app/b").run();
    assert!(listed.stderr.contains("--overwrite also lists"), "{listed}");
    let listed = user.command("put-back app/b --overwrite").run();
    assert!(listed.stdout.contains("overwrote app/b;"), "{listed}");
    user.refuses("app/brief", &["except for entries with a lease"]);
}

#[test]
fn it_never_overwrites_what_has_changed_since_its_question() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    for compacts in [false, true] {
        user.script("for key in a b c d e; do difato put $key old; done").done();
        let flags = format!("--all --overwrite --revision {}", user.revision());
        user.script("difato delete --to d; difato put d wrong; difato put e wrong").done();
        let (asking, mut keyboard) = user.at_question(&format!("{flags} --json >/dev/null"));
        keyboard.write_all(b"n\n").unwrap();
        assert!(asking.wait().stdout.contains("was not changed"));

        let (asking, mut keyboard) = user.at_question(&flags);
        user.script("difato put a new; difato put d new").done();
        if compacts {
            user.ok(&format!("forget {}", user.ok("put z new")));
        } else {
            user.script("difato put b new; difato delete b").done();
        }
        keyboard.write_all(b"y\n").unwrap();
        let said = asking.wait().done();
        let (expected, count) = match compacts {
            true => ("a new\nb old\nc old\nd new\ne old", 2),
            false => ("a new\nc old\nd new\ne old", 3),
        };
        assert_eq!(user.ok("get --to z"), expected);
        assert!(said.contains(&format!("since the plan, and left so: {count}")), "{said}");
    }

    user.script("difato space create s --users all --client 0; difato put --space s a old").done();
    user.ok("put --space s a wrong");
    let (asking, mut keyboard) = user.at_question("--space s --all --overwrite --revision 2");
    user.script(
        "difato space delete s --yes --client 0; difato space create s --users all --client 0
         difato put --space s a first; difato put --space s a new",
    )
    .done();
    keyboard.write_all(b"y\n").unwrap();
    assert!(asking.wait().stdout.contains("was replaced"));
    assert_eq!(user.ok("get --space s a"), "new");
}

#[test]
fn it_keeps_readers_reports_new_owners_and_skips_leases_and_the_secrets_of_others() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.script(
        "difato put own-secret s --secret --readers 3 --client 1
         difato put their-secret s --secret --readers 1 --client 2
         difato put shared v --readers 1,3 --client 2; difato put private v --readers 3 --client 2
         difato put now-hidden v --client 1; difato put now-leased v --client 1
         difato backup monday",
    )
    .done();
    let before = user.revision();
    user.script(
        "difato delete --all; difato put now-hidden new --readers 3 --client 2
         difato put now-leased new --ttl 1h",
    )
    .done();

    let flags = format!("--all --overwrite --client 1 --revision {before}");
    let shown = user.command(&format!("put-back {flags}")).run();
    assert!(shown.stdout.contains("Client 1 becomes the owner of 1 entry of client 2."), "{shown}");
    let counts = json!({
        "create": 2, "new_owner": 1, "leased": 1, "secrets": 1, "unreadable": 2, "written": 2,
    });
    assert_eq!(user.put_back(&flags), counts);
    assert_eq!(user.ok("get own-secret --client 3"), "s");
    assert_eq!(user.ok("get shared --client 2"), "v");
    user.fails("get shared --client 4", &["may not read"]);

    // A backup also has what the client may not read. As the new owner, it could read that.
    let flags = format!("--all --overwrite --client 1 --backup {}", user.file("monday"));
    let counts = json!({ "unchanged": 2, "leased": 1, "secrets": 1, "unreadable": 2 });
    assert_eq!(user.put_back(&flags), counts);
    user.put_back(&flags.replace("--all --overwrite --client 1", "private --client 3"));
    assert_eq!(user.json("get private --client 2")["readers"], json!([3, 2]));
    user.fails("get private --client 1", &["may not read"]);
    assert_eq!(user.ok("get --prefix now- --client 3"), "now-hidden new\nnow-leased new");
    user.put_back(&flags.replace("--all --overwrite --client 1", "their-secret --client 2"));
    assert_eq!(user.ok("get their-secret --client 1"), "s");
}

#[test]
fn it_lifts_neither_a_secret_nor_readers_until_the_entry_is_deleted() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.script(
        "difato put secret old; difato put few old; difato put own old --secret --client 1",
    )
    .done();
    let flags = format!("--all --overwrite --client 1 --revision {}", user.revision());
    user.script(
        "difato put secret new --secret --client 1; difato put few new --readers 2 --client 1
         difato put own new --secret --readers 2 --client 1",
    )
    .done();
    assert_eq!(user.put_back(&flags), json!({ "reset": 1, "restricted": 2, "written": 1 }));
    assert_eq!(user.ok("get own --client 1"), "old");
    for key in ["secret", "few", "own"] {
        user.fails(&format!("get {key} --client 3"), &["may not read"]);
    }
    user.ok("delete few");
    assert_eq!(user.put_back(&flags)["written"], 1);
    assert_eq!(user.ok("get few --client 3"), "old");
}

#[test]
fn a_backup_under_an_earlier_key_comes_back_under_the_new_one() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok(&format!("put k {PASSWORD}"));
    let before = user.revision();
    user.script(
        "difato cluster save-keys first.keys; difato space encrypt default --client 0
         difato backup monday; difato delete k; difato space encrypt default --client 0
         cp first.keys cluster.keys; difato cluster save-keys cluster.keys",
    )
    .done();
    user.refuses(&format!("k --revision {before}"), &["is compacted", "--backup"]);

    // A client's machine has only the present key.
    let app = user.export_to("app", "--id 5");
    let flags = format!("k --backup {}", user.file("monday"));
    let sentence = app.command(&format!("put-back --yes {flags}")).run();
    assert_sentence(&sentence, &["that key is not here", "--keys"]);
    let outdated = format!("put-back --yes {flags} --keys {}", user.file("first.keys"));
    assert_sentence(&app.command(&outdated).run(), &["first.keys lacks that key"]);
    app.put_back(&format!("{flags} --keys {}", user.file("cluster.keys")));
    assert_eq!(user.ok("get k"), PASSWORD);

    user.script("difato delete k; difato put-back k --backup - --yes <monday").done();
    assert_eq!(app.ok("get k"), PASSWORD);
    assert!(!servers_have_seen(&cluster, PASSWORD));
}

#[test]
fn a_backup_that_calls_an_encrypted_space_plain_needs_the_operators_word() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.script(
        "difato space create s --users all --plain --client 0; difato put bytes:k v --space s
         difato backup monday; difato delete bytes:k --space s; difato space encrypt s --client 0",
    )
    .done();
    let flags = format!("--all --space s --backup {}", user.file("monday"));
    user.refuses(&flags, &["could be forged", "--allow-plain"]);
    let export = "difato etcd export monday etcd.db --space s";
    assert_sentence(&user.script(export), &["could be forged"]);
    user.script(&format!("{export} --allow-plain")).done();
    assert_eq!(user.put_back(&format!("{flags} --allow-plain"))["written"], 1);

    // A client without the folder's rules can make one of the first spaces anew, as a forger would.
    user.ok("space delete etcd --yes --client 0");
    Runtime::new().unwrap().block_on(async {
        let plain =
            Request::Space("etcd".into(), SpaceRequest::Create(SpaceOptions::open_to(Who::All)));
        let client = Client::connect(ClientConfig::load(&user.dir, 0).unwrap());
        client.invoke(plain.encode()).await.unwrap();
    });
    let forged =
        user.script("difato backup late >said 2>&1; difato etcd export late x --allow-plain");
    assert_sentence(&forged, &["has never been"]);
}

#[test]
fn a_segment_selects_keys_under_many_prefixes_and_they_return_in_the_order_of_their_creation() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    let keys = "/ns/shop /sets/shop/a /pods/shop/a /pods/shopping/a /pods/workshop/a";
    user.script(&format!("for key in {keys}; do difato put bytes:$key v; done")).done();
    let before = user.revision();
    user.ok("delete --all");
    user.put_back(&format!("--prefix bytes:/ --segment shop/ --revision {before}"));
    let seen = user.ok(&format!("watch --all --after {} --count 3", before + 1));
    let seen = Vec::from_iter(seen.lines().map(|line| line.split(' ').nth(2).unwrap()));
    assert_eq!(seen, ["bytes:/ns/shop", "bytes:/sets/shop/a", "bytes:/pods/shop/a"]);
    assert_eq!(user.ok("get --all --count"), "3");
    user.refuses("--all --segment /", &["--segment is empty"]);
}

#[test]
fn bad_input_gets_one_sentence_before_anything_changes() {
    let (cluster, other) = (builder().start(), builder().f(0).start());
    let (user, stranger) = (User::of(&cluster), User::of(&other));
    user.open_etcd();
    stranger.script("difato put k v; difato backup monday; difato cluster save-keys keys").done();
    user.script(
        "difato put k v; difato put bytes:/a v --space etcd; difato backup monday
         difato delete k; head -c 5000 monday >cut; difato space create new --users all --client 0",
    )
    .done();
    let backup = format!("--backup {}", user.file("monday"));
    user.refuses(&format!("k --backup {}", stranger.file("monday")), &["of another cluster"]);
    user.refuses(&format!("k {backup} --keys {}", stranger.file("keys")), &["another cluster"]);
    user.refuses(&format!("k --backup {}", user.file("cut")), &["cut"]);
    user.refuses(&format!("k --backup {}", user.file("none")), &["none", "No such file"]);
    user.refuses(&format!("k {backup} --space new"), &["has no space \"new\""]);
    user.refuses("k --revision 99", &["does not exist yet"]);
    user.refuses("other", &["no deletion", "--backup"]);
    user.refuses("bytes:/a/", &["give --space etcd", "give --prefix"]);
    user.refuses("--space etcd --from /a --to /b", &["bytes: also in --from"]);
    user.fails(&format!("put-back /a {backup}"), &["no such entry", "--space etcd bytes:/a"]);
    user.ok("space change default --read all --add 7 --take 7 --client 0");
    user.refuses(&format!("k {backup} --client 1"), &["lacks the right add", "such as 7"]);

    user.ok("space change default --users 8 --client 0");
    user.refuses(&format!("k {backup} --client 1"), &["lacks the right read", "such as 8"]);

    // Values that were encrypted never go into a plain space.
    user.script(
        "difato space create vault --users all --client 0; difato put k v --space vault
         difato backup tuesday; difato cluster save-keys keys
         difato space delete vault --yes --client 0; rm c/keys/spaces/vault.*
         difato space create vault --users all --plain --client 0",
    )
    .done();
    let flags = format!("k --space vault --backup {}", user.file("tuesday"));
    user.refuses(&format!("{flags} --keys {}", user.file("keys")), &["space encrypt vault"]);
}

#[test]
fn too_little_room_is_refused_and_the_advice_makes_enough() {
    let cluster = builder().capacity("32MiB").start();
    let user = User::of(&cluster);
    user.ok("space change default --client 0 --per-client 64MiB");
    user.open_etcd();
    user.fill(300, 10_000);
    user.script(
        "difato backup monday; difato delete --all
         head -c 60000 /dev/zero | difato put ballast --client 1
         difato space change default --client 0 --bytes 1MiB --per-client 1MiB --drop-oldest
         difato space change default --client 0 --max-entry-bytes 8KiB
         for number in $(seq 23); do
             head -c 1000000 /dev/zero | difato put bytes:$number --space etcd
         done",
    )
    .done();
    let flags = format!("--all --client 1 --backup {}", user.file("monday"));
    for cause in ["8192 bytes", "space default has room", "the service has room"] {
        // A larger space raises the capacity too.
        user.ok("settings --client 0 --capacity 32MiB");
        let sentence = user.refuses(&flags, &[cause]);
        user.script(&advice(&sentence).replace("SIZE", "64KiB")).done();
    }
    assert_eq!(user.put_back(&flags)["written"], 300);

    // Only the client's own share is too small here, and its other entries count.
    user.script(
        "difato delete --prefix k/
         difato space change default --client 0 --bytes 64MiB --per-client 3070000",
    )
    .done();
    assert!(!advice(&user.refuses(&flags, &["--per-client"])).contains("--bytes"));
    assert_eq!(user.put_back(&flags.replace("client 1", "client 2"))["written"], 300);
}

#[test]
fn a_run_that_is_killed_is_finished_by_the_next_across_a_new_key() {
    const ENTRIES: u64 = 5000;
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.fill(ENTRIES as i64, 10);
    user.script("difato backup monday; difato delete --all").done();
    let (deleted, flags) = (user.revision(), format!("--all --backup {}", user.file("monday")));
    let line = format!("put-back --yes {flags}");

    let runtime = Runtime::new().unwrap();
    let space = runtime.block_on(async { user.connect(9).space_unchecked("default") });
    let count = || runtime.block_on(space.count(Range::ALL)).unwrap();
    let mut killed = user.command(&line).spawn();
    while count() == 0 {
        assert!(!killed.has_ended(), "{}", killed.stderr());
    }
    killed.kill();

    user.ok("space encrypt default --client 0 --prepare");
    let second = user.command(&line).spawn();
    user.ok("space encrypt default --client 0");
    second.wait().done();
    assert_eq!(user.put_back(&flags), json!({"unchanged": ENTRIES}));
    assert_eq!(user.json("get k/int:0")["version"], 1);
    assert!(user.revision() >= deleted + ENTRIES);
}
