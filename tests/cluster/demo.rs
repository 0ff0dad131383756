//! `difato demo`, with few requests.

use std::fs;

use testing::processes::command::CommandLine;
use testing::processes::permit::Permit;
use testing::processes::{Builder, path};

use crate::{DIFATO, difato};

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
        "1. Client 1 takes the lock",
        "It still gets the truth: client 1 holds it",
        "names the liar: \"ignored from server 1: ",
        "tries to read its host's key. It fails: Operation not permitted",
        "Plain space:      it FINDS \"password=",
        "Encrypted space:  it finds nothing",
        "6. We replace it with a clean guest",
        "p50 us",
        "\n0/0 ",
        "\n16/64 ",
        " leads after a pause of ",
        "Two clients read the last requests back",
        "everything is stopped and removed",
    ];
    let readme = include_str!("../../README.md");
    let excerpt = readme.split("```text\n").find(|block| block.starts_with("2. ")).unwrap();
    let quoted = excerpt.lines().take_while(|line| *line != "```");
    for words in quoted.flat_map(|line| line.split("...")).chain(shown) {
        assert!(said.stdout.contains(words), "no `{words}`: {said}");
    }
    assert!(said.lines().iter().all(|line| line.len() <= 100), "{said}");
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let words = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
        assert!(!words.contains(path(temp.path())), "{words} still runs");
    }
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
    assert!(results["after"][0]["p50_us"].is_f64() && results["delivered"].is_u64(), "{said}");
    let break_in = &results["break_in"];
    assert_eq!((&break_in["holder"], &break_in["liar"]), (&1.into(), &1.into()), "{said}");
    assert!(break_in["sandbox"] == true && break_in["key_error"].is_string(), "{said}");
    let passwords = &break_in["passwords"];
    assert_eq!(passwords["found"], serde_json::json!([passwords["plain"]]), "{said}");
    assert!(passwords["encrypted"].is_string() && passwords["encrypted"] != passwords["plain"]);
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn without_a_sandbox_the_demo_needs_a_flag_and_admits_that_the_key_was_read() {
    // No guest can be locked where /proc belongs to another process namespace.
    let unshare = ["--map-root-user", "--pid", "--fork", "--kill-child"];
    let _permit = Permit::wait();
    let demo = [DIFATO, "demo", "--requests", "10", "--payloads", "0/0"];
    let command = || CommandLine::new("unshare", unshare).args(demo);
    let said = command().run();
    assert!(said.code == Some(2) && said.stderr.contains("give --no-sandbox"), "{said}");
    let said = command().args(["--no-sandbox"]).run().done();
    assert!(said.contains("key. It SUCCEEDS") && !said.contains("in a sandbox"), "{said}");
}

#[test]
fn the_demo_refuses_a_size_before_it_starts() {
    let said = difato(["demo", "--payloads", "0/999999999"]).run();
    assert!(said.code == Some(2) && said.stdout.is_empty(), "{said}");
}

#[test]
fn the_liar_runs_on_no_cluster_but_that_of_its_parent_demo() {
    let folder = Builder::new(DIFATO).application("coordination").init();
    let (dir, mark) = (path(&folder.dir), folder.dir.join("demo.pid"));
    let liar = ["demo-liar", "--dir", dir, "--id", "0"];
    let refused = |command: CommandLine| {
        let said = command.run();
        assert!(said.code == Some(2) && said.stderr.contains("runs only in the temp"), "{said}");
    };
    refused(difato(liar));
    // The mark alone is not enough.
    fs::write(&mark, std::process::id().to_string()).unwrap();
    refused(difato(liar));
    // Nor is a parent whose command is `demo`, if it has not made this cluster.
    fs::write(folder.beside().join("demo"), "\"$@\"; exit $?").unwrap();
    let in_folder = ["--chdir", path(folder.beside()), "sh", "demo", DIFATO];
    refused(CommandLine::new("env", in_folder).args(liar));
}
