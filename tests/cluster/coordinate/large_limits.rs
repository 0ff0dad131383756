//! The large limits: in a new cluster, after a switch, after a restore, and for old programs.

use std::fs;
use std::path::Path;
use std::process::Command;

use coordination_client::calls::persist;
use coordination_client::{Coordination, key};
use serde_json::json;
use testing::processes::background::{Background, Stop};
use testing::processes::clients::runtime;
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::permit::Permit;
use testing::processes::{Folder, Role, counter};

use super::{Shell, assert_ended, assert_sentence, builder};
use crate::backup::{back_up, restore};
use crate::example;
use crate::members::{fails, machine, run};
use crate::server_run::{self, await_line, await_status, start_all};
use crate::up::{interrupt, up};

const SWITCH: &str = "settings --client 0 --large-limits";
/// The largest value of the key `large`.
const LARGEST: usize = (3 << 19) - 16;

fn shell(folder: &Folder, space: &str) -> Shell {
    Shell { dir: folder.dir.clone(), space: space.into() }
}

fn put_large(shell: &Shell, byte: u8) -> CommandOutput {
    shell.command("put large").stdin(&vec![byte; LARGEST]).run()
}

#[track_caller]
fn assert_has_large(shell: &Shell, byte: u8) {
    assert!(shell.ok("get large").as_bytes() == vec![byte; LARGEST]);
}

#[test]
fn a_cluster_at_level_0_has_large_limits_and_so_has_its_restored_backup() {
    let _permit = Permit::wait();
    let folder = builder().level_0().init();
    fs::write(folder.paths().server_toml(), "wall = \"sandbox\"\nmemory = \"2GiB\"\n").unwrap();
    let (running, etcd) = (up(&folder), shell(&folder, "etcd"));
    let shown = etcd.json("space show etcd");
    let sizes = ["bytes", "history_bytes", "max_entry_bytes"].map(|it| &shown[it]);
    assert_eq!(json!(sizes), json!([2u64 << 30, 2u64 << 30, 3 << 19]));
    put_large(&etcd, b'a').done();
    limits_of_a_space(&etcd);
    sizes_that_the_guests_cannot_hold(&folder);
    interrupt(running);

    // It has no snapshot yet, so the new cluster executes all these requests again.
    restore(&folder, &[&back_up(&folder, "backup").0]);
    let running = up(&folder);
    assert_has_large(&etcd, b'a');
    assert_eq!(etcd.json("space show own")["auto_compaction"], "1h 30m");
    interrupt(running);
}

fn limits_of_a_space(shell: &Shell) {
    let own = shell.create("own", "--history 1MiB --auto-compaction 2 --per-client 64MiB");
    assert_sentence(&put_large(&own, b'a'), 2, "change own --client 0 --max-entry-bytes SIZE");
    let change = |flags: &str| own.json(&format!("space change own --client 0 {flags}"));
    let shown = change("--max-entry-bytes 1.5MiB --bytes 100MiB");
    assert_eq!(shown["per_client"], 100 << 20, "the space stays undivided");
    assert_eq!(json!([shown["history_bytes"], shown["auto_compaction"]]), json!([1 << 20, "2"]));
    put_large(&own, b'a').done();

    let shown = change("--history default --auto-compaction 90m --per-client 2MiB");
    assert_eq!(shown["history_bytes"], 100 << 20);
    own.ok("put large small");
    let shown = change("--bytes 1MiB --history 4MiB");
    assert!(shown["history_used_bytes"].as_u64() > Some(LARGEST as u64), "{shown}");
    assert!(own.ok("space show own").contains("\nhistory_used_bytes "));

    own.fails("space change own --client 0 --max-entry-bytes 2MiB --bytes 3MiB", 2, "1572864");
    own.fails("space change own --history 1KiB", 2, "the right `administer`");
    assert_eq!(own.json("space show own"), shown, "a refusal changes nothing");
    own.fails("settings --client 0 --max-entry-bytes 1MiB", 2, "`difato space change NAME");
}

fn sizes_that_the_guests_cannot_hold(folder: &Folder) {
    let shell = shell(folder, "default");
    shell.fails("space create big --client 0 --bytes 1GiB", 2, "guest 2 has 2048 MiB");
    shell.ok("space create big --client 0 --bytes 1GiB --history 100MiB");
    shell.fails("space change big --client 0 --history default", 2, "needs 3123 MiB");
    shell.fails("space change etcd --client 0 --bytes 3GiB", 2, "`memory` in server.toml");
    shell.ok("space change etcd --client 0 --bytes 1900MiB");

    shell.ok("settings --client 0 --creators 1");
    let [admin, user] =
        [0, 1].map(|id| machine(folder, &format!("{id}"), &[&format!("keys/client-{id}.key")]));
    let create = |dir, id| run(dir, &format!("space create more --client {id} --bytes 1GiB"));
    if folder.description().keys_expire() {
        fails(create(&admin, 0), "guest 0 has 2048 MiB");
    }
    assert_ended(&create(&user, 1), 0, "cannot check whether");
}

#[test]
fn an_old_cluster_switches_under_a_writer_once_all_servers_are_ready() {
    let _permit = Permit::wait();
    let folder = builder().old_limits().init();
    let servers = start_all(&folder, &[]);
    let etcd = shell(&folder, "etcd");
    let old_folder = machine(&folder, "writer", &["keys/client-50.key"]);
    let dir = old_folder.clone();
    let writer = Background::start(move |stop| runtime().block_on(count_up(&dir, stop)));
    refusals_name_the_switch(&etcd);
    folder.set("max_payload_bytes", "4194304");
    let mut ids = 0..;
    let servers = servers.map(|server| {
        let id = ids.next().unwrap();
        etcd.fails(SWITCH, 2, &format!("server {id} has a guest with max_payload_bytes = 2"));
        server_run::stop(server);
        let mut server = server_run::command(&folder, id, &[]).spawn();
        await_line(&mut server, "is ready");
        await_status(&folder, id, |it| counter(it, "application_large_limits") == 0);
        server
    });
    etcd.fails("settings --large-limits", 2, "use client 0");
    assert_ended(&put_large(&etcd, b'a'), 2, "--large-limits");
    etcd.ok(SWITCH);
    etcd.ok(SWITCH);
    [b'a', b'b'].into_iter().for_each(|byte| drop(put_large(&etcd, byte).done()));
    assert_has_large(&Shell { dir: old_folder, space: "etcd".into() }, b'b');
    let last = writer.finish();
    let shown = etcd.json("space show etcd");
    assert_eq!(shown["bytes"], 2u64 << 30);
    servers.into_iter().for_each(|server| drop(server_run::stop(server)));
    etcd.fails(SWITCH, 2, "server 0 does not answer");

    // Both the restart and the restore replay the requests from before the switch.
    let backup = back_up(&folder, "backup").0;
    for is_restored in [false, true] {
        if is_restored {
            restore(&folder, &[&backup]);
        }
        let running = up(&folder);
        let again = etcd.json("space show etcd");
        assert!(is_restored || again == shown, "{again} {shown}");
        assert_eq!(etcd.ok("get count"), last.to_string());
        assert_eq!(etcd.json("get large")["version"], 2, "the refused puts stay refused");
        interrupt(running);
    }
}

/// Writes rising numbers to the key `count`. Returns the last one.
async fn count_up(dir: &Path, stop: Stop) -> u64 {
    let space = Coordination::connect(dir, Some(50)).unwrap().space_unchecked("etcd");
    let mut last = 0;
    while !stop.is_requested() {
        last += 1;
        persist(|| space.put(key!["count"], last.to_string())).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    last
}

fn refusals_name_the_switch(etcd: &Shell) {
    assert_ended(&put_large(etcd, b'a'), 2, "--large-limits");
    for line in [
        "space change etcd --history 1MiB",
        "space change etcd --per-client 5GiB",
        "space create new --auto-compaction 1h",
        "settings --max-entry-bytes 1MiB",
    ] {
        etcd.fails(&format!("{line} --client 0"), 2, "--large-limits");
    }
    assert!(!etcd.ok("space list").contains("new"));
    assert!(etcd.json("space show etcd").get("history_bytes").is_none());
}

#[test]
fn the_switch_waits_for_each_host_agent_and_a_lowered_limit_is_reported() {
    let mut cluster = builder().old_limits().start();
    let shell = Shell::new(&cluster);
    let mut restart = |role, bytes: u32, ids| {
        cluster.folder.set("max_payload_bytes", &bytes.to_string());
        for id in ids {
            cluster.stop(role, id);
            cluster.restart(role, id);
            let name =
                if role == Role::Host { "host_max_payload_bytes" } else { "max_payload_bytes" };
            await_status(&cluster.folder, id, |it| counter(it, name) == u64::from(bytes));
        }
    };
    restart(Role::Guest, 4 << 20, 0..3);
    shell.fails(SWITCH, 2, "server 0 has a host agent with max_payload_bytes = 2097152");
    restart(Role::Host, 4 << 20, 0..3);
    shell.ok(SWITCH);
    restart(Role::Host, 2 << 20, 2..3);
    let status = shell.command("status").run();
    assert!(status.stdout.contains("host agent of server 2 cannot take the largest"), "{status}");
}

#[test]
#[ignore = "needs the programs of 937869b: see .ci/released"]
fn a_client_of_937869b_gets_too_large_and_keeps_the_limits() {
    let cluster = builder().fixed_keys().old_limits().set("max_payload_bytes", 4 << 20).start();
    let etcd = shell(&cluster.folder, "etcd");
    etcd.ok(SWITCH);
    let before = etcd.json("space change etcd --client 0 --history 9MiB --auto-compaction 1h");
    [b'a', b'b'].into_iter().for_each(|byte| drop(put_large(&etcd, byte).done()));
    for payload in ["4194304", "2097152"] {
        cluster.folder.set("max_payload_bytes", payload);
        let mut program = Command::new(example("released-large-limits"));
        program.arg(&cluster.folder.dir);
        let said = CommandLine::from(program).run().done();
        let expected = [
            &format!("get: Ok(Some({LARGEST}))"),
            &format!("watch: Ok(Some({LARGEST}))"),
            "watch with the old value: Err(Refused(TooLarge(Reply, ",
            "put: Ok(())",
            "change: Ok(1073741824)",
            "liars: None",
        ];
        assert!(expected.iter().all(|line| said.contains(line)), "{said}");
    }
    let after = etcd.json("space show etcd");
    for name in ["max_entry_bytes", "history_bytes", "auto_compaction"] {
        assert_eq!(after[name], before[name]);
    }
}
