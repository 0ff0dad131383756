//! Tests that `difato bench` reports consistent figures and cleans up its clusters.

use std::fs;
use std::path::Path;

use coordination_client::Coordination;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use testing::processes::clients::runtime;
use testing::processes::command::{CommandOutput, children_of, runs};
use testing::processes::permit::Permit;
use testing::processes::{Builder, path, until};

use crate::containers::{CAP_SYS_NICE, is_root_without};
use crate::{DIFATO, difato};

fn rows(file: &Path) -> Vec<Value> {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

/// Asserts that a row has the documented keys and plausible values.
fn check(row: &Value) {
    let mut keys: Vec<&str> = row.as_object().unwrap().keys().map(String::as_str).collect();
    keys.sort_unstable();
    let promised = "clients cpu_s_per_million max_us mean_us outstanding p50_us p99_us payload \
                    payload_mb_per_s requests requests_per_s scenario";
    assert_eq!(keys, promised.split_whitespace().collect::<Vec<_>>());
    let number = |key: &str| row[key].as_f64().unwrap();
    let (p50, p99, max) = (number("p50_us"), number("p99_us"), number("max_us"));
    assert!(5.0 < p50 && p50 <= p99 && p99 <= max && max < 15e6, "{row}");
    assert!(number("mean_us") <= max, "{row}");
    // Little's law: the mean number of outstanding requests is at most the limit, and lower in a
    // short run.
    let under_way = number("requests_per_s") * number("mean_us") / 1e6;
    let most = number("clients") * number("outstanding");
    assert!(under_way < 1.1 * most, "{under_way} under way: {row}");
    // With few requests, one that waits for a resend dominates the time.
    let many = number("requests") >= 10.0 * most;
    assert!(!many || under_way > 0.01 * most, "{under_way} under way: {row}");
    let sizes = row["payload"].as_str().unwrap().split('/');
    let bytes: f64 = sizes.map(|size| size.parse::<f64>().unwrap()).sum();
    let wanted = bytes * number("requests_per_s") / 1e6;
    assert!((number("payload_mb_per_s") - wanted).abs() < 0.2, "{row}");
}

/// More data than servers guarantee to keep per client, or queue per connection.
#[test]
fn no_large_reply_is_lost() {
    let cluster = Builder::new(DIFATO).start();
    let load = ["--requests", "300", "--warmup", "64", "--outstanding", "64"];
    let whose = ["--client", "0", "--payloads", "0/65536"];
    cluster.folder.command("bench", &[&load[..], &whose[..]].concat()).done();
}

#[test]
fn a_running_cluster_is_measured() {
    let cluster = Builder::new(DIFATO).start();
    let file = cluster.folder.beside().join("bench.json");
    let args = ["--client", "1", "--requests", "200", "--warmup", "20", "--outstanding", "8"];
    let shapes = ["0/0", "0/4096", "4096/4096"];
    let shapes_flag = shapes.join(",");
    let more = ["--clients", "3", "--payloads", &shapes_flag, "--json", path(&file)];
    let table = cluster.folder.command("bench", &[&args[..], &more[..]].concat()).done();
    assert!(shapes.iter().all(|shape| table.contains(shape)), "{table}");
    assert!(table.contains("Client on ") && table.contains("by their word."), "{table}");

    let rows = rows(&file);
    assert_eq!(rows.len(), 3);
    for (row, shape) in rows.iter().zip(shapes) {
        check(row);
        assert_eq!((&row["payload"], &row["scenario"]), (&shape.into(), &"cluster".into()));
        assert_eq!((&row["requests"], &row["outstanding"]), (&200.into(), &8.into()));
        assert_eq!(row["clients"], 3);
        let cpu = &row["cpu_s_per_million"];
        assert!(cpu["guests"].is_null() && cpu["host_agents"].is_null(), "{row}");
        assert!(cpu["load"].is_number(), "{row}");
    }
    // All of it was ordered, the warm-ups too.
    for id in cluster.ids() {
        cluster.await_delivered(id, 3 * 220);
    }
}

#[test]
fn a_cluster_of_its_own_is_measured_and_removed() {
    let _permit = Permit::wait();
    let temp = tempfile::tempdir().unwrap();
    let (tmp, file) = (temp.path().join("tmp"), temp.path().join("bench.json"));
    fs::create_dir(&tmp).unwrap();
    let args = ["bench", "load", "--requests", "2000", "--warmup", "20", "--payloads", "1000/64"];
    let more = ["--f", "2", "--durability", "disk", "--clients", "2", "--outstanding", "16"];
    let said = difato(args).args(more).args(["--json", path(&file)]).env("TMPDIR", &tmp).measure();
    let table = said.done();
    for words in ["payload", "1000/64", "guests", "hosts", "load", "MB/s", "Measured on "] {
        assert!(table.contains(words), "no `{words}`: {table}");
    }
    let rows = rows(&file);
    assert_eq!(rows.len(), 1);
    check(&rows[0]);
    for role in ["guests", "host_agents", "load"] {
        let seconds = rows[0]["cpu_s_per_million"][role].as_f64().unwrap();
        // Five of each, at most: 2,000 requests take a hundredth of a second at least.
        assert!((5.0..1e6).contains(&seconds), "{role}: {}", rows[0]);
    }
    let left: Vec<_> = fs::read_dir(&tmp).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
#[ignore = "holds up all other clusters: .ci/run benchmarks"]
fn the_targets_are_all_measured_and_judged() {
    let _permit = Permit::wait_for_all();
    let temp = tempfile::tempdir().unwrap();
    let (tmp, file) = (temp.path().join("tmp"), temp.path().join("targets.json"));
    fs::create_dir(&tmp).unwrap();
    let args = ["bench", "targets", "--requests", "24", "--json", path(&file)];
    let ended = difato(args).env("TMPDIR", &tmp).measure();
    let said = &ended.stdout;
    let missed = said.lines().filter(|line| line.ends_with(" missed")).count();
    assert_eq!(ended.code, Some(i32::from(missed > 0)), "{ended}");
    assert_eq!(ended.stderr.contains(&format!("missed {missed} of")), missed > 0, "{ended}");
    let judged = |line: &&str| ["reached", "missed", " -"].iter().any(|word| line.ends_with(word));
    let from = said.lines().skip_while(|line| !line.starts_with("target "));
    assert_eq!(from.filter(judged).count(), 6 + 7 + 3 * 3 + 3 + 3, "{said}");
    let promised = ["0/0 p50 by the floor's", "at most 1.5 x", "4096/4096 p50 by 0/0's"];
    let more = ["0/0, 16 x 4 outstanding", "at least 0.5 x", "4096/4096, 1 x 64 outstanding"];
    let most = ["0/0 p50 by all alive's: f dead ", "at most 1.1 x", "0/0 p50 on disk by process"];
    let last = [
        "by all alive's: f dead, the sequencer among them",
        "by all alive's: f dead, the next in turn",
        "0/0 p50 with signatures by MACs",
        "Sequencer changes while it was",
    ];
    for words in promised.iter().chain(&more).chain(&most).chain(&last) {
        assert!(said.contains(words), "no `{words}`: {said}");
    }
    let rows = rows(&file);
    let count = |scenario: &str| rows.iter().filter(|row| row["scenario"] == scenario).count();
    let dead = ["f dead", "f dead, the sequencer among them", "f dead, the next in turn"];
    assert_eq!(["floor", "cluster", "disk", "process"].map(count), [3, 3 + 6, 3, 3]);
    assert_eq!(dead.map(count), [3, 3, 3]);
    assert_eq!(["signatures", "MACs"].map(count), [3, 3]);
    rows.iter().for_each(check);
    // All that was asked for was measured, and the CPU time of all but the floor.
    let alone = |row: &Value| row["outstanding"] == 1 && row["clients"] == 1;
    let one_by_one = |row: &&Value| alone(row) && row["scenario"] == "cluster";
    assert!(rows.iter().filter(one_by_one).all(|row| row["requests"] == 24), "{rows:?}");
    for row in &rows {
        assert_eq!(row["cpu_s_per_million"].is_null(), row["scenario"] == "floor", "{row}");
    }
    let left: Vec<_> = fs::read_dir(&tmp).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
#[ignore = "holds up all other clusters: .ci/run benchmarks"]
fn the_cost_of_each_process_is_measured() {
    let _permit = Permit::wait_for_all();
    let said = difato(["bench", "cost", "--f", "1", "--requests", "24", "--json"]).measure();
    let costs: Vec<Value> = serde_json::from_str(&said.done()).unwrap();
    assert_eq!(costs.len(), 3);
    for cost in &costs {
        let times = ["guests_us", "host_agents_us"].map(|role| cost[role].as_array().unwrap());
        let times = Vec::from_iter(times.into_iter().flatten().map(|us| us.as_f64().unwrap()));
        assert!(times.len() == 6 && times.iter().all(|us| *us > 0.0), "{cost}");
        let busiest = times.into_iter().fold(0.0, f64::max);
        assert!((cost["calculated_per_s"].as_f64().unwrap() - 1e6 / busiest).abs() < 1.0, "{cost}");
    }
}

#[test]
#[ignore = "holds up all other clusters: .ci/run benchmarks"]
fn the_cost_of_the_sandbox_is_measured() {
    let _permit = Permit::wait_for_all();
    let said = difato("bench sandbox --requests 20 --rounds 2 --json".split(' ')).measure();
    assert!(said.stderr.contains("\n4096/4096, 1 x 64 "), "{said}");
    let costs: Vec<Value> = serde_json::from_str(&said.done()).unwrap();
    assert_eq!(costs.len(), 4);
    for cost in &costs {
        assert_eq!(cost["sandbox"]["requests"], cost["no_wall"]["requests"], "{cost}");
        // The rate of both rounds together has a ratio between those of the two rounds.
        let rate = |side: &str| cost[side]["requests_per_s"].as_f64().unwrap();
        let [low, high] = ["low", "high"].map(|end| cost["rate_ratio"][end].as_f64().unwrap());
        let ratio = rate("sandbox") / rate("no_wall");
        assert!(low * 0.95 - 0.001 <= ratio && ratio <= high * 1.05 + 0.001, "{cost}");
    }
}

#[test]
fn the_coordination_service_is_measured() {
    let _permit = Permit::wait();
    let temp = tempfile::tempdir().unwrap();
    let (tmp, file) = (temp.path().join("tmp"), temp.path().join("bench.json"));
    fs::create_dir(&tmp).unwrap();
    let measure = |benchmark: &[&str], workloads: &str| {
        let args = ["--time-ms", "20", "--json", path(&file), "--durability", "process"];
        let command = difato(["bench"]).args(benchmark.iter().copied()).args(args);
        let table = command.env("TMPDIR", &tmp).measure().done();
        let rows = rows(&file);
        let names: Vec<&str> = rows.iter().map(|row| row["workload"].as_str().unwrap()).collect();
        assert_eq!(names.join(" "), workloads);
        assert!(names.iter().all(|name| table.contains(name)), "{table}");
        for row in rows.iter().filter(|row| row["operations"].is_number()) {
            let times = ["p50_us", "p99_us", "max_us"].map(|key| row[key].as_f64().unwrap());
            assert!(times[0] > 0.0 && times.is_sorted(), "{row}");
        }
        assert_eq!(fs::read_dir(&tmp).unwrap().count(), 0, "a cluster is left");
        rows
    };
    let all =
        "write write-64 get get-64 transaction transaction-64 watch watch-64 lock lock-64 idle";
    let mut flags = vec!["coordination", "--waiters", "127"];
    if is_root_without(CAP_SYS_NICE) {
        let said = difato(["bench", "coordination", "--pin"]).env("TMPDIR", &tmp).measure();
        assert!(said.code == Some(1) && said.stderr.contains("needs CAP_SYS_NICE"), "{said}");
        testing::not_checked("a benchmark with --pin (root lacks CAP_SYS_NICE here)");
    } else {
        flags.push("--pin");
    }
    let idle = measure(&flags, all).pop().unwrap();
    assert!(idle["clients"] == 2.0 && idle["all_cpu_ms_per_s"].is_number(), "{idle}");
    let rows = measure(&["entries", "250"], "random-write prefix random-write-64 memory restart");
    assert!(rows.iter().all(|row| row["entries"] == 250.0), "{rows:?}");
    assert!(rows[3]["guest_mib"].as_f64().unwrap() > 0.0, "{}", rows[3]);
}

#[test]
fn ctrl_c_stops_and_removes_a_cluster_of_its_own() {
    let load = ["--requests", "100000000", "--payloads", "0/0"];
    interrupted(&load, 6);
}

#[test]
fn ctrl_c_stops_and_removes_the_ring_of_the_floor_too() {
    // Ten thousand rounds of eight megabytes: not done before the signal comes.
    let floor = ["--floor", "--payloads", "1000000/1000000"];
    interrupted(&floor, 6 + 8);
}

/// Interrupts a benchmark once it has started `processes` processes.
fn interrupted(args: &[&str], processes: usize) {
    let _permit = Permit::wait();
    let temp = tempfile::tempdir().unwrap();
    let args = [&["bench"], args].concat();
    let running = difato(args).env("TMPDIR", temp.path()).spawn();
    let is_up = || children_of(running.pid()).len() == processes;
    until(&format!("{processes} processes run"), is_up);
    let children: Vec<i32> = children_of(running.pid()).iter().map(|(pid, _)| *pid).collect();
    kill(Pid::from_raw(running.pid()), Signal::SIGINT).unwrap();
    let said = running.wait();
    assert_eq!(said.code, Some(1), "{said}");
    assert!(said.stderr.contains("interrupted"), "{said}");
    until("all processes are gone", || children.iter().all(|pid| !runs(*pid)));
    let left: Vec<_> = fs::read_dir(temp.path()).unwrap().flatten().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_subcommand_in_the_place_of_the_json_file_is_pointed_out() {
    let said = difato(["bench", "--json", "targets", "--client", "0"]).env("DIFATO_DIR", "").run();
    assert!(said.stderr.contains("write `bench targets --json`"), "{said}");
}

#[test]
fn what_does_not_fit_together_is_named() {
    let folder = Builder::new(DIFATO).init();
    let dir = path(&folder.dir);
    let nowhere = folder.beside().join("nowhere/bench.json");
    let cases: [(&[&str], &[&str]); 13] = [
        (&["plot", "x.svg", "--faulty-servers", "all"], &["--faulty <PROGRAM>"]),
        (&["--dir", dir], &["--dir", "--client C"]),
        (&["--client", "0"], &["--dir"]),
        (&["--dir", dir, "--client", "0", "--f", "2"], &["--f", "--dir"]),
        (&["--dir", dir, "--client", "0", "--durability", "disk"], &["--durability", "--dir"]),
        (&["--dir", dir, "--client", "0", "--spin-us", "5"], &["--spin-us", "--dir"]),
        (&["targets", "--floor"], &["--floor"]),
        (&["--floor", "targets"], &["targets"]),
        (&["attacks"], &["<PROGRAM>"]),
        (&["--clients", "0"], &["--clients", "0"]),
        (&["--dir", dir, "--client", "2", "--clients", "3"], &["2 to 4", "0 to 3", "--clients"]),
        (&["--payloads", "9000000/0"], &["--payloads 9000000/0", "max_payload_bytes"]),
        (&["--json", path(&nowhere)], &["cannot write", path(&nowhere)]),
    ];
    for (args, words) in cases {
        let said: CommandOutput = difato([&["bench"], args].concat()).run();
        assert_eq!((said.code, said.stderr.lines().count()), (Some(2), 1), "{said}");
        let missing: Vec<_> = words.iter().filter(|word| !said.stderr.contains(**word)).collect();
        assert!(missing.is_empty(), "missing {missing:?}: {said}");
    }
}

#[test]
fn a_service_in_use_is_measured_with_ordered_requests_and_keeps_nothing() {
    let cluster = Builder::new(DIFATO).application("coordination").start();
    let run = |line: &str| {
        let command = difato(line.split(' ')).env("DIFATO_DIR", &cluster.folder.dir);
        command.env("DIFATO_CLIENT", "1").measure()
    };
    let load = format!("bench load --dir {} --requests 40 --warmup 10", path(&cluster.folder.dir));
    // The holder of the lock has the same key.
    let said = run(&format!("lock nightly -- {DIFATO} {load} --json"));
    assert!(said.stderr.contains("50 of each") && said.stderr.contains("value of 4096"), "{said}");
    let rows: Vec<Value> = serde_json::from_str(&said.done()).unwrap();
    rows.iter().for_each(check);
    assert_eq!(
        Vec::from_iter(rows.iter().map(|it| &it["payload"])),
        ["0/0", "0/4096", "4096/4096"]
    );
    cluster.await_delivered(0, 150);

    run("space create vault --users all --client 0").done();
    let in_vault = difato(load.split(' ')).env("DIFATO_SPACE", "vault").measure().done();
    assert!(in_vault.contains("to the space vault") && in_vault.contains("\n4096/4096 "));

    let said = run(&format!("{load} --payloads 0/10,0/3000000"));
    assert!(said.code != Some(0) && said.stderr.contains("--payloads 0/3000000: "), "{said}");
    let left = async {
        let space = Coordination::connect(&cluster.folder.dir, Some(0))?.space("default").await?;
        anyhow::Ok((space.info().await?.entries, space.leases().await?.len()))
    };
    assert_eq!(runtime().block_on(left).unwrap(), (0, 0));
}

#[test]
fn the_relay_is_measured_beside_direct_connections() {
    let _permit = Permit::wait();
    let said = difato("bench relay --requests 20 --rounds 1 --json".split(' ')).measure().done();
    let loads: Vec<Value> = serde_json::from_str(&said).unwrap();
    assert_eq!(loads.len(), 4);
    for load in loads {
        let [relayed, direct] =
            ["relayed", "no_wall"].map(|it| load[it]["p50_us"].as_f64().unwrap());
        assert!((load["p50_ratio"]["median"].as_f64().unwrap() - relayed / direct).abs() < 0.01);
    }
}

#[test]
fn an_encrypted_space_is_measured_beside_a_plain_one() {
    let _permit = Permit::wait();
    let temp = tempfile::tempdir().unwrap();
    let command = "bench encrypted --rounds 1 --time-ms 20 --list-mib 2 --json";
    let said = difato(command.split(' ')).env("TMPDIR", temp.path()).measure();
    let table = said.stderr.clone();
    let costs: Vec<Value> = serde_json::from_str(&said.done()).unwrap();
    let targets = [
        ("get", "at_most", 1.05),
        ("write", "at_most", 1.05),
        ("get-64", "at_least", 0.9),
        ("write-64", "at_least", 0.9),
        ("list", "at_most", 1.2),
        ("compare-40", "at_least", 0.334),
    ];
    assert_eq!(costs.len(), targets.len());
    for (cost, (workload, bound, target)) in costs.iter().zip(targets) {
        assert!(cost["workload"] == workload && cost[bound] == target, "{cost}");
        let [plain, encrypted, ratio] =
            ["plain", "encrypted", "ratio"].map(|key| cost[key].as_f64().unwrap());
        assert!((ratio - encrypted / plain).abs() < 0.01 * ratio.max(1.0), "{cost}");
        let met = if bound == "at_most" { ratio <= target } else { ratio >= target };
        let line = table.lines().find(|line| line.split(' ').next() == Some(workload)).unwrap();
        assert!(cost["met"] == met && line.contains("MISSED") != met, "{cost}: {line}");
    }
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0, "a cluster is left");
}
