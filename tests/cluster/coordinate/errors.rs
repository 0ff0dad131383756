//! Spaces, rights and limits. Each refusal is one sentence, and changes nothing.

use coordination_client::batch::{Content, Test};
use coordination_client::raw::{Request, SpaceRequest};
use coordination_client::{Batch, Coordination, Put, key, limits};
use serde_json::json;
use testing::processes::Builder;
use testing::processes::clients::runtime;

use super::{Shell, assert_ended, assert_sentence, builder, release};
use crate::DIFATO;

#[test]
fn each_refusal_is_one_sentence_with_its_cause() {
    let mut cluster = builder().start();
    let shell = Shell::new(&cluster);
    for scenario in [refusals, rights, sizes, too_many_waits, bad_secret] {
        scenario(&shell);
    }
    cluster.folder.command("status", &[]).done();
    cluster.assert_all_run();
}

fn refusals(shell: &Shell) {
    for line in ["put k 1", "put k 2", "forget 3", "lease grant 1h --number 7"] {
        shell.ok(line);
    }
    for (line, cause) in [
        ("get k --space nowhere", "there is no space \"nowhere\""),
        ("lock x --space nowhere -- true", "there is no space \"nowhere\""),
        ("watch x --space nowhere", "there is no space \"nowhere\""),
        ("space create mine", "client 1 may not create"),
        ("settings --creators 1", "use client 0"),
        ("space create default --client 0", "\"default\" exists already"),
        ("lease grant --number 7", "lease 7 exists already"),
        ("put missing v --keep-lease", "there is no entry"),
        ("put k v --lease 999", "lease 999 has ended"),
        ("get k --revision 2", "history before revision 3 is gone"),
        ("watch k --after 1", "history before revision 3 is gone"),
        ("get k --revision 9", "revision 9 does not exist yet"),
        ("put 1/2/3/4/5/6/7/8/9/10/11/12/13/14/15/16/17 v", "1 to 16 fields"),
        ("space create a*b --client 0", "the name of a space"),
    ] {
        shell.fails(line, 2, cause);
    }
    assert_eq!(shell.json("space show default")["revision"], 3);
}

fn rights(shell: &Shell) {
    shell.ok("settings --client 0 --creators 1");
    let created = shell.json("space create team --read 2-3 --owner-only");
    assert_eq!((&created["read"], &created["add"]), (&json!([1, 2, 3]), &json!([1])));
    let team = Shell { dir: shell.dir.clone(), space: "team".into() };
    team.ok("put k v");
    team.fails("get k --client 4", 2, "client 4 may not use this space");
    team.fails("lock x --client 2 -- true", 2, "the right `add`");
    team.ok("space change team --add 1,4");
    team.ok("lock x --client 4 --ttl 1h -- true");
    assert_eq!(team.ok("get --all"), "k v", "`add` alone is enough to release a lock");
    team.ok("space change team --take all");
    team.fails("delete k --client 2", 2, "belongs to client 1");
    assert_eq!(team.json("space change team --owner-only=false")["take"], "all");
    assert_eq!(team.ok("delete k --client 2"), "1");
    team.fails("space delete team --client 2", 2, "the right `administer`");
    assert!(team.ok("space list").contains("\nteam "));
    team.ok("space delete team");
    assert!(!team.ok("space list").contains("team"));
}

fn sizes(shell: &Shell) {
    let put = |shell: &Shell, line, bytes| shell.command(line).stdin(&vec![b'v'; bytes]).run();
    assert_sentence(&put(shell, "put big", 64 << 10), 2, "more than 65536 bytes");
    assert_sentence(&put(shell, "put big", 3 << 20), 2, "more than 1572864 bytes");
    shell.ok("settings --client 0 --max-entry-bytes 512KiB");
    put(shell, "put big", 500 << 10).done();
    assert_eq!(shell.ok("get big").len(), 500 << 10);

    let small = shell.create("small", "--plain --bytes 3K --per-client 2K");
    put(&small, "put a", 1200).done();
    assert_sentence(&put(&small, "put b", 1200), 2, "share of the space is full at 2048");
    put(&small, "put b --client 2", 1200).done();
    assert_sentence(&put(&small, "put c --client 3", 1200), 2, "the space is full at 3072");
    put(shell, "put c --client 3", 1200).done();
    small.ok("space change small --client 0 --drop-oldest");
    put(&small, "put c --client 3", 1200).done();
    assert_eq!(small.ok("get --all --keys-only"), "b\nc");
}

fn too_many_waits(shell: &Shell) {
    let lease = shell.ok("lease grant 1h --client 50").parse().unwrap();
    runtime().block_on(async {
        let service = Coordination::connect(&shell.dir, Some(50)).unwrap();
        for wait in 0..limits::WAITS_PER_KEY as u64 {
            let ticket = coordination::Ticket { run: wait, number: 1 };
            let tests = vec![Test::exists(key!["never"])];
            let wait = SpaceRequest::Wait { ticket, lease, tests, then: Vec::new() };
            service.request(Request::Space("default".into(), wait)).await.unwrap().answer.unwrap();
        }
        service.close().await;
    });
    let holder = shell.holder("x");
    shell.fails("lock x --client 50 -- true", 2, "already has 1024 waiting requests");
    shell.ok("get k --client 50");
    release(shell.waiter("x"));
    release(holder);
}

fn bad_secret(shell: &Shell) {
    runtime().block_on(async {
        let service = Coordination::connect(&shell.dir, Some(51)).unwrap();
        let content = Some(Content { value: "garbage".into(), readers: None, secret: true });
        let put = Put { content, ..Put::new(key!["forged"], "") };
        service.space_unchecked("default").batch(Batch::default().then(put)).await.unwrap();
    });
    shell.fails("get forged", 2, "from client 51 does not open");
    assert_ended(&shell.command("get --from f --reveal").run(), 0, "from client 51 does not open");
    let revision = &shell.json("space show default")["revision"];
    shell.fails("take forged", 2, &format!("deleted forged (`get --revision {revision}`"));
}

#[test]
fn bad_arguments_are_refused_without_a_running_cluster() {
    let folder = builder().clients(2).init();
    let shell = Shell { dir: folder.dir.clone(), space: "default".into() };
    for (line, cause) in [
        ("delete --prefix", "no key is named"),
        ("get int:x", "needs an integer"),
        ("get k --dir /dev/null", "there is no cluster.toml in /dev/null"),
        ("get k --client 9", "unknown client 9"),
        ("put k v --secret", "give --readers"),
        ("put k v --fenced", "only in a command that `difato lock` runs"),
        ("lock x", "<COMMAND>"),
        ("lock x sleep 1", "put -- between"),
        ("lock x --timeout soon -- true", "expected a time"),
        ("lock x --shared 0 -- true", "above 0"),
        ("lock x --ttl 10 --grace 5 -- true", "give --ttl 20s"),
        ("space change default", "nothing to change"),
        ("space change default --history lots", "or `default`"),
        ("space change default --auto-compaction 0.5", "a number of revisions"),
    ] {
        shell.fails(line, 2, cause);
    }
    assert_sentence(&shell.command("delete --prefix").args([""]).run(), 2, "no key is named");
    assert_sentence(&folder.command("send", &["--client", "1", "x"]), 2, "use `difato put`");
    assert_sentence(&folder.command("send", &["x"]), 2, "--application log");
    assert_sentence(&folder.command("listen", &["--client", "1"]), 2, "use `difato watch`");
    let mut description = folder.description();
    description.sealing_keys.reverse();
    std::fs::write(folder.dir.join("cluster.toml"), toml::to_string(&description).unwrap())
        .unwrap();
    shell.fails("take k", 2, "no valid key for client 1");
    let other = Builder::new(DIFATO).init();
    assert_sentence(&other.command("get", &["k"]), 2, "not the coordination service");
}
