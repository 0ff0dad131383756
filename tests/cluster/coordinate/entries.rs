//! Entries, watches, leases, queues and secrets.

use nix::sys::signal::Signal;
use serde_json::json;
use testing::processes::until;

use super::{
    SHORT_LEASES, Shell, assert_ended, assert_sentence, builder, first_line, side_by_side,
    side_by_side_with, signal,
};
use crate::file_search::holds;

#[test]
fn entries_are_written_read_and_watched() {
    let scenarios =
        [values, ranges, conditions, watches, leases, renewals, queue, stopped_taker, secrets];
    let cluster = builder().start();
    // Clients then take no large replies, which would hold all entries of `ranges` in one page.
    cluster.folder.set("max_payload_bytes", "2097152");
    side_by_side(&cluster, &scenarios);
}

#[test]
fn encrypted_entries_are_written_read_and_watched() {
    let scenarios = [values, ranges, conditions, watches, queue, stopped_taker, sealed];
    side_by_side_with(&builder().start(), "", &scenarios);
}

#[test]
fn a_lease_shows_keys_that_are_wider_than_any_format_width() {
    let cluster = builder().start();
    let shell = Shell::new(&cluster);
    let lease = shell.ok("lease grant 1h");
    let keys: Vec<String> = (0..80).map(|number| format!("k{number:0899}")).collect();
    for key in &keys {
        shell.ok(&format!("put {key} v --lease {lease}"));
    }
    assert!(shell.json(&format!("lease show {lease}"))["keys"] == json!(keys));
    let shown = shell.ok(&format!("lease show {lease}"));
    assert!(shown.starts_with(&format!("lease    {lease}\nowner    ")));
    assert!(shown.ends_with(&format!("\nkeys     {}", keys.join(" "))));
}

#[test]
fn a_key_of_etcd_that_is_typed_as_it_is_gets_a_hint() {
    let cluster = builder().start();
    let (default, other) = (Shell::new(&cluster), Shell::new(&cluster).create("pg", ""));
    let etcd = Shell { space: "etcd".into(), ..Shell::new(&cluster) };
    etcd.open_etcd();
    let stderr = |shell: &Shell, line: &str| shell.command(line).run().stderr;
    for shell in [&etcd, &other] {
        assert_eq!(stderr(shell, "put bytes:/x 1") + &stderr(shell, "get --prefix /y"), "");
        shell.fails("get /x", 1, "; for etcd's keys, write bytes:/x\n");
        assert!(stderr(shell, "delete /x").ends_with("write bytes:/x\n"));
        for line in ["get --prefix /", "get --prefix / --count", "delete --prefix /"] {
            assert!(stderr(shell, line).ends_with("write --prefix bytes:/\n"), "{line}");
        }
    }
    default.fails("get /x", 1, "write --space etcd bytes:/x\n");
    assert!(!stderr(&etcd, "get /y").contains("bytes:"));
    for line in ["put /x 2", "watch /x --initial --count 1", "take /x"] {
        assert!(stderr(&etcd, line).ends_with("write bytes:/x\n"), "{line}");
    }
}

fn values(shell: &Shell) {
    assert_eq!([shell.ok("put k one"), shell.ok("put k -2 --client 50")], ["2", "3"]);
    assert_eq!([shell.ok("get k"), shell.ok("get k --revision 2")], ["-2", "one"]);
    let entry = json!({
        "key": "k", "value": "-2", "created": 2, "changed": 3, "version": 2, "revision": 3,
        "owner": 50, "readers": null, "lease": null, "secret": false,
    });
    assert_eq!(shell.json("get k"), entry);
    shell.command("put k").stdin(b"a\\\r\n\x1b").run().done();
    assert_eq!(shell.command("get k --raw").run().done(), "a\\\r\n\x1b");
    assert_eq!(shell.ok("get --all"), r"k a\\\x0d\x0a\x1b");
    shell.command("put k").stdin(b"\xff\0").run().done();
    assert_eq!(shell.json("get k")["value_base64"], "/wA=");
    assert_eq!([shell.ok("delete k"), shell.ok("delete k")], ["1", "0"]);
    shell.fails("get k", 1, "there is no entry k");
    shell.fails("get k/*", 1, "give --prefix or --pattern");
}

fn ranges(shell: &Shell) {
    let keys = ["a", "a/bool:true", "a/int:9", "a/int:10", "a/x/y", "a/bytes:/p/q", "ab", "b"];
    for key in keys {
        // Together they need two short pages.
        shell.command(&format!("put {key}")).stdin(&[b'v'; 40_000]).run().done();
    }
    assert_eq!(shell.ok("get --all").lines().count(), keys.len());
    for (range, expected) in [
        ("--all", &keys[..]),
        ("--prefix a", &keys[..7]),
        ("--prefix a/", &keys[1..6]),
        ("--from a/int:10 --to ab", &keys[3..6]),
        ("--pattern a/int:0..", &keys[2..4]),
        ("--pattern */*/y", &keys[4..5]),
        ("--all --reverse --limit 2", &["b", "ab"]),
        ("--prefix z", &[]),
    ] {
        assert_eq!(shell.ok(&format!("get --keys-only {range}")), expected.join("\n"), "{range}");
    }
    assert_eq!(shell.json("delete --prefix a/"), json!({ "deleted": 5, "revision": 10 }));
    assert_eq!(shell.ok("get --all --count"), "3");
    assert_eq!(shell.ok("get --all --count --revision 9"), "8");
}

fn conditions(shell: &Shell) {
    shell.ok("put k first --if-absent");
    shell.fails("put k second --if-absent --ttl 1h", 1, "k exists already");
    assert_eq!(shell.ok("lease list --json"), "", "the failed put has left its lease");
    shell.ok("put k second --if-revision 2");
    shell.fails("delete k --if-revision 2", 1, "not last changed at revision 2");
    assert_eq!(shell.ok("delete k --if-revision 3"), "1");
}

fn watches(shell: &Shell) {
    shell.ok("put c/a 1");
    let (counted, endless) = (shell.watcher("--prefix c/ --count 2"), shell.watcher("other"));
    for change in ["put c/b 2", "put other 3", "delete c/a"] {
        shell.ok(change);
    }
    assert_eq!(counted.wait().done(), "3 put c/b 2\n5 delete c/a\n");
    assert_eq!(first_line(&endless), "4 put other 3");
    endless.stop(Signal::SIGINT).done();
    assert_eq!(shell.watcher("other --count 1").stop(Signal::SIGTERM).code, Some(1));
    assert_eq!(shell.ok("watch --prefix c/ --initial --count 1"), "3 put c/b 2");
    let change = shell.json("watch c/a --after 2 --old --count 1");
    assert_eq!([&change["type"], &change["old"]["value"]], ["delete", "1"]);
}

fn leases(shell: &Shell) {
    let lease = shell.ok("lease grant 1h");
    shell.ok(&format!("put member up --lease {lease}"));
    shell.ok("put member busy --keep-lease");
    assert_eq!(shell.json(&format!("lease show {lease}"))["keys"], json!(["member"]));
    assert!(shell.ok("lease list").lines().any(|row| row.starts_with(&format!("{lease} "))));
    shell.ok(&format!("lease end {lease}"));
    assert_eq!(shell.ok("get --all"), "");
    assert_ended(&shell.command("lease grant 1").run(), 0, "shortest lease; using 5s");
}

fn renewals(shell: &Shell) {
    let is_kept = |ttl: f64| {
        let lease = shell.ok(&format!("lease grant {ttl}"));
        let keeper = shell.command(&format!("lease keep {lease}")).spawn();
        let written = shell.despite(2, &format!("put timed x --ttl {ttl}")).done();
        // The older lease would end first, if nobody renewed it.
        let change = shell.ok(&format!("watch --all --after {written} --count 1"));
        assert!(change.ends_with("delete timed"), "{change}");
        let ended = shell.command(&format!("lease end {lease}")).run();
        assert_ended(&keeper.wait(), 2, "has ended");
        ended.code == Some(0)
    };
    assert!(SHORT_LEASES.into_iter().any(is_kept));
}

/// The signal and the job arrive together. The job is printed, or stays in the queue.
fn stopped_taker(shell: &Shell) {
    let taker = shell.command("take job").spawn();
    until("it has a lease", || !shell.ok("lease list --json").is_empty());
    signal(taker.pid(), Signal::SIGSTOP);
    shell.ok("put job a");
    signal(taker.pid(), Signal::SIGTERM);
    let said = taker.stop(Signal::SIGCONT);
    match said.code {
        Some(0) => assert_eq!([said.stdout, shell.ok("get --all")], ["a\n", ""]),
        Some(143) => assert_eq!([said.stdout, shell.ok("take job")], ["", "a"]),
        _ => assert_ended(&said, 69, "may have been executed"),
    }
}

fn queue(shell: &Shell) {
    shell.fails("take --prefix job/ --no-wait", 1, "no such entry");
    assert_sentence(&shell.despite(69, "take --prefix job/ --timeout 0.1"), 1, "no such entry");
    let workers = [(); 2].map(|()| shell.command("take --prefix job/").spawn());
    let keys = ["a", "b", "c"].map(|job| shell.ok(&format!("put job {job} --numbered")));
    assert_eq!(keys, ["job/int:1", "job/int:2", "job/int:3"]);
    let mut all = Vec::from(workers.map(|worker| worker.wait().done()));
    all.push(shell.command("take --prefix job/").run().done());
    all.sort();
    assert_eq!(all, ["a\n", "b\n", "c\n"]);
    for job in ["older", "newer"] {
        shell.ok(&format!("put job {job} --numbered"));
    }
    assert_eq!(shell.ok("take --prefix job/ --no-wait"), "older");
    assert_eq!(shell.ok("get --all"), "job/int:5 newer");
}

fn sealed(shell: &Shell) {
    let put = shell.command("put password --secret --readers 52 --client 51");
    put.stdin(b"correct-horse").run().done();
    assert_eq!(shell.ok("get password --client 51"), "correct-horse");
    assert_eq!(shell.ok("get --all --client 52"), "password (secret)");
    assert_eq!(shell.ok("get --all --client 52 --reveal"), "password correct-horse");
    shell.fails("get password --client 53", 2, "has named other readers");
}

pub(super) fn secrets(shell: &Shell) {
    sealed(shell);
    shell.ok("put plain battery-staple");
    assert!(holds(&shell.dir, "battery-staple"), "the search finds plain values");
    assert!(!holds(&shell.dir, "correct-horse"));
}
