//! Tests the commands of the coordination service, as a user runs them from a shell.
//!
//! Leases take seconds to run out. So the scenarios of a test run side by side on one cluster, each
//! in a space of its own.

mod bad_days;
mod capacity;
mod deep_batch;
mod entries;
mod errors;
mod hidden;
mod limits;
mod locks;
mod old_levels;
mod sharing;

use std::path::PathBuf;
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use testing::processes::command::{CommandLine, CommandOutput, Running};
use testing::processes::{Builder, Cluster, until};

use crate::{DIFATO, difato};

/// A script that prints its token, and then runs until it is stopped.
const HOLD: &str = "echo $DIFATO_TOKEN; exec sleep 300";

/// Seconds of a lease whose expiry is tested. The longer one is tried if a stall spoils the first.
const SHORT_LEASES: [f64; 2] = [6.0, 20.0];

/// Commands without `--client` stay below 50, so scenarios can name the ids from there on.
fn builder() -> Builder {
    Builder::new(DIFATO).application("coordination").clients(64)
}

fn side_by_side(cluster: &Cluster, scenarios: &[fn(&Shell)]) {
    side_by_side_with(cluster, "--plain", scenarios);
}

/// `flags` are those of `space create`.
fn side_by_side_with(cluster: &Cluster, flags: &str, scenarios: &[fn(&Shell)]) {
    let shell = Shell::new(cluster);
    let spaces = (0..scenarios.len()).map(|i| shell.create(&format!("s{i}"), flags));
    let spaces: Vec<Shell> = spaces.collect();
    let name = thread::current().name().unwrap_or_default().to_owned();
    thread::scope(|scope| {
        for (scenario, shell) in scenarios.iter().zip(&spaces) {
            let thread = thread::Builder::new().name(name.clone());
            thread.spawn_scoped(scope, move || scenario(shell)).unwrap();
        }
    });
}

/// Runs commands in one space. White space separates the arguments of a line.
struct Shell {
    dir: PathBuf,
    space: String,
}

impl Shell {
    fn new(cluster: &Cluster) -> Shell {
        Shell { dir: cluster.folder.dir.clone(), space: "default".into() }
    }

    fn create(&self, space: &str, options: &str) -> Shell {
        self.ok(&format!("space create {space} --client 0 --users all {options}"));
        Shell { dir: self.dir.clone(), space: space.into() }
    }

    /// Lets all clients use the space `etcd`, which at first admits only client 0.
    fn open_etcd(&self) {
        self.ok("space change etcd --users all --client 0");
    }

    fn with_variables(&self, command: CommandLine) -> CommandLine {
        command.env("DIFATO_DIR", &self.dir).env("DIFATO_SPACE", &self.space).env("DIFATO", DIFATO)
    }

    /// A lock without `--ttl` gets a lease that no stall of the machine makes run out.
    fn command(&self, line: &str) -> CommandLine {
        let mut words = Vec::from_iter(line.split_whitespace());
        if words[0] == "lock" && !words.contains(&"--ttl") {
            words.insert(1, "--ttl=1h");
        }
        self.with_variables(difato(words))
    }

    /// Repeats a command for as long as it ends with `code`, which a stall can cause.
    fn despite(&self, code: i32, line: &str) -> CommandOutput {
        let mut said = None;
        until(line, || said.insert(self.command(line).run()).code != Some(code));
        said.unwrap()
    }

    /// `difato lock` with a script as its command.
    fn lock(&self, arguments: &str, script: &str) -> CommandLine {
        self.command(&format!("lock {arguments} -- sh -c")).args([script])
    }

    /// Returns once it holds the lock.
    fn holder(&self, arguments: &str) -> Running {
        let holder = self.lock(arguments, HOLD).spawn();
        token(&holder);
        holder
    }

    /// Returns once it is in the queue.
    fn waiter(&self, arguments: &str) -> Running {
        let waiter = self.lock(arguments, HOLD).spawn();
        until("it waits", || waiter.stderr().contains("waiting for the lock"));
        waiter
    }

    fn watcher(&self, arguments: &str) -> Running {
        let watcher = self.command(&format!("watch {arguments}")).spawn();
        until("it watches", || watcher.stderr().contains("watching the changes after"));
        watcher
    }

    /// The output of a command that must succeed, as `$(...)` gives it.
    #[track_caller]
    fn ok(&self, line: &str) -> String {
        self.command(line).run().done().trim_end_matches('\n').to_owned()
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    #[track_caller]
    fn fails(&self, line: &str, code: i32, cause: &str) {
        assert_sentence(&self.command(line).run(), code, cause);
    }
}

/// The command has failed with one line that names the cause, besides notes about servers.
#[track_caller]
fn assert_sentence(said: &CommandOutput, code: i32, cause: &str) {
    assert_ended(said, code, cause);
    let notes = [
        "ignored from server",
        "; retrying",
        "enough again",
        "this cluster cannot order",
        "orders requests again",
    ];
    let lines = said.stderr.lines().filter(|line| !notes.iter().any(|note| line.contains(note)));
    assert!(said.stdout.is_empty() && lines.count() == 1, "{said}");
}

#[track_caller]
fn assert_ended(said: &CommandOutput, code: i32, cause: &str) {
    assert!(said.code == Some(code) && said.stderr.contains(cause), "expected {cause:?}: {said}");
}

fn first_line(command: &Running) -> String {
    until("the command prints a line", || command.stdout().contains('\n'));
    command.stdout().lines().next().unwrap().to_owned()
}

/// Whether the command of a lock prints a line. A short lease can run out before that.
fn starts(holder: &mut Running) -> bool {
    until("it starts or ends", || holder.has_ended() || holder.stdout().contains('\n'));
    holder.stdout().contains('\n')
}

/// Waits until [`HOLD`] runs.
fn token(holder: &Running) -> u64 {
    first_line(holder).parse().unwrap()
}

/// Ends a holder or a waiter.
#[track_caller]
fn release(holder: Running) {
    assert_ended(&holder.stop(Signal::SIGTERM), 143, "");
}

fn signal(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).unwrap();
}
