//! Tests `difato coordinator` with replicas that the tests play themselves. The scenarios share one
//! cluster, and each has a database of its own.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ChildStdin;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use testing::processes::command::{CommandLine, CommandOutput, Running, children_of, runs};
use testing::processes::{Builder, until};

use crate::{DIFATO, difato};

#[test]
fn coordinators_give_roles_and_stop_their_replicas() {
    run_scenarios(Builder::new(DIFATO));
}

#[test]
fn coordinators_work_in_an_encrypted_space() {
    run_scenarios(Builder::new(DIFATO).encrypted());
}

fn run_scenarios(builder: Builder) {
    let cluster = builder.application("coordination").clients(32).start();
    let scenarios: [fn(&Path); 6] = [
        only_a_replica_with_all_writes_takes_over,
        the_new_writer_waits_for_the_fence,
        a_replica_at_a_socket_is_killed_when_its_entry_goes,
        the_watchdog_kills_while_the_coordinator_is_suspended,
        a_command_speaks_on_its_pipes_and_dies_with_the_coordinator,
        mistakes_are_named,
    ];
    let dir = cluster.folder.dir.as_path();
    thread::scope(|scope| {
        for scenario in scenarios {
            scope.spawn(move || scenario(dir));
        }
    });
}

fn command(dir: &Path, line: &str) -> CommandLine {
    difato(line.split_whitespace()).env("DIFATO_DIR", dir)
}

/// Its lease outlasts any stall of the machine.
fn coordinator(dir: &Path, arguments: &str) -> CommandLine {
    command(dir, &format!("coordinator --ttl 1h {arguments}"))
}

fn sleeper() -> Running {
    CommandLine::new("sleep", ["600"]).spawn()
}

#[track_caller]
fn assert_ended(said: &CommandOutput, code: i32, cause: &str) {
    assert!(said.code == Some(code) && said.stderr.contains(cause), "expected {cause:?}: {said}");
}

/// A replica at its coordinator's stdin and stdout.
struct Replica {
    coordinator: Running,
    input: ChildStdin,
    heard: String,
}

impl Replica {
    fn boot(command: CommandLine, id: &str) -> Replica {
        let (coordinator, mut input) = command.spawn_fed();
        writeln!(input, "BOOTED {id}").unwrap();
        Replica { coordinator, input, heard: String::new() }
    }

    #[track_caller]
    fn hears(&mut self, lines: &str) {
        self.heard += lines;
        until(lines, || self.coordinator.stdout().len() >= self.heard.len());
        assert_eq!(self.coordinator.stdout(), self.heard);
    }

    #[track_caller]
    fn waits(&mut self, why: &str) {
        until(why, || self.coordinator.stderr().contains(why));
        self.hears("");
    }

    fn admits(&mut self, id: &str, other: &mut Replica) {
        self.hears(&format!("BOOTED {id}\n"));
        other.waits("has not yet admitted");
        writeln!(self.input, "ACK").unwrap();
        other.hears("MAKECOPIER\n");
    }

    fn leaves(self) {
        drop(self.input);
        self.coordinator.wait().done();
    }
}

fn only_a_replica_with_all_writes_takes_over(dir: &Path) {
    let boot = |id| Replica::boot(coordinator(dir, "roles --no-watchdog"), id);
    let mut a = boot("a");
    a.hears("MAKECOPIER\nMAKEWRITER\n");
    let mut b = boot("b");
    a.admits("b", &mut b);
    let mut twin = boot("b");
    twin.waits("another replica has the id b");
    twin.leaves();
    b.leaves();
    a.hears("FAILED b\n");
    a.leaves();
    let mut b = boot("b");
    b.waits("start one of [a]");
    let mut a = boot("a");
    a.heard += "MAKECOPIER\nMAKEWRITER\n";
    a.admits("b", &mut b);
    a.leaves();
    b.hears("MAKEWRITER\n");
}

fn the_new_writer_waits_for_the_fence(dir: &Path) {
    // The fence is `rmdir OLD`, so it fails until that folder exists.
    let folder = tempfile::tempdir().unwrap();
    let old = folder.path().join("old").display().to_string();
    let flags = "shared --no-watchdog --shared-storage --fence rmdir";
    let mut a = Replica::boot(coordinator(dir, flags), &old);
    a.hears("MAKECOPIER\nMAKEWRITER\n");
    a.leaves();
    let mut b = Replica::boot(coordinator(dir, flags), "new");
    b.hears("MAKECOPIER\n");
    b.waits("did not fence");
    fs::create_dir(&old).unwrap();
    b.hears("MAKEWRITER\n");
    assert!(!Path::new(&old).exists());
}

fn a_replica_at_a_socket_is_killed_when_its_entry_goes(dir: &Path) {
    let (mut replica, folder) = (sleeper(), tempfile::tempdir().unwrap());
    let path = folder.path().join("socket");
    let flags = format!("socket --pid {} --socket", replica.pid());
    let listen = || coordinator(dir, &flags).args(path.to_str());
    let running = listen().spawn();
    until("it listens", || running.stderr().contains("listening"));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_ended(&listen().run(), 2, "cannot listen");
    let mut socket = UnixStream::connect(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    socket.write_all(b"booted a\r\n").unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    assert_eq!(Vec::from_iter(lines.by_ref().take(2)), ["MAKECOPIER", "MAKEWRITER"]);
    command(dir, "delete database/socket/replica/a").run().done();
    assert_eq!(lines.next(), None);
    assert_ended(&running.wait(), 75, "its entry was deleted");
    assert!(replica.has_ended() && !path.exists());
}

fn the_watchdog_kills_while_the_coordinator_is_suspended(dir: &Path) {
    // A stall can make a short lease run out too early. A longer one is tried then.
    for ttl in [5, 20] {
        let mut process = sleeper();
        let line = format!("coordinator suspended --ttl {ttl} --pid {}", process.pid());
        let Replica { coordinator: mut a, input: _open, .. } =
            Replica::boot(command(dir, &line), "a");
        until("it writes", || a.has_ended() || a.stdout().contains("MAKEWRITER"));
        if a.has_ended() {
            continue;
        }
        kill(Pid::from_raw(a.pid()), Signal::SIGSTOP).unwrap();
        until("the watchdog kills the replica", || process.has_ended());
        let mut next = Replica::boot(coordinator(dir, "suspended --no-watchdog"), "a");
        next.hears("MAKECOPIER\nMAKEWRITER\n");
        return assert_ended(&a.stop(Signal::SIGCONT), 75, "not renewed");
    }
    panic!("no coordinator kept its lease");
}

fn a_command_speaks_on_its_pipes_and_dies_with_the_coordinator(dir: &Path) {
    let script = |text| coordinator(dir, "command -- sh -c").args([text]);
    let said = script("echo BOOTED a; read one; read two; echo $one,$two >&2; exit 7").run();
    assert_ended(&said, 7, "MAKECOPIER,MAKEWRITER");
    let mut running = script("echo BOOTED a; exec sleep 600").spawn();
    until("it writes", || running.stderr().contains("MAKEWRITER"));
    let replica = children_of(children_of(running.pid())[0].0)[0].0;
    running.kill();
    until("the watchdog kills the replica", || !runs(replica));
}

fn mistakes_are_named(dir: &Path) {
    command(dir, "space create forgetful --users all --client 0 --drop-oldest").run().done();
    for (flags, input, cause) in [
        ("", "", "does not know the replica"),
        ("--no-watchdog --fence ./missing", "", "not an executable file"),
        ("--no-watchdog --space forgetful", "", "--drop-oldest"),
        ("--pid 2147483647", "", "does not run"),
        ("--no-watchdog", "hello\n", "it sent \"hello\""),
        ("--no-watchdog", "ACK\n", "answers no BOOTED"),
    ] {
        let said = coordinator(dir, &format!("mistakes {flags}")).stdin(input.as_bytes()).run();
        assert_ended(&said, 2, cause);
    }
}
