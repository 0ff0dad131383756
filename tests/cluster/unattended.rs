//! Tests that a cluster on three machines repairs itself, while clients of etcd use it. No test
//! runs a command that repairs anything. `.ci/unattended` runs them side by side, and describes
//! their variables.

mod clients;
mod crowd;
mod front_end;
mod health;
mod machine;
mod mishaps;
mod network;
mod schedule;
mod seeded;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use testing::processes::command::CommandLine;
use testing::processes::{PATIENCE, path, print_reproduction_on_failure, wall};

use self::clients::{Clients, DEFAULT_LEASE};
use self::health::Health;
use self::machine::{Machine, Part};
use self::mishaps::{Mishap, SLOW_DISKS_LEASE, SLOWEST_SYNC};

/// Set for the process that runs one test in its namespaces.
const INSIDE: &str = "UNATTENDED_INSIDE";
/// A file system that only that process and its children see.
const FILES: &str = "/run";
/// The setting `rejuvenate` of the seeded run.
const PERIOD: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn seeded_mishaps_lose_nothing_and_every_guest_goes_on_being_replaced() {
    isolated(|| seeded::run(Duration::from_secs(60 * number("UNATTENDED_MINUTES").unwrap_or(0))));
}

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn a_server_that_was_paused_for_a_second_votes_again() {
    on_a_fresh_cluster(Mishap::Pause(Duration::from_secs(1)));
}

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn a_server_whose_link_was_cut_for_three_seconds_votes_again() {
    on_a_fresh_cluster(Mishap::CutLink(Duration::from_secs(3)));
}

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn a_follower_that_started_six_seconds_early_votes() {
    isolated(|| {
        let mut machines = install(None);
        machines[2].boot();
        machines[2].pid(Part::Guest);
        thread::sleep(Duration::from_secs(6));
        Site::serving(machines).finish();
    });
}

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn a_guest_that_hangs_is_replaced() {
    on_a_fresh_cluster(Mishap::Hang(Part::Guest));
}

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn a_host_agent_that_hangs_is_restarted() {
    on_a_fresh_cluster(Mishap::Hang(Part::Host));
}

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn two_machines_serve_after_all_have_lost_power() {
    on_a_fresh_cluster(Mishap::BlackoutAndOneStaysOff);
}

#[test]
#[ignore = "needs root, and takes minutes: .ci/unattended"]
fn a_lock_of_twenty_seconds_survives_the_slowest_disks() {
    isolated(|| {
        let mut site = Site::serving(install(None));
        site.slow_all_disks(SLOWEST_SYNC, SLOW_DISKS_LEASE, |clients| {
            clients::assert_new_lock_holds(SLOW_DISKS_LEASE);
            clients.assert_served();
        });
        site.finish();
    });
}

/// The mishap hits the follower that would lead last.
fn on_a_fresh_cluster(mishap: Mishap) {
    isolated(|| {
        let mut site = Site::serving(install(None));
        site.suffer(mishap, (site.health.sequencer + 2) % 3);
        site.finish();
    });
}

/// Three machines with a server each, and their clients.
struct Site {
    clients: Clients,
    machines: [Machine; 3],
    health: Health,
}

impl Site {
    /// Boots the machines that are off, starts the clients, and waits until all is healthy.
    fn serving(mut machines: [Machine; 3]) -> Site {
        machine::boot_all(machines.iter_mut().filter(|it| !it.is_on()));
        let start = Instant::now();
        let mut site = Site { clients: Clients::start(), machines, health: Health::default() };
        site.clients.take_lock(DEFAULT_LEASE);
        site.await_health(start);
        site
    }

    /// Waits until all servers that run are healthy, and the clients are served.
    fn await_health(&mut self, since: Instant) {
        let took = self.health.await_steady(&self.machines, since);
        self.clients.assert_served();
        say(&format!("healthy after {took:.0?}"));
    }

    fn turns(&self) -> [usize; 3] {
        self.machines.each_ref().map(Machine::turns_taken)
    }

    /// Waits until each guest has been replaced in its turn once more. A stall of the test's
    /// machine may cost it one turn.
    fn await_turns(&mut self, before: [usize; 3]) {
        let start = Instant::now();
        while self.turns().iter().zip(&before).any(|(now, before)| now == before) {
            let is_late = start.elapsed() > 2 * PERIOD + PATIENCE;
            assert!(!is_late, "a guest is not replaced: turns {before:?}, then {:?}", self.turns());
            let _ = self.health.next_look(&self.machines);
        }
        say(&format!("all had a turn within {:.0?}; so far {:?}", start.elapsed(), self.turns()));
        self.await_health(Instant::now());
    }

    fn finish(mut self) {
        self.clients.assert_lock_is_held();
        say(&format!("all {} answered writes are there", self.clients.assert_nothing_is_lost()));
    }
}

/// Makes a cluster with the commands of the manual. Its machines are off.
fn install(rejuvenate: Option<Duration>) -> [Machine; 3] {
    let addresses = [0, 1, 2].map(network::address).join(",");
    // The default would not fit their disks.
    let flags = format!("--capacity 512MiB {}", wall::flag());
    shell(&format!("./difato cluster init c --machines {addresses} {flags}"));
    shell(concat!(
        "cc -shared -fPIC -o slow.so '",
        env!("CARGO_MANIFEST_DIR"),
        "/tests/cluster/slow_disks.c'"
    ));
    network::make_switch();
    [0, 1, 2].map(|id| Machine::install(id, rejuvenate))
}

/// Runs the calling test again, in new namespaces. So its processes, mounts and networks end with
/// it, and its addresses are its own.
fn isolated(test: impl FnOnce()) {
    if env::var_os(INSIDE).is_some() {
        let program = env::var_os("DIFATO").unwrap_or(crate::DIFATO.into());
        // `cargo test` alone would skip this test, so no failure is to advise that command.
        print_reproduction_on_failure();
        drop(std::panic::take_hook());
        fs::copy(program, file("difato")).expect("DIFATO names a program");
        return test();
    }
    // The shell stays as the namespace's init, which collects orphans.
    let enter = format!("mount -t tmpfs files {FILES} && ip link set lo up && \"$0\" \"$@\"; exit");
    let status = Command::new("setpriv")
        .args("--pdeathsig KILL unshare --net --mount --pid --kill-child --mount-proc".split(' '))
        .args(["bash", "-c", &enter, path(&env::current_exe().unwrap())])
        .args(["--quiet", "--ignored", "--nocapture", "--exact", thread::current().name().unwrap()])
        .envs([(INSIDE, "1"), ("TMPDIR", FILES)])
        .status();
    let again = format!("UNATTENDED_SEED={} .ci/run unattended", seed());
    assert!(status.unwrap().success(), "it failed as shown above; reproduce: {again}");
}

fn file(name: &str) -> PathBuf {
    Path::new(FILES).join(name)
}

/// A command on the clients' machine.
fn difato(line: &str) -> CommandLine {
    CommandLine::new(path(&file("difato")), line.split(' ')).env("DIFATO_DIR", file("c"))
}

#[track_caller]
fn shell(script: &str) -> String {
    CommandLine::new("bash", ["-ec", &format!("cd {FILES}\n{script}")]).run().done()
}

fn seed() -> u64 {
    number("UNATTENDED_SEED").unwrap_or(1)
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is `{text}`, not a whole number")))
}

/// Prints a line with the time, as the logs have it, and the start of the test's name.
fn say(text: &str) {
    let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now());
    let thread = thread::current();
    println!("{now} {:24.24} {text}", thread.name().unwrap().trim_start_matches("unattended::"));
}
