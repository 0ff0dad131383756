//! Runs `difato server run` of two releases in one cluster. `old` is the earlier release's command.

use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::{CommandLine, Running};
use testing::processes::{Folder, path, poll};

use crate::DIFATO;
use crate::server_run::{await_line, await_status, child, stop};

pub(super) const GUEST: &str = "--sandbox serve";

/// An encrypted coordination cluster with the defaults of this program.
pub(super) fn init(program: &str) -> Folder {
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    let init = ["cluster", "init", path(&folder.dir), "--application", "coordination"];
    CommandLine::new(program, init).args(["--encrypted"]).run().done();
    folder.move_to_own_addresses();
    folder
}

pub(super) fn command(program: &str, folder: &Folder, line: &str) -> CommandLine {
    CommandLine::new(program, line.split_whitespace()).env("DIFATO_DIR", &folder.dir)
}

pub(super) fn start(folder: &Folder, programs: [&str; 3], flags: &str) -> [Running; 3] {
    let mut servers = [0, 1, 2].map(|id| {
        let line = format!("server run --id {id} --supervised-by {} {flags}", std::process::id());
        command(programs[id], folder, &line).spawn()
    });
    servers.iter_mut().for_each(|server| await_line(server, "is ready"));
    servers
}

/// Waits for what takes turns, or the times of rules U1 and U6.
#[track_caller]
pub(super) fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    poll(what, Duration::from_secs(180), Duration::from_millis(500), || condition().then_some(()));
}

/// The clients of each release read what those of the other write.
pub(super) fn write_and_read(old: &str, folder: &Folder, key: &str) {
    for (writer, reader, value) in [(DIFATO, old, "new"), (old, DIFATO, "old")] {
        command(writer, folder, &format!("put {key} {value}")).run().done();
        assert_eq!(command(reader, folder, &format!("get {key}")).run().done().trim(), value);
    }
}

pub(super) fn await_healthy(old: &str, folder: &Folder) {
    for program in [old, DIFATO] {
        eventually(&format!("{program} calls all servers healthy"), || {
            let said = command(program, folder, "status").run();
            said.code == Some(0) && !said.stdout.contains("not all of its servers")
        });
    }
}

/// Deposes each server, waits for each guest's turn, and stops them. The key `first` must survive.
pub(super) fn assert_they_take_turns(old: &str, folder: &Folder, servers: [Running; 3]) {
    // So each release takes over from the other.
    let mut was_deposed = [false; 3];
    eventually("each server has led, and has lost the lead", || {
        let term = await_status(folder, 0, |_| true).term;
        let leader = term.sequencer(3);
        let guest = Pid::from_raw(child(&servers[leader.index()], GUEST));
        // Its turn may have ended it.
        let _ = kill(guest, Signal::SIGSTOP);
        write_and_read(old, folder, "change");
        let _ = kill(guest, Signal::SIGCONT);
        was_deposed[leader.index()] |= await_status(folder, leader.0, |_| true).term > term;
        was_deposed == [true; 3]
    });
    let turns = || servers.each_ref().map(|it| it.stderr().matches("it is its turn").count());
    let before = turns();
    eventually("each guest is replaced in its turn", || {
        write_and_read(old, folder, "turns");
        turns().iter().zip(&before).all(|(now, before)| now > before)
    });
    await_healthy(old, folder);
    assert_eq!(folder.command("get", &["first"]).done(), "old\n");
    for log in servers.map(stop) {
        let mut replacements = log.lines().filter(|it| it.contains("is replaced by a clean one"));
        assert!(replacements.all(|it| it.contains("it is its turn")), "{log}");
    }
}
