//! Tests what all commands share (variables, JSON, quoting, completions), and the examples of an
//! own application.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use testing::processes::command::{CommandLine, Running, children_of, runs};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, path, until};

use crate::{DIFATO, difato, test_program};

/// A command that gets the folder and client 1 from its environment.
fn command(folder: &Folder, line: &str) -> CommandLine {
    difato(line.split(' ')).env("DIFATO_DIR", &folder.dir).env("DIFATO_CLIENT", "1")
}

#[track_caller]
fn json_of(command: CommandLine) -> Value {
    serde_json::from_str(&command.run().done()).unwrap()
}

#[track_caller]
fn assert_says(command: CommandLine, code: i32, words: &str) {
    let said = command.run();
    assert!(said.code == Some(code) && said.stderr.contains(words), "expected {words:?}: {said}");
}

fn serve(up: CommandLine) -> Running {
    let mut up = up.args(["--json"]).spawn();
    until("the cluster serves", || {
        assert!(!up.has_ended(), "{}", up.stderr());
        up.stdout().contains(r#""event":"serving""#)
    });
    up
}

#[test]
fn an_own_application_replies_and_keeps_its_state() {
    let (_permit, folder) = (Permit::wait(), Builder::new(DIFATO).init());
    let run = |line| command(&folder, line);
    let start = || serve(run("cluster up --guest").args([path(&test_program("counter"))]));
    let up = start();
    assert_eq!(run("send 5").run().done(), "1\n", "scripts get only numbers");
    assert_eq!(run("send --replies 2 x").run().done(), "2 7\n3 error: expected a whole number\n");
    let answer = json_of(run("send --json --client 2 35"));
    assert_eq!(answer, json!({ "order": 4, "reply": "42", "reply_base64": "NDI=" }));
    assert_eq!(run("listen --from 3 --count 2").run().done(), "3 1 x\n4 2 35\n");
    let events = up.stop(Signal::SIGINT).done();
    let events: Vec<Value> = events.lines().map(|line| line.parse().unwrap()).collect();
    assert_eq!(events.last(), Some(&json!({ "event": "stopped" })));

    assert_says(run("cluster up"), 2, "the built-in guest could undo answered requests");
    assert_says(run("cluster up --replay"), 2, "belongs to the application `counter`");
    let mut up = start();
    let client =
        CommandLine::new(path(&test_program("counter_client")), [path(&folder.dir), "0", "-2"]);
    assert_eq!(client.run().done(), "the sum is 40 after request 5\n");
    let children = children_of(up.pid());
    assert_eq!(children.len(), 6);
    up.kill();
    until("no process outlives `cluster up`", || children.iter().all(|(pid, _)| !runs(*pid)));
}

#[test]
fn the_command_of_a_lock_inherits_the_client_id() {
    let cluster = Builder::new(DIFATO).application("coordination").clients(4).start();
    let run = |line| command(&cluster.folder, line);
    run("lock job --ttl 1h --").args([DIFATO, "put", "key", "value", "--fenced"]).run().done();
    assert_eq!(json_of(run("get key --json"))["owner"], 1);
    assert_eq!(json_of(run("lease grant --json").env("DIFATO_CLIENT", "3"))["owner"], 3);
    assert_eq!(json_of(run("lease --client 3 grant --json"))["owner"], 3);
    assert_says(run("put key value --readers 2,99"), 2, "--readers: unknown client 99");
}

#[test]
fn mistakes_are_named_without_a_running_cluster() {
    let folder = Builder::new(DIFATO).init();
    let run = |line| command(&folder, line);
    assert_says(run("send x").env("DIFATO_DIR", ""), 2, "you can also set DIFATO_DIR");
    assert_says(run("send x").env("DIFATO_CLIENT", "me"), 2, "correct DIFATO_CLIENT");
    assert_says(run("send --skip 5 x"), 2, "--skip 5 is more than the number of messages (1)");
    assert_says(run("send --skip 1 --lines").stdin(b"x\n"), 0, "nothing was sent");
    assert_says(run("send --timeout 0 x"), 2, "a time above 0");
    assert_says(run("send --timeout 200ms x").env("DIFATO_TIMEOUT", "1h"), 1, "server");
    assert_says(run("bench --client 9"), 2, "unknown client 9");
    assert_says(run("cluster up --guest").args(["./no such"]), 2, "no program './no such'");
    assert_says(run("cluster up --guest false"), 2, "did not start in the sandbox");
    assert_says(
        run("cluster up --no-sandbox --guest false"),
        1,
        "every guest ended before it served",
    );
    assert_eq!(json_of(run("retire --id 2 --yes --json")), json!({ "retired": 2 }));
}

#[test]
fn bench_prints_json_and_leaves_the_cluster_of_the_environment_alone() {
    let (_permit, stopped) = (Permit::wait(), Builder::new(DIFATO).init());
    let rows = json_of(command(&stopped, "bench --json --requests 5 --warmup 0 --payloads 0/0"));
    assert_eq!(rows[0]["requests"], 5);
}

#[test]
fn init_takes_host_names_and_suggests_commands_that_can_be_pasted() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("it's my \"$HOME\"");
    let text = difato(["cluster", "init", path(&dir), "--application", "log"]).run().done();
    let suggested = Vec::from_iter(text.lines().filter(|line| line.starts_with("  difato ")));
    let script = format!("difato() {{ echo \"$3\"; }}\n{}", suggested.join("\n"));
    assert_eq!(CommandLine::new("sh", ["-c", &script]).run().lines(), [path(&dir); 3]);

    let init = difato("cluster init --json --payload LocalHost:1,[::1]:2,127.0.0.1:3".split(' '));
    let servers = &json_of(init.env("DIFATO_DIR", temp.path().join("named")))["servers"];
    assert_eq!([&servers[0]["payload"], &servers[1]["payload"]], ["localhost:1", "[::1]:2"]);
}

#[test]
fn completions_and_man_pages_cover_the_visible_commands() {
    for shell in ["bash", "ZSH", "fish"] {
        let script = difato(["completions", shell]).run().done();
        assert!(script.contains("keep-children") && !script.contains("floor-node"), "{shell}");
        assert!(script.contains("failover") && !script.contains("--failover"), "{shell}");
    }
    let temp = tempfile::tempdir().unwrap();
    difato(["man", "--out", path(temp.path())]).run().done();
    let page = |name| fs::read_to_string(temp.path().join(format!("difato-{name}.1")));
    assert!(page("lock").unwrap().contains("DIFATO_TOKEN"));
    assert!(page("lock").unwrap().contains(r"<NAME> \-\- <COMMAND>"));
    assert!(page("lease-grant").unwrap().contains("DIFATO_DIR"));
    assert!(page("watchdog").is_err());
}
