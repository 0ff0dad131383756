//! Tests encrypted clusters in which some servers are of release 0.7.0, with clients of both
//! releases. `.ci/previous-release` runs them, and names that release's command in
//! `DIFATO_PREVIOUS`. `machines/generations/packages/previous.rs` tests the upgrade itself.

mod own_program;
mod servers;
mod weak_settings;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::permit::Permit;
use testing::processes::{Folder, counter};

use self::servers::{
    GUEST, assert_they_take_turns, await_healthy, command, eventually, init, start, write_and_read,
};
use crate::DIFATO;
use crate::server_run::{await_status, child, stop};

fn old() -> String {
    std::env::var("DIFATO_PREVIOUS").expect("DIFATO_PREVIOUS names the command of that release")
}

/// A read that falls back on an ordered request would hide a query that a server cannot decode.
fn assert_all_answer_queries(folder: &Folder, client: &str) {
    let counters = |name| [0, 1, 2].map(|id| counter(&await_status(folder, id, |_| true), name));
    let before = counters("queries_answered");
    eventually(&format!("each server answers a query of {client}"), || {
        assert_eq!(command(client, folder, "get first").run().done(), "old\n");
        counters("queries_answered").iter().zip(&before).all(|(now, before)| now > before)
    });
    assert_eq!(counters("bad_frames"), [0; 3]);
}

fn assert_a_lock_excludes(folder: &Folder, holder: &str, other: &str) {
    let lock = || command(holder, folder, "lock job --ttl 5m --").args([other]);
    lock().args(["put", "fenced", "value", "--fenced"]).run().done();
    let said = lock().args("lock job --no-wait -E 42 -- true".split(' ')).run();
    assert_eq!(said.code, Some(42), "{said}");
}

fn assert_they_work_together(maker: &str, programs: [&str; 3]) {
    let _permit = Permit::wait();
    let old = &old();
    let folder = &init(maker);
    let servers = start(folder, programs, "");
    write_and_read(old, folder, "first");
    await_healthy(old, folder);
    for (client, other) in [(DIFATO, old.as_str()), (old, DIFATO)] {
        assert_a_lock_excludes(folder, client, other);
        assert_all_answer_queries(folder, client);
    }
    for server in &servers {
        let guest = child(server, GUEST);
        kill(Pid::from_raw(guest), Signal::SIGKILL).unwrap();
        write_and_read(old, folder, "killed");
        eventually("the guest is replaced", || child(server, GUEST) != guest);
        await_healthy(old, folder);
    }
    drop(servers.map(stop));

    // By default, a guest's turn comes only after hours.
    let servers = start(folder, programs, "--rejuvenate 1m");
    await_healthy(old, folder);
    assert_they_take_turns(old, folder, servers);
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn one_new_server_works_in_a_cluster_of_the_previous_release() {
    assert_they_work_together(&old(), [&old(), DIFATO, &old()]);
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn one_server_of_the_previous_release_works_beside_two_upgraded_ones() {
    assert_they_work_together(&old(), [DIFATO, &old(), DIFATO]);
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn clients_of_the_previous_release_work_on_new_servers_and_know_that_they_must_encrypt() {
    let _permit = Permit::wait();
    let old = &old();
    let folder = &init(DIFATO);
    let servers = start(folder, [DIFATO; 3], "");
    write_and_read(old, folder, "first");
    assert_a_lock_excludes(folder, old, DIFATO);
    drop(servers.map(stop));

    // S2: no server is there to object.
    std::fs::remove_dir_all(folder.dir.join("keys/spaces")).unwrap();
    let said = command(old, folder, "put password secret").run();
    assert!(said.stderr.contains("it is encrypted, and its key file"), "{said}");
}

#[test]
#[ignore = "needs the programs of the previous release: see .ci/previous-release"]
fn k6_a_listen_only_client_waits_for_the_last_upgraded_server() {
    let (_permit, old) = (Permit::wait(), &old());
    let folder = &weak_settings::init_with_old_defaults("log");
    for (last, code) in [(old.as_str(), 2), (DIFATO, 0)] {
        let servers = start(folder, [DIFATO, DIFATO, last], "");
        await_healthy(old, folder);
        let said = command(DIFATO, folder, "client add --listen-only").run();
        assert_eq!(said.code, Some(code), "{said}");
        assert_eq!(said.stderr.contains("server 2 runs an earlier release"), code == 2, "{said}");
        drop(servers.map(stop));
    }
}
