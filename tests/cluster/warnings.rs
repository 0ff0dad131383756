//! Tests the warnings of `status`: full spaces, and an upgrade that is unfinished.

use protocol::messages::{ToClient, ToServer};
use serde_json::{Value, json};
use testing::processes::command::CommandOutput;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder};

use crate::health::await_verdict;
use crate::monitoring::Web;
use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

fn run(folder: &Folder, line: &str) -> CommandOutput {
    let command = difato(line.split(' ')).env("DIFATO_DIR", &folder.dir);
    command.stdin(&[b'v'; 8_500]).run()
}

/// The command that a message names, after `difato`.
#[track_caller]
fn named_command(text: &str) -> &str {
    let (_, rest) = text.split_once("`difato ").unwrap_or_else(|| panic!("no command: {text}"));
    rest.split_once('`').unwrap().0
}

#[test]
fn a_full_space_is_shown_with_the_command_that_enlarges_it() {
    let cluster = Builder::new(DIFATO).application("coordination").start();
    let folder = &cluster.folder;
    for (name, options) in [
        ("payroll", "--bytes 10000 --per-client 1M --users 0"),
        ("shared", "--bytes 80000 --users all"),
        ("ring", "--bytes 10000 --per-client 10000 --drop-oldest"),
    ] {
        run(folder, &format!("space create {name} --plain --client 0 {options}")).done();
        run(folder, &format!("put a --client 0 --space {name}")).done();
    }
    let said = await_verdict(folder, "one client's share of the space \"shared\" is 85% full");
    assert!(said.code == Some(0) && !said.stdout.contains("\"ring\" is"), "{said}");
    let is_row = |line: &&str| line.starts_with("payroll ") && line.contains(" 85% ");
    assert!(said.lines().iter().any(is_row), "{said}");
    let servers: Value = serde_json::from_str(&run(folder, "status --json").done()).unwrap();
    let payroll = &servers[0]["spaces"][2];
    assert_eq!((&payroll["name"], &payroll["bytes"]), (&json!("payroll"), &json!(10_000)));
    let exporter = Web::start(folder, "exporter");
    let used = payroll["used_bytes"].as_f64().unwrap();
    exporter.await_metric("difato_space_used_bytes{space=\"payroll\"}", |bytes| bytes == used);
    exporter.await_metric("difato_space_limit_bytes{space=\"payroll\"}", |bytes| bytes == 1e4);

    // Client 1 has no right in the space, and learns nothing of it.
    let mut client = cluster.client(1, 0);
    client.send(&ToServer::Status);
    let counters = client.await_message("a status", |message| match message {
        ToClient::Status(status) => Some(status.counters.clone()),
        _ => None,
    });
    assert!(!counters.iter().any(|(name, _)| name.contains("payroll")), "{counters:?}");

    for name in ["payroll", "shared"] {
        let put = format!("put b --client 0 --space {name}");
        let command = named_command(&run(folder, &put).stderr).replace("NAME", name);
        assert!(said.stdout.contains(&format!("`difato {command}`")), "{command}: {said}");
        run(folder, &command.replace("SIZE", "40000")).done();
        run(folder, &put).done();
    }
    let said = run(folder, "status").done();
    assert!(!said.contains("% full"), "{said}");
}

/// Asserts that `status` succeeds with one line about the upgrade, and that its command ends that.
fn assert_upgrade_is_named_once(folder: &Folder) {
    let said = run(folder, "status");
    let all = said.stderr.clone() + &said.done();
    let lines: Vec<_> = all.lines().filter(|line| line.contains("upgrade")).collect();
    let [line] = lines[..] else { panic!("{all}") };
    let command = named_command(line);
    assert!(command.starts_with("cluster finish-upgrade --dir "), "{line}");
    run(folder, &format!("{command} --yes")).done();
    let said = run(folder, "status").done();
    // The test's cluster has weaker settings than the defaults, which `status` now repeats.
    assert!(
        said.lines().all(|line| !line.contains("upgrade") || line.contains("--keep")),
        "{said}"
    );
}

#[test]
fn a_low_level_gets_one_finding_and_no_fitting() {
    let _permit = Permit::wait();
    for level in [0, 4] {
        let folder = Builder::new(DIFATO).application("coordination").level(level).init();
        let running = up(&folder);
        let servers: Value = serde_json::from_str(&run(&folder, "status --json").done()).unwrap();
        assert_eq!(servers[0]["service"]["level"], level);
        let fit = run(&folder, "cluster fit");
        assert!(fit.code != Some(0) && fit.stderr.contains("cluster finish-upgrade"), "{fit}");
        assert_upgrade_is_named_once(&folder);
        run(&folder, "cluster fit").done();
        interrupt(running);
    }
}

#[test]
fn a_cluster_without_shared_keys_gets_one_finding() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("log").init();
    // An id without marks is that of a cluster which began without shared keys.
    folder.set("cluster_id", &format!("{:?}", "07".repeat(32)));
    let running = up(&folder);
    assert_upgrade_is_named_once(&folder);
    interrupt(running);
}
