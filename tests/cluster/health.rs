//! Tests that `difato status` and `cluster up` report a cluster's real health, and that a server
//! detects the loss of a client's machine.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use serde_json::Value;
use shared_registers::cluster::{Cluster as Description, Paths};
use shared_registers::ids::ServerId;
use shared_registers::layout::{read, stream_word};
use testing::processes::clients::{Caller, Traffic};
use testing::processes::command::{CommandOutput, Process, children_of};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, Role, counter, path, until};

use crate::monitoring::Web;
use crate::up::{interrupt, up};
use crate::{DIFATO, difato};

fn status(folder: &Folder, args: &[&str]) -> CommandOutput {
    folder.command("status", args)
}

/// Waits until the last line of `difato status` has these words, and returns the whole output.
pub(crate) fn await_verdict(folder: &Folder, words: &str) -> CommandOutput {
    let mut said = None;
    until(&format!("the verdict says `{words}`"), || {
        said.insert(status(folder, &[])).lines().last().is_some_and(|last| last.contains(words))
    });
    said.unwrap()
}

/// Waits until the log of a process has these words.
pub(crate) fn await_log(folder: &Folder, process: &str, words: &str) {
    until(&format!("{process} logs `{words}`"), || folder.log(process).contains(words));
}

/// The exit code and the last line say the same, with and without `--json`.
#[track_caller]
fn assert_orders_nothing(folder: &Folder, words: &[&str]) {
    let said = status(folder, &[]);
    assert_eq!(said.code, Some(1), "{said}");
    let last = said.lines().pop().unwrap_or_default().to_owned();
    assert!(last.starts_with("this cluster cannot order requests: "), "{said}");
    words.iter().for_each(|word| assert!(last.contains(word), "{word}: {said}"));
    let said = status(folder, &["--json"]);
    assert_eq!(said.code, Some(1), "{said}");
    assert!(said.stderr.contains("this cluster cannot order requests: "), "{said}");
    assert!(serde_json::from_str::<Vec<Value>>(&said.stdout).is_ok_and(|all| all.len() == 3));
}

#[track_caller]
fn assert_orders(folder: &Folder) {
    let said = status(folder, &[]);
    let last = said.lines().pop().unwrap_or_default();
    assert!(said.code == Some(0) && last.starts_with("this cluster orders requests"), "{said}");
    let said = status(folder, &["--json"]);
    assert_eq!(said.code, Some(0), "{said}");
    assert!(said.stderr.contains("this cluster orders requests"), "{said}");
}

#[test]
fn status_says_whether_the_cluster_can_order() {
    let mut cluster = Builder::new(DIFATO).start();
    assert_orders(&cluster.folder);
    Caller::new(&cluster.folder, 0).invoke("one");
    cluster.kill(Role::Guest, 0);
    assert_orders(&cluster.folder);
    // The others' hosts have lost their files, and wait for one that is gone.
    cluster.kill(Role::Host, 0);
    for id in [1, 2] {
        cluster.kill(Role::Host, id);
        cluster.kill(Role::Guest, id);
        fs::remove_dir_all(cluster.folder.paths().registers(ServerId(id))).unwrap();
    }
    let nobody = ["0 of 3 servers are active, but 2 are needed", "servers 0, 1, 2 do not answer"];
    assert_orders_nothing(&cluster.folder, &nobody);
    for role in [Role::Host, Role::Guest] {
        (1..=2).for_each(|id| cluster.start(role, id));
    }
    until("two servers answer", || cluster.query_status().iter().flatten().count() == 2);
    let waits = [
        "the hosts of servers 1, 2 are recovering and waiting for host",
        "(start host 0;",
        "does not answer",
    ];
    assert_orders_nothing(&cluster.folder, &waits);
}

#[test]
fn a_host_that_must_wait_names_the_absent_host_and_the_command() {
    let mut cluster = Builder::new(DIFATO).start();
    Caller::new(&cluster.folder, 0).invoke("one");
    for (role, id) in [(Role::Host, 2), (Role::Guest, 2), (Role::Host, 1)] {
        cluster.kill(role, id);
    }
    fs::remove_file(cluster.folder.paths().read_file(ServerId(1))).unwrap();
    cluster.start(Role::Host, 1);
    let folder = &cluster.folder;
    let words = "host 2 (start host 2; only if it is gone for good, run `difato retire --dir DIR \
                 --id 2`)";
    await_log(folder, "host-agent-1", &format!("waits for {words}"));
    let words = format!("server 1 is recovering and waiting for {words}");
    assert_eq!(await_verdict(folder, &words).code, Some(1));
    Web::start(folder, "dashboard").await_answer("/state.json", 200, &words);
    folder.command("retire", &["--id", "2", "--yes"]).done();
    await_verdict(folder, "this cluster orders requests");
}

#[test]
fn a_guest_that_no_longer_votes_is_not_healthy() {
    let mut cluster = Builder::new(DIFATO).start();
    let caller = Caller::new(&cluster.folder, 0);
    // Only one guest sees that the sequencer is slow. On a busy machine, a second one may leave the
    // term too, and then all vote again.
    let mut alone = 0;
    until("one guest has left its term alone", || {
        caller.invoke("before");
        let [sequencer, next, third] = [0, 1, 2].map(|steps| cluster.after_sequencer(steps));
        alone = next;
        [third, sequencer].into_iter().for_each(|id| cluster.pause(Role::Guest, id));
        std::thread::scope(|scope| {
            scope.spawn(|| caller.invoke("too late for one guest"));
            cluster.await_counter(alone, "term_left", 1);
            [sequencer, third].into_iter().for_each(|id| cluster.resume(Role::Guest, id));
        });
        cluster.await_delivered(alone, caller.invoke("after").order.0);
        cluster.counter(alone, "term_left") == 1
    });
    await_verdict(&cluster.folder, &format!("server {alone} does not vote (it has left its term"));
    let exporter = Web::start(&cluster.folder, "exporter");
    let healthy = format!("difato_server_healthy{{server=\"{alone}\"}}");
    exporter.await_metric(&healthy, |value| value == 0.0);
    let sequencer = cluster.sequencer();
    cluster.kill(Role::Guest, sequencer);
    caller.invoke("under the next sequencer");
    exporter.await_metric(&healthy, |value| value == 1.0);

    // The others miss the votes of a guest that says nothing about it.
    for id in cluster.ids().filter(|id| *id != sequencer) {
        cluster.await_status(id, "misses one vote", |s| counter(s, "not_voting") == 1 << sequencer);
    }
    cluster.restart(Role::Guest, sequencer);
    for id in cluster.ids() {
        cluster.await_status(id, "misses no vote", |s| counter(s, "not_voting") == 0);
    }
}

/// Gives a server its own folder, as on a separate machine, with wrong addresses for the other
/// hosts.
fn alone(dir: &std::path::Path, id: u16) -> std::path::PathBuf {
    let own = dir.with_file_name(format!("server-{id}"));
    let copied = Command::new("cp").arg("-r").args([dir, &own]).status().unwrap();
    assert!(copied.success());
    let file = Paths::new(&own).cluster_toml();
    let mut text = fs::read_to_string(&file).unwrap();
    let cluster = Description::parse(&text).unwrap();
    for (other, server) in cluster.servers.iter().enumerate().filter(|(k, _)| *k != usize::from(id))
    {
        let nobody = format!("{}:{}", server.trusted.ip(), 9_000 + other);
        text = text.replace(&server.trusted.to_string(), &nobody);
    }
    fs::write(file, text).unwrap();
    own
}

#[test]
fn servers_that_cannot_reach_each_other_are_no_cluster_that_works() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let mut children = Vec::new();
    for id in 0..3 {
        let own = alone(&folder.dir, id);
        for role in ["host-agent", "guest-replica"] {
            let mut command = Command::new(DIFATO);
            command.args([role, "--dir", path(&own), "--id", &id.to_string()]);
            command.args(["--supervised-by", &std::process::id().to_string()]);
            command.stdout(Stdio::null()).stderr(Stdio::null());
            children.push(Process::spawn(&mut command));
        }
    }
    until("all servers answer", || folder.query_status().iter().all(Result::is_ok));
    let words = ["are connected with each other", "servers 0, 1, 2 reach no other"];
    assert_orders_nothing(&folder, &words);
}

fn signal(up: i32, role: &str, ids: &[&str], signal: Signal) {
    for (pid, args) in children_of(up) {
        let is_one = |id: &&str| args.contains(role) && args.contains(&format!("--id {id}"));
        if ids.iter().any(is_one) {
            kill(Pid::from_raw(pid), signal).unwrap();
        }
    }
}

#[test]
fn up_says_when_the_cluster_no_longer_works_and_when_it_does_again() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let running = up(&folder);
    signal(running.pid(), "guest-replica", &["1", "2"], Signal::SIGSTOP);
    until("it says that the cluster does not work", || {
        let said = running.stderr();
        said.contains(
            "this cluster cannot order requests: 1 of 3 servers are active, but 2 are needed",
        )
    });
    signal(running.pid(), "guest-replica", &["1", "2"], Signal::SIGCONT);
    until("it says that it works", || running.stdout().matches("up and serving").count() == 2);
    assert_eq!(folder.command("send", &["--client", "0", "one"]).done(), "1\n");
    interrupt(running);
}

#[test]
fn a_host_agent_that_stands_still_is_not_at_work() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let running = up(&folder);
    // Guests still answer while their host agents are suspended.
    signal(running.pid(), "host-agent", &["1", "2"], Signal::SIGSTOP);
    let words = ["the host agents of servers 1, 2 are stalled"];
    // Each guest notices by itself, one sooner than the other.
    until("status says so", || {
        let said = status(&folder, &[]);
        words.iter().all(|word| said.stdout.contains(word))
    });
    assert_orders_nothing(&folder, &words);
    until("up says so", || running.stderr().contains(words[0]));
    signal(running.pid(), "host-agent", &["1", "2"], Signal::SIGCONT);
    until("up says that it works", || running.stdout().matches("up and serving").count() == 2);
    assert_orders(&folder);
    assert_eq!(folder.command("send", &["--client", "0", "one"]).done(), "1\n");
    interrupt(running);
}

/// Simulates a power failure of the shared machine under load. The disk has no copy of the last
/// records of server 2, but has later records of the others.
fn lose_power(folder: &Folder) {
    let cluster = Description::load(&folder.paths()).unwrap();
    let lost = ServerId(2);
    for id in ServerId::all(3) {
        let file = OpenOptions::new().read(true).write(true).open(folder.paths().read_file(id));
        let file = file.unwrap();
        let word = |index: usize| {
            let mut bytes = [0; 8];
            file.read_exact_at(&mut bytes, 8 * index as u64).unwrap();
            u64::from_le_bytes(bytes)
        };
        let ring = cluster.geometry(id).stream_ring(lost);
        let end = word(stream_word(lost, read::COPIED_AT)) % ring.bytes;
        let from = end.saturating_sub(8 << 10);
        file.write_all_at(&vec![0; (end - from) as usize], 8 * ring.base as u64 + from).unwrap();
        file.write_all_at(&[0x55; 8], 8 * read::BOOT as u64).unwrap();
    }
}

#[test]
fn after_a_power_failure_of_all_servers_the_cluster_goes_on_by_itself() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let running = up(&folder);
    let mut traffic = Traffic::start_large(&folder, 0, 8, 0);
    traffic.await_more(300);
    running.kill_with_children();
    drop(traffic);
    lose_power(&folder);

    let running = up(&folder);
    let sent = folder.command("send", &["--client", "1", "hello"]);
    assert_eq!(sent.code, Some(0), "it does not serve: {sent}");
    interrupt(running);
}

/// A network namespace with one end of a veth pair.
struct Machine(String);

impl Machine {
    fn run(&self, command: &[&str]) {
        ip(&[&["netns", "exec", &self.0], command].concat());
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.0, program]);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        command
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "delete", &self.0]).status();
    }
}

fn ip(args: &[&str]) {
    assert!(Command::new("ip").args(args).status().unwrap().success(), "ip {args:?}");
}

fn machines(names: [&str; 2]) -> [Machine; 2] {
    let [one, other] = names.map(|name| {
        let name = format!("difato-{}-{name}", std::process::id());
        ip(&["netns", "add", &name]);
        Machine(name)
    });
    let cable = ["link", "add", "cable", "netns", &one.0, "type", "veth", "peer", "cable", "netns"];
    ip(&[&cable[..], &[&other.0]].concat());
    for (machine, address) in [(&one, "10.9.0.1/24"), (&other, "10.9.0.2/24")] {
        machine.run(&["ip", "link", "set", "lo", "up"]);
        machine.run(&["ip", "address", "add", address, "dev", "cable"]);
        machine.run(&["ip", "link", "set", "cable", "up"]);
    }
    [one, other]
}

#[test]
#[ignore = "needs root, namespaces and ip: .ci/run privileged"]
fn a_client_whose_machine_vanished_does_not_keep_its_place() {
    assert!(geteuid().is_root(), "this test needs root");
    let _permit = Permit::wait();
    let [servers, client] = machines(["servers", "client"]);
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("c");
    let payload = "10.9.0.1:7001,10.9.0.1:7002,10.9.0.1:7003";
    let trusted = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";
    let addresses = ["--payload", payload, "--trusted", trusted];
    difato(["cluster", "init", path(&dir), "--application", "log"]).args(addresses).run().done();
    let connections = || {
        let mut asked = servers.command(DIFATO);
        let said = asked.args(["status", "--json", "--dir", path(&dir)]).output().unwrap();
        let all: Vec<Value> = serde_json::from_slice(&said.stdout).ok()?;
        // One connection belongs to the status query.
        all.iter()
            .map(|server| server["counters"]["connections"].as_u64())
            .collect::<Option<Vec<_>>>()
    };
    let up = ["cluster", "up", path(&dir)];
    let _up = Process::spawn(servers.command(DIFATO).args(up).stdout(Stdio::null()));
    until("all servers answer", || connections().is_some_and(|all| all == [1, 1, 1]));
    let listen = ["listen", "--client", "1", "--dir", path(&dir)];
    let _listening = Process::spawn(client.command(DIFATO).args(listen).stdout(Stdio::piped()));
    until("the client is connected", || connections().is_some_and(|all| all == [2, 2, 2]));
    client.run(&["ip", "link", "set", "cable", "down"]);
    until("the servers have noticed", || connections().is_some_and(|all| all == [1, 1, 1]));
}

#[test]
#[ignore = "needs root, namespaces and ip: .ci/run privileged"]
fn a_server_whose_machine_vanished_is_missed_and_found_again() {
    assert!(geteuid().is_root(), "this test needs root");
    let _permit = Permit::wait();
    let [two, one] = machines(["two", "one"]);
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("c");
    let addresses = |port| format!("10.9.0.1:{port},10.9.0.1:{},10.9.0.2:{port}", port + 1);
    let (trusted, payload) = (addresses(7001), addresses(7011));
    let init = difato(["cluster", "init", path(&dir), "--trusted", &trusted]);
    init.args(["--payload", &payload, "--application", "log"]).run().done();
    let mut all = Vec::new();
    for (machine, id) in [(&two, "0"), (&two, "1"), (&one, "2")] {
        for role in ["host-agent", "guest-replica"] {
            let mut command = machine.command(DIFATO);
            command.args([role, "--dir", path(&dir), "--id", id]).stdout(Stdio::null());
            all.push(Process::spawn(&mut command));
        }
    }
    let connected = || {
        let mut asked = two.command(DIFATO);
        let said = asked.args(["status", "--json", "--dir", path(&dir)]).output().unwrap();
        let all: Vec<Value> = serde_json::from_slice(&said.stdout).unwrap_or_default();
        let connected = all.iter().map(|server| server["counters"]["host_connected_to"].as_u64());
        (said.status.code(), connected.collect::<Vec<_>>())
    };
    let whole = (Some(0), vec![Some(0b110), Some(0b101), Some(0b011)]);
    until("all are connected", || connected() == whole);
    two.run(&["ip", "link", "set", "cable", "down"]);
    let alone = (Some(0), vec![Some(0b010), Some(0b001), None]);
    until("two go on, and miss the third", || connected() == alone);
    two.run(&["ip", "link", "set", "cable", "up"]);
    until("all are connected again", || connected() == whole);
}
