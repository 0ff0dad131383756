//! `difato demo`, with few requests.

use std::fs;

use testing::processes::command::runs;
use testing::processes::permit::Permit;

use crate::difato;

#[test]
fn the_demo_shows_it_all_and_leaves_nothing_behind() {
    let _permit = Permit::wait();
    let temp = tempfile::tempdir().unwrap();
    let shapes = "0/0,16/64";
    let said = difato(["demo", "--requests", "100", "--payloads", shapes])
        .env("TMPDIR", temp.path())
        .run();
    assert_eq!(said.code, Some(0), "{said}");
    let shown = [
        "p50 us",
        "\n0/0 ",
        "\n16/64 ",
        "In term 0 server 0 is the sequencer",
        "Killed its guest (pid ",
        "Service paused for ",
        "In term 1 server 1 took over",
        "Two listeners received the same messages",
        "everything is stopped and removed",
    ];
    for words in shown {
        assert!(said.stdout.contains(words), "no `{words}`: {said}");
    }
    let pid_of = |line: &&str| {
        let (_, rest) = line.split_once("  pid ")?;
        rest.split_whitespace().next()?.parse().ok()
    };
    let lines = said.lines();
    let pids: Vec<i32> = lines.iter().filter_map(pid_of).collect();
    assert_eq!(pids.len(), 6, "{said}");
    assert!(pids.iter().all(|pid| !runs(*pid)), "{said}");
    let left: Vec<_> = fs::read_dir(temp.path()).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn the_demo_prints_its_results_as_json() {
    let _permit = Permit::wait();
    let said = difato(["demo", "--json", "--requests", "10", "--payloads", "0/0"]).run().done();
    let results: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!(results["before"][0]["requests"], 10, "{said}");
    assert_ne!(results["failover"]["killed"], results["failover"]["sequencer"], "{said}");
}
