//! Tests clusters of `difato server run` in which some servers or guests are of release b4d88ef.
//! `DIFATO_B4D88EF` names its command.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::{CommandLine, Running};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, counter, path, poll};

use crate::DIFATO;
use crate::server_run::{await_line, await_status, child, stop};

const GUEST: &str = "--sandbox serve";

fn old() -> String {
    std::env::var("DIFATO_B4D88EF").expect("DIFATO_B4D88EF names the command of that release")
}

/// A cluster with the defaults of this program, at level 0.
fn made_by(program: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let init = ["cluster", "init", path(&folder.dir), "--application", "coordination"];
    CommandLine::new(program, init)
        .args((program == DIFATO).then_some("--older-servers"))
        .run()
        .done();
    folder.move_to_own_addresses();
    folder
}

fn command(program: &str, folder: &Folder, line: &str) -> CommandLine {
    CommandLine::new(program, line.split_whitespace()).env("DIFATO_DIR", &folder.dir)
}

fn start(folder: &Folder, programs: [&str; 3], flags: &str) -> [Running; 3] {
    let mut servers = [0, 1, 2].map(|id| {
        let line = format!("server run --id {id} --supervised-by {} {flags}", std::process::id());
        command(programs[id], folder, &line).spawn()
    });
    servers.iter_mut().for_each(|server| await_line(server, "is ready"));
    servers
}

/// Waits for what takes turns, or the times of rules U1 and U6.
#[track_caller]
fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    poll(what, Duration::from_secs(180), Duration::from_millis(500), || condition().then_some(()));
}

/// The clients of each release read what those of the other write.
fn write_and_read(folder: &Folder, key: &str) {
    for (writer, reader, value) in [(DIFATO, &*old(), "new"), (&*old(), DIFATO, "old")] {
        command(writer, folder, &format!("put {key} {value}")).run().done();
        assert_eq!(command(reader, folder, &format!("get {key}")).run().done().trim(), value);
    }
}

fn await_healthy(folder: &Folder) {
    for program in [&old(), DIFATO] {
        eventually(&format!("{program} calls all servers healthy"), || {
            let said = command(program, folder, "status").run();
            said.code == Some(0) && !said.stdout.contains("not all of its servers")
        });
    }
}

fn assert_they_work_together(folder: &Folder, programs: [&str; 3]) {
    let _permit = Permit::wait();
    let servers = start(folder, programs, "--rejuvenate 1m");
    write_and_read(folder, "first");
    await_healthy(folder);
    let refused = command(DIFATO, folder, "cluster finish-upgrade --yes").run();
    assert!(refused.code == Some(2) && refused.stderr.contains("an earlier release"), "{refused}");
    // So each release takes over from the other.
    let mut was_deposed = [false; 3];
    eventually("each server has led, and has lost the lead", || {
        let term = await_status(folder, 0, |_| true).term;
        let leader = term.sequencer(3);
        let guest = Pid::from_raw(child(&servers[leader.index()], GUEST));
        // Its turn may have ended it.
        let _ = kill(guest, Signal::SIGSTOP);
        write_and_read(folder, "change");
        let _ = kill(guest, Signal::SIGCONT);
        was_deposed[leader.index()] |= await_status(folder, leader.0, |_| true).term > term;
        was_deposed == [true; 3]
    });
    let turns = || servers.each_ref().map(|it| it.stderr().matches("it is its turn").count());
    let before = turns();
    eventually("each guest is replaced in its turn", || {
        write_and_read(folder, "turns");
        turns().iter().zip(&before).all(|(now, before)| now > before)
    });
    await_healthy(folder);
    assert_eq!(folder.command("get", &["first"]).done(), "old\n");
    for log in servers.map(stop) {
        let mut replacements = log.lines().filter(|it| it.contains("is replaced by a clean one"));
        assert!(replacements.all(|it| it.contains("it is its turn")), "{log}");
    }
}

#[test]
#[ignore = "needs the command of b4d88ef: see .ci/released"]
fn one_new_server_works_in_an_old_cluster() {
    assert_they_work_together(&made_by(&old()), [&old(), DIFATO, &old()]);
}

#[test]
#[ignore = "needs the command of b4d88ef: see .ci/released"]
fn one_old_server_works_in_a_new_cluster() {
    assert_they_work_together(&made_by(DIFATO), [DIFATO, &old(), DIFATO]);

    // Above level 0, only the clients may be old.
    let _permit = Permit::wait();
    for programs in [[DIFATO, &old(), DIFATO], [&old(), &old(), &old()]] {
        let folder = Builder::new(DIFATO).application("coordination").init();
        let _servers = start(&folder, programs, "");
        write_and_read(&folder, "first");
        eventually("the old servers are named", || {
            folder.command("status", &[]).stdout.contains("too old for this cluster")
        });
    }
}

#[test]
#[ignore = "needs the command of b4d88ef: see .ci/released"]
fn an_idle_old_guest_under_a_new_guard_is_not_replaced_as_silent() {
    let _permit = Permit::wait();
    let folder = made_by(DIFATO);
    // New guests leave their wait words in the write files (U5).
    let servers = start(&folder, [DIFATO; 3], "");
    write_and_read(&folder, "first");
    await_healthy(&folder);
    drop(servers.map(stop));

    let guest = folder.beside().join("guest");
    let run = format!("exec '{}' guest-replica --dir \"$1\" --id \"${{@:2}}\"", old());
    fs::write(&guest, format!("#!/bin/bash\n{run}\n")).unwrap();
    fs::set_permissions(&guest, Permissions::from_mode(0o755)).unwrap();
    let servers = start(&folder, [DIFATO; 3], &format!("--guest {}", path(&guest)));
    write_and_read(&folder, "second");
    let guests = || servers.each_ref().map(|server| child(server, GUEST));
    let age = || counter(&await_status(&folder, 0, |_| true), "uptime_ms");
    let (before, idle_from) = (guests(), age());
    eventually("the guests have been idle for twice the time of U6", || {
        assert_eq!(guests(), before);
        age() > idle_from + 60_000
    });
    write_and_read(&folder, "last");
}
