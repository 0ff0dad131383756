//! Tests that a process waits while another repairs its files, and logs what it waits for.

use std::fs::{self, OpenOptions};
use std::net::TcpListener;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};

use shared_registers::cluster::{Cluster as Description, Paths};
use shared_registers::ids::ServerId;
use shared_registers::record::HEADER_BYTES;

use crate::DIFATO;
use crate::rejoin::assert_needed;
use testing::processes::clients::Caller;
use testing::processes::command::runs;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Cluster, Role, path, until};

use crate::up::{interrupt, up};

/// The server that has the trouble.
const VICTIM: u16 = 1;

fn log(paths: &Paths, role: &str) -> String {
    let log = paths.logs().join(format!("{role}-{VICTIM}.log"));
    fs::read_to_string(log).unwrap_or_default()
}

fn await_guest_log(cluster: &Cluster, what: &str) {
    until(&format!("guest {VICTIM} says: {what}"), || {
        log(&cluster.folder.paths(), "guest-replica").contains(what)
    });
}

fn cut_short(paths: &Paths, bytes: u64) {
    let file = OpenOptions::new().write(true).open(paths.read_file(ServerId(VICTIM))).unwrap();
    file.set_len(bytes).unwrap();
}

/// A cluster that has ordered something, and in which server [`VICTIM`] is not the sequencer.
fn active_cluster() -> (Cluster, Caller, Vec<u64>) {
    let cluster = Builder::new(DIFATO).start();
    let caller = Caller::new(&cluster.folder, 0);
    let orders = caller.invoke_all("before", 20);
    assert_ne!(cluster.sequencer(), VICTIM, "nothing has gone wrong yet");
    (cluster, caller, orders)
}

/// The file is truncated before, within or just after its header, or where the guest cannot notice.
#[test]
fn a_guest_waits_while_its_host_agent_mends_a_file_that_was_cut_short() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("log").init();
    let send = |word: &str| folder.command("send", &["--client", "0", word]).done();
    let running = up(&folder);
    assert_eq!(send("first"), "1\n");
    interrupt(running);
    for (round, bytes) in
        [0, 1, 100, 2048, 4096, 100_000, 100_000, 20_000_000].into_iter().enumerate()
    {
        cut_short(&folder.paths(), bytes);
        let running = up(&folder);
        assert_eq!(send("next"), format!("{}\n", round + 2), "cut to {bytes} bytes");
        interrupt(running);
    }
    let ended = log(&folder.paths(), "guest").matches("difato:").count();
    assert_eq!(ended, 0, "{}", log(&folder.paths(), "guest"));
}

#[test]
fn a_guest_outlives_a_file_that_is_cut_short_under_it() {
    let (mut cluster, caller, mut orders) = active_cluster();
    let pid = cluster.pid(Role::Guest, VICTIM);
    cluster.kill(Role::Host, VICTIM);
    cut_short(&cluster.folder.paths(), 0);
    await_guest_log(&cluster, "was cut short, or its disk is full or broken");
    await_guest_log(&cluster, "to create or repair the register file");
    orders.extend(caller.invoke_all("meanwhile", 20));
    assert!(runs(pid));
    cluster.restart(Role::Host, VICTIM);
    assert_needed(cluster, &caller, VICTIM, &mut orders);
}

#[test]
fn a_guest_outlives_a_host_agent_that_is_killed_again_and_again_while_it_recovers() {
    let (mut cluster, caller, mut orders) = active_cluster();
    cluster.kill(Role::Guest, VICTIM);
    cluster.kill(Role::Host, VICTIM);
    cluster.start(Role::Guest, VICTIM);
    await_guest_log(&cluster, "which is not running; start it");
    for round in 0..12 {
        if round % 3 == 0 {
            cut_short(&cluster.folder.paths(), 5000 * round);
        }
        cluster.start(Role::Host, VICTIM);
        until("the host agent listens", || {
            log(&cluster.folder.paths(), "host-agent").matches("started: listens").count() as u64
                > round
        });
        cluster.kill(Role::Host, VICTIM);
    }
    orders.extend(caller.invoke_all("meanwhile", 20));
    cluster.restart(Role::Host, VICTIM);
    assert_needed(cluster, &caller, VICTIM, &mut orders);
}

#[test]
fn a_guest_that_finds_a_damaged_record_waits_until_its_host_agent_has_mended_it() {
    let (mut cluster, caller, mut orders) = active_cluster();
    cluster.kill(Role::Guest, VICTIM);
    let file = cluster.folder.paths().read_file(ServerId(VICTIM));
    let file = OpenOptions::new().read(true).write(true).open(file).unwrap();
    let ring = cluster.description.geometry(ServerId(VICTIM)).stream_ring(ServerId(0));
    // The stamp of the first record of server 0. The host agent checked it long ago.
    let at = 8 * ring.base as u64 + HEADER_BYTES as u64;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], at).unwrap();
    cluster.start(Role::Guest, VICTIM);
    await_guest_log(&cluster, "holds a damaged record of stream 0; restart its host agent");
    orders.extend(caller.invoke_all("meanwhile", 20));
    let said = cluster.status(VICTIM);
    assert!(said.catching_up.is_some(), "it does not act on half of what was said: {said:?}");
    cluster.kill(Role::Host, VICTIM);
    cluster.restart(Role::Host, VICTIM);
    assert_needed(cluster, &caller, VICTIM, &mut orders);
}

#[test]
fn a_guest_says_that_a_file_is_another_clusters_and_goes_on_when_it_is_replaced() {
    let (mut cluster, caller, mut orders) = active_cluster();
    for role in [Role::Guest, Role::Host] {
        cluster.kill(role, VICTIM);
    }
    let registers = cluster.folder.paths().registers(ServerId(VICTIM));
    // Another server's files are as wrong as another cluster's.
    let others = cluster.folder.paths().read_file(ServerId(2));
    fs::copy(others, cluster.folder.paths().read_file(ServerId(VICTIM))).unwrap();
    cluster.start(Role::Guest, VICTIM);
    await_guest_log(&cluster, "belongs to another server, cluster or configuration");
    cluster.start(Role::Host, VICTIM);
    cluster.reap(Role::Host, VICTIM);
    orders.extend(caller.invoke_all("meanwhile", 20));
    // One server's files are recovered from the other servers.
    fs::remove_dir_all(registers).unwrap();
    cluster.restart(Role::Host, VICTIM);
    assert_needed(cluster, &caller, VICTIM, &mut orders);
}

#[test]
fn a_guest_waits_for_its_port_until_the_one_before_it_has_ended() {
    let (mut cluster, caller, mut orders) = active_cluster();
    cluster.kill(Role::Guest, VICTIM);
    let address = cluster.description.servers[usize::from(VICTIM)].payload;
    let taken = TcpListener::bind(address).unwrap();
    cluster.start(Role::Guest, VICTIM);
    await_guest_log(&cluster, &format!("{address} is in use; waiting"));
    drop(taken);
    orders.extend(caller.invoke_all("meanwhile", 20));
    assert_needed(cluster, &caller, VICTIM, &mut orders);
}

#[test]
fn a_file_where_snapshots_belong_is_named() {
    let folder = Builder::new(DIFATO).init();
    let snapshots = folder.paths().snapshots(ServerId(VICTIM));
    fs::create_dir(snapshots.parent().unwrap()).unwrap();
    fs::write(&snapshots, "mine").unwrap();
    let said = folder.command("guest-replica", &["--id", "1"]);
    assert_eq!(said.code, Some(2), "{said}");
    assert!(said.stderr.contains("cannot keep snapshots in"), "{said}");
    assert!(said.stderr.contains("If it is not a folder, move it away"), "{said}");
    assert_eq!(fs::read(&snapshots).unwrap(), b"mine");
}

/// Runs both processes of server 1 in a network namespace. Their addresses appear once the file
/// `up` exists. They exit with this shell, which has a timeout in case the test is killed.
const LATE_ADDRESS: &str = "\
    ip link set lo up
    for role in host-agent guest-replica; do
        \"$1\" $role --dir \"$2\" --id 1 --supervised-by $$ &
    done
    for _ in $(seq 2000); do
        [ -e \"$2\" ] || exit
        [ -e \"$2/up\" ] && ip address add 10.99.7.1/32 dev lo 2>/dev/null
        sleep 0.05
    done";

/// Runs a shell script as root in a new network namespace. The shell exits with this process's
/// child.
fn in_network(script: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--kill-child", "sh", "-c", script, "sh"]);
    command
}

#[test]
#[ignore = "needs namespaces and ip: .ci/run privileged"]
fn a_server_waits_for_an_address_that_its_machine_does_not_have_yet() {
    let mut server = in_network(LATE_ADDRESS);
    let folder = Builder::new(DIFATO).init();
    let toml = folder.paths().cluster_toml();
    let text = fs::read_to_string(&toml).unwrap();
    let addresses = Description::parse(&text).unwrap().servers[usize::from(VICTIM)];
    let text = text.replace(&addresses.payload.to_string(), "10.99.7.1:4000");
    fs::write(&toml, text.replace(&addresses.trusted.to_string(), "10.99.7.1:4001")).unwrap();
    let said = folder.beside().join("said");
    server.args([DIFATO, path(&folder.dir)]).stderr(fs::File::create(&said).unwrap());
    let mut server = server.spawn().unwrap();
    let says = |what: &str| {
        until(&format!("it says: {what}"), || fs::read_to_string(&said).unwrap().contains(what));
    };
    says("this machine does not have the address of 10.99.7.1:4000 yet");
    says("host agent 1 cannot listen on 10.99.7.1:4001");
    fs::write(folder.dir.join("up"), "").unwrap();
    says("host agent 1 started: listens on 10.99.7.1:4001");
    says("connected to the host agent");
    server.kill().unwrap();
    server.wait().unwrap();
}

/// `cluster up` until there is a file `stop` in the folder, or no folder, or time is up.
const UP: &str = "\
    ip link set lo up
    \"$1\" cluster up \"$2\" & up=$!
    for _ in $(seq 2000); do
        [ -e \"$2/cluster.toml\" ] && [ ! -e \"$2/stop\" ] || break
        sleep 0.05
    done
    kill $up; wait $up";

#[test]
#[ignore = "needs namespaces and ip: .ci/run privileged"]
fn up_says_what_a_server_waits_for() {
    let mut up = in_network(UP);
    let folder = Builder::new(DIFATO).init();
    let toml = folder.paths().cluster_toml();
    let text = fs::read_to_string(&toml).unwrap();
    let trusted = Description::parse(&text).unwrap().servers[usize::from(VICTIM)].trusted;
    fs::write(&toml, text.replace(&trusted.to_string(), "10.99.7.1:4001")).unwrap();
    let said = folder.beside().join("said");
    up.args([DIFATO, path(&folder.dir)]).stdout(Stdio::null());
    let mut up = up.stderr(fs::File::create(&said).unwrap()).spawn().unwrap();
    until("it says so", || {
        let said = fs::read_to_string(&said).unwrap();
        said.contains("host agent 1 cannot listen on 10.99.7.1:4001") && said.contains("server 1")
    });
    fs::write(folder.dir.join("stop"), "").unwrap();
    assert_eq!(up.wait().unwrap().code(), Some(0));
}
