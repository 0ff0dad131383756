//! Tests `difato rival` and `difato bench rivals`, which run Streamlet and BFT2F as processes.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::Value;
use testing::processes::command::{children_of, runs};
use testing::processes::permit::Permit;
use testing::processes::{path, until};

use crate::difato;

/// The events of a demo that succeeds and leaves no files.
fn demo(line: &str) -> Vec<Value> {
    let (_permit, folder) = (Permit::wait(), tempfile::tempdir().unwrap());
    let command = difato(["rival", "--json"]).args(line.split(' ')).env("TMPDIR", folder.path());
    let text = command.measure().done();
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// These numbers of each event of one kind.
fn numbers<const N: usize>(events: &[Value], kind: &str, keys: [&str; N]) -> Vec<[u64; N]> {
    let matching = events.iter().filter(|event| event["event"] == kind);
    matching.map(|event| keys.map(|key| event[key].as_u64().unwrap())).collect()
}

#[test]
fn every_correct_server_executes_every_request_despite_faults() {
    for (line, correct) in [
        ("streamlet --f 1 demo --epochs 12 --late 2-4 --kill 2@6 --restart 2@11", 3),
        ("streamlet --f 1 demo --epochs 6 --byzantine --faulty 3", 3),
        ("bft2f --f 1 demo --epochs 6 --faulty 0 --restart 2@3", 3),
        ("bft2f --f 1 demo --epochs 12 --kill leader@2 --restart leader@11", 4),
    ] {
        let events = demo(line);
        let [answered, wrong] = numbers(&events, "finished", ["answered", "wrong"])[0];
        assert!(answered > 0 && wrong == 0, "{line}: {events:?}");
        assert_eq!(numbers(&events, "server", ["executed"]), vec![[answered]; correct], "{line}");
    }
}

#[test]
fn two_liars_fork_the_history_and_the_proofs_name_them() {
    let events = demo("bft2f --f 1 demo --fork");
    let executed = numbers(&events, "executed", ["server", "client", "count"]);
    assert_eq!(executed[2..], [[2, 0, 1], [3, 1, 1], [2, 2, 2], [3, 2, 2], [2, 2, 3]]);
    let accepted: Vec<_> = events.iter().filter(|event| event["event"] == "accepted").collect();
    assert_eq!(accepted[1]["number"], accepted[2]["number"]);
    assert_ne!(accepted[1]["digest"], accepted[2]["digest"]);
    assert_eq!(numbers(&events, "refused", ["server", "client", "count"]), [[3, 2, 3]]);
    assert_eq!(numbers(&events, "proof", ["liar"]).concat(), [0, 1, 0, 1, 0, 1]);
}

#[test]
fn no_server_outlives_the_demo() {
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        let folder = tempfile::tempdir().unwrap();
        let command = difato("rival streamlet demo --epochs 5000".split(' '));
        let running = command.env("TMPDIR", folder.path()).spawn();
        until("a block", || running.stdout().contains("height"));
        let servers = children_of(running.pid());
        assert_eq!(servers.len(), 3);
        running.stop(signal);
        until("the servers' end", || servers.iter().all(|(pid, _)| !runs(*pid)));
        assert!(signal == Signal::SIGKILL || fs::read_dir(folder.path()).unwrap().count() == 0);
    }
}

#[test]
fn bad_options_are_refused_with_their_cause() {
    for (line, cause) in [
        ("rival streamlet demo --kill 3@1", "no server 3"),
        ("rival bft2f demo --restart 3@41", "no epoch 41"),
        ("rival bft2f demo --kill 3", "such as 2@10"),
        ("rival streamlet demo --late 9-3", "such as 10-16"),
        ("rival streamlet demo --delta 0ms", "from 1ms to 10s"),
        ("rival streamlet demo --faulty 1", "--byzantine"),
        ("rival bft2f --f 2 demo --fork", "f = 1"),
        ("rival streamlet demo --epochs 99999 --payload 65536", "256 MiB"),
        ("bench rivals --f 4", "--f"),
        ("bench rivals --scale", "--scale"),
        ("bench plot /nowhere/x.svg --f 2", "--f"),
    ] {
        let output = difato(line.split(' ')).run();
        assert!(
            output.code == Some(2) && output.stderr.contains(cause),
            "{line}: {}",
            output.stderr
        );
    }
}

#[test]
fn the_benchmark_counts_messages_and_plots_every_protocol() {
    let (_permit, folder) = (Permit::wait(), tempfile::tempdir().unwrap());
    let (json, svg) = (folder.path().join("rows.json"), folder.path().join("plot.svg"));
    let command = difato(["bench", "rivals", "--time-ms=100", "--f", "1"]);
    let text = command.args(["--json", path(&json), "--plot", path(&svg)]).measure().done();
    let rows: Vec<Value> = serde_json::from_slice(&fs::read(json).unwrap()).unwrap();
    let svg = fs::read_to_string(svg).unwrap();
    roxmltree::Document::parse(&svg).unwrap();
    assert!(text.contains("Measured on ") && svg.contains("Measured on "), "{text}");
    let servers: Vec<u64> = rows.iter().map(|row| row["servers"].as_u64().unwrap()).collect();
    assert_eq!(servers, [3, 3, 3, 4, 4]);
    for row in &rows {
        let name = row["protocol"].as_str().unwrap();
        assert!(text.contains(name) && svg.contains(name), "{text}");
        assert!(row["pause_ms"].as_f64().unwrap() > 0.0, "{row}");
        for load in [&row["one_client"], &row["many_clients"]] {
            assert!(load["messages_per_request"].as_f64().unwrap() > 0.0, "{row}");
            assert_eq!(load["delta_us"].is_u64(), name.starts_with("Streamlet"), "{row}");
        }
    }
}
