//! Tests the benchmarks that start their own clusters: failover, a faulty sequencer and the plots.

use std::fs;
use std::path::Path;

use roxmltree::Document;
use serde_json::Value;
use testing::processes::command::CommandOutput;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Role, path, wall};

use crate::{DIFATO, difato, faulty_guest};

const FEW: [&str; 6] = ["--requests", "60", "--warmup", "10", "--payloads", "0/0,16/64"];

/// Runs `difato bench`, which must leave nothing behind.
fn bench(args: &[&str]) -> CommandOutput {
    let _permit = Permit::wait();
    let temp = tempfile::tempdir().unwrap();
    let said = difato(["bench"]).args(args.iter().copied()).env("TMPDIR", temp.path()).measure();
    let left: Vec<_> = fs::read_dir(temp.path()).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}: {said}");
    said
}

/// What `difato bench` prints when all went well, and what it writes as JSON.
fn measured(args: &[&str]) -> (String, Vec<Value>) {
    let temp = tempfile::tempdir().unwrap();
    let json = temp.path().join("measured.json");
    let table = bench(&[args, &["--json", path(&json)]].concat()).done();
    (table, serde_json::from_slice(&fs::read(&json).unwrap()).unwrap())
}

/// The texts of a picture, which must be an XML document.
fn texts(file: &Path) -> Vec<String> {
    let svg = fs::read_to_string(file).unwrap();
    let document = Document::parse(&svg).unwrap_or_else(|error| panic!("{error}: {svg}"));
    assert_eq!(document.root_element().tag_name().name(), "svg");
    let texts = document.descendants().filter(|node| node.has_tag_name("text"));
    texts.filter_map(|node| node.text()).map(|text| text.trim().to_owned()).collect()
}

#[test]
fn the_sequencers_guest_and_host_are_killed_and_service_comes_back() {
    let (table, rows) = measured(&["failover", "--kills", "1"]);
    let both = ["sequencer's guest replica", "sequencer's host agent"];
    assert_eq!(rows.len(), both.len());
    for (killed, row) in both.into_iter().zip(rows) {
        let line = table.lines().find(|line| line.starts_with(killed));
        let line = line.unwrap_or_else(|| panic!("no `{killed}`: {table}"));
        let numbers: Vec<f64> =
            line[killed.len()..].split_whitespace().map(|n| n.parse().unwrap()).collect();
        let [times, p50, worst, terms, phases @ ..] = &numbers[..] else { panic!("{table}") };
        assert_eq!((*times, p50), (1.0, worst), "{table}");
        assert!(*terms >= 1.0, "{table}");
        // The phases begin at the kill, and the gap at the last answer before or after it.
        assert!((row["p50_us"].as_f64().unwrap() / 1000.0 - p50).abs() < 0.01 * p50, "{row}");
        assert_eq!(row["scenario"], format!("gap after the death of the {killed}"));
        let sum: f64 = phases.iter().sum();
        assert!(phases.len() == 4 && *p50 <= sum + 1000.0 && *p50 > 5.0, "{table}");
    }
    for goal in ["guest replica: goal p50 100 ms", "host agent: goal p50 100 ms"] {
        assert!(table.contains(goal), "no `{goal}`: {table}");
    }
}

#[test]
fn a_steady_load_is_measured_and_sequencer_changes_are_counted() {
    let temp = tempfile::tempdir().unwrap();
    let json = temp.path().join("steady.json");
    let said = bench(&["steady", "--seconds", "1", "--json", path(&json)]);
    let changes = said.stdout.split("sequencer changes ").nth(1);
    let changes = changes.and_then(|rest| rest.split(',').next()?.parse::<u64>().ok());
    let changes = changes.unwrap_or_else(|| panic!("{said}"));
    // Only a release build on a quiet machine can be expected to show no changes. Other tests may
    // keep the sequencer off the CPU for longer than its timeout.
    if changes > 0 {
        assert_eq!(said.code, Some(1), "{said}");
        assert!(said.stderr.contains(&format!("changed {changes} times")), "{said}");
        return;
    }
    said.done();
    let rows: Vec<Value> = serde_json::from_slice(&fs::read(&json).unwrap()).unwrap();
    let [row] = &rows[..] else { panic!("{rows:?}") };
    assert_eq!((&row["scenario"], &row["clients"]), (&"steady".into(), &4.into()), "{row}");
    assert!(row["requests"].as_u64() > Some(0), "{row}");
    // It lasted a second.
    let per_s = row["requests_per_s"].as_f64().unwrap() / row["requests"].as_f64().unwrap();
    assert!(0.1 < per_s && per_s <= 1.0, "{row}");
}

#[test]
fn the_figures_are_drawn() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("figures.svg");
    // What was there before is replaced, all of it.
    fs::write(&file, "x".repeat(1 << 20)).unwrap();
    let (_, rows) = measured(&[&["plot", path(&file)], &FEW[..]].concat());
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    for platform in rows.iter().map(|row| &row["platform"]) {
        assert_eq!(platform["kernel"], format!("Linux {}", kernel.trim()));
        assert!(platform["processor"].is_string() && platform["qemu"].is_null(), "{platform}");
    }
    let texts = texts(&file);
    let wanted = [
        "Figure 3a: latency without faults",
        "request / reply (bytes)",
        "latency, one request at a time (µs)",
        "median",
        "16/64",
        "throughput (requests/s)",
        "latency, median (µs)",
        "16/64 bytes",
        "256",
        "3 servers without syncs, guests in the sandbox.",
    ];
    for text in wanted {
        assert!(texts.iter().any(|found| found == text), "no `{text}`: {texts:?}");
    }
}

#[test]
fn the_figures_of_a_running_cluster_are_drawn() {
    let cluster = Builder::new(DIFATO).start();
    let file = cluster.folder.dir.join("figures.svg");
    let running = ["plot", path(&file), "--dir", path(&cluster.folder.dir), "--client=1"];
    let said = difato(["bench"]).args(running).args(FEW).measure().done();
    let texts = texts(&file);
    for text in ["Client on ", "by their word.", "Figure 3a", "16/64 bytes"] {
        assert!(texts.iter().any(|found| found.contains(text)), "no `{text}`: {texts:?}");
    }
    assert_eq!(said.matches("Client on ").count(), 2, "each table has the caption: {said}");
}

#[test]
fn a_cluster_that_lacks_a_server_does_not_pass_for_one_without_faults() {
    let mut cluster = Builder::new(DIFATO).start();
    cluster.kill(Role::Guest, 2);
    let file = cluster.folder.dir.join("figures.svg");
    let running = ["--dir", path(&cluster.folder.dir), "--client=1"];
    let plot = difato(["bench", "plot", path(&file)]).args(running).args(FEW).measure();
    assert!(plot.code == Some(1) && plot.stderr.contains("server 2 does not answer"), "{plot}");
    assert!(!file.exists(), "a failed benchmark leaves no empty picture");
    let table = difato(["bench", "load"]).args(running).args(FEW).measure().done();
    assert!(table.contains("3 servers without syncs, server 2 does not answer, "), "{table}");
}

#[test]
fn bench_says_what_is_wrong_with_figures_before_it_measures() {
    let said = bench(&["plot", "/nowhere/figures.svg"]);
    assert_eq!(said.code, Some(2), "{said}");
    assert!(said.stderr.contains("cannot write /nowhere/figures.svg"), "{said}");
    let said = bench(&["faulty", DIFATO]);
    assert_eq!(said.code, Some(2), "{said}");
    assert!(said.stderr.contains("--features faulty-guest"), "{said}");
    let said = bench(&["faulty", "/nowhere/difato"]);
    assert_eq!(said.code, Some(2), "{said}");
    assert!(said.stderr.contains("/nowhere/difato cannot be run"), "{said}");
}

#[test]
fn a_faulty_sequencer_costs_terms_and_no_requests() {
    let program = faulty_guest();
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("figures.svg");
    for (choice, count) in [(&["--faulty-servers=one"][..], 1), (&[], 3)] {
        let plot = ["plot", path(&file), "--wall", wall::name(), "--faulty", path(&program)];
        let said = bench(&[&plot[..], &FEW, choice].concat()).done();
        let scenario = format!("faulty sequencer, {count} of 3 servers, 0/0: ");
        let line = said.lines().find_map(|line| line.strip_prefix(&scenario));
        let line = line.unwrap_or_else(|| panic!("no `{scenario}`: {said}"));
        let mut words = line.split_whitespace().filter_map(|word| word.parse::<u64>().ok());
        let (wrong, terms) = (words.next().unwrap(), words.next().unwrap());
        // One of its tenth batches may have been in flight behind the wrong one.
        assert!(wrong >= 1 && terms >= 1 && terms <= wrong, "{said}");
        assert!(count == 3 || terms == 1, "a correct sequencer stays: {said}");
        assert!(count == 1 || wrong >= 5, "one in ten of 70 proposals is wrong: {said}");
        let title = "Figure 3b: one proposal in ten of the sequencer is wrong";
        assert_eq!(texts(&file).iter().any(|text| text == title), count == 3, "{said}");
        assert_eq!(texts(&file).contains(&"median, under KVM".into()), wall::is_vm());
    }
}

/// In slices that are too short for the figures to mean much.
#[test]
#[ignore = "takes 15 s or more: .ci/run benchmarks"]
fn what_a_flood_costs_a_quiet_client_is_measured_and_judged() {
    let (table, rows) = measured(&["fairness", "--seconds", "3"]);
    let scenarios: Vec<&str> = rows.iter().filter_map(|row| row["scenario"].as_str()).collect();
    assert_eq!(scenarios.len(), 10, "{table}");
    for (row, scenario) in rows.iter().zip(&scenarios) {
        assert!(row["requests"].as_u64() > Some(0), "{row}");
        assert!(table.lines().any(|line| line.ends_with(scenario)), "{table}");
    }
    let verdicts: Vec<&str> = table.lines().filter(|line| line.contains("; at most 3: ")).collect();
    assert_eq!(verdicts.len(), 4, "{table}");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run benchmarks"]
fn what_honest_clients_get_under_each_attack_is_measured() {
    let program = faulty_guest();
    let (table, attacks) = measured(&["attacks", path(&program), "--seconds", "2"]);
    assert_eq!(attacks.len(), 12, "{table}");
    for attack in &attacks {
        let number = |key: &str| attack[key].as_f64().unwrap_or_else(|| panic!("{key}: {attack}"));
        let per_s = |of: &str| attack[of]["requests_per_s"].as_f64().unwrap();
        assert!(per_s("fault_free") > 0.0, "{attack}");
        let share = per_s("attacked") / per_s("fault_free");
        assert!((number("share") - share).abs() < 0.01 * share.max(0.1), "{attack}");
        let name = attack["attack"].as_str().unwrap();
        assert!(table.lines().any(|line| line.starts_with(name) && line.contains('%')), "{table}");
    }
    let of = |name: &str| attacks.iter().find(|attack| attack["attack"] == name).unwrap();
    // Each attack had its intended effect.
    for name in ["sequencer proposes wrong batches", "sequencer is silent"] {
        assert!(of(name)["terms"].as_u64() > Some(0), "{}", of(name));
    }
    for name in ["sequencer lies to clients", "sequencer floods clients"] {
        assert!(of(name)["ignored"].as_u64() > Some(0), "{}", of(name));
    }
    // However soon it is replaced on a busy machine, its first proposal came 405 ms late.
    let slow = &of("sequencer is slow")["attacked"]["max_us"];
    assert!(slow.as_f64() > Some(400_000.0), "{slow}");
}
