//! Tests an attacker with root in the VM of guest 2 (`tests/vm/intruder`). If the kernel supports
//! it, the trusted network is a VLAN on each host's only card. Then only the host's firewall stops
//! the attacker.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::sync::atomic::Ordering;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use protocol::guest::registers::{GuestRegisters, Next};
use shared_registers::cluster::{Cluster as Description, Paths};
use shared_registers::host_side::Counter;
use shared_registers::ids::{ServerId, Term};
use shared_registers::layout::{DropReason, read};
use shared_registers::record::Body;
use shared_registers::words::{MappedReadOnly, VecWords, Words};
use testing::processes::machines::{Machines, intruder_image, run, try_run, until};

const BROKEN_IN: u16 = 2;
const TAG: &str = "42";
/// The intruder sends each frame about five times a second.
const LISTEN_SECONDS: &str = "4";

#[test]
#[ignore = "needs root, QEMU, vm/build-image and tests/vm/build-intruder: see tests/vm/main.rs"]
fn who_owns_a_machine_owns_no_more() {
    let one_card = ["--no-guests", "--one-nic", TAG];
    let cluster = if vlans() {
        Machines::up(&one_card)
    } else {
        testing::not_checked("the trusted network as a VLAN (this kernel makes no VLAN devices)");
        Machines::up(&one_card[..1])
    };
    cluster.script("start-guest", &["0"]);
    cluster.script("start-guest", &["1"]);
    (0..2).for_each(|server| cluster.until_active(server, 0));
    // Records for the intruder to overwrite.
    assert_eq!(cluster.send("0", &["one", "two", "three"]), [1, 2, 3]);
    let before = rings(&cluster, BROKEN_IN);
    let image = intruder_image();
    let image = image.to_str().unwrap();
    cluster.script("start-guest", &["2", "--image", image, "--init", "/intruder"]);

    registers(&cluster, &before);
    network(&cluster);
    // Two servers are enough, whatever the third does.
    assert_eq!(cluster.send("1", &["four", "five"]), [4, 5]);
    (0..2).for_each(|server| cluster.until_active(server, 5));
    without_rules(&cluster);
}

/// Whether this kernel makes VLAN devices: tried in a network namespace of its own.
fn vlans() -> bool {
    // Without `name`, `ip` would take a short name for the abbreviation of a keyword.
    let script = "ip link add name card type veth peer name other && \
                  ip link add link card name tagged type vlan id 5";
    try_run(&["unshare", "--net", "sh", "-c", script]).is_ok()
}

/// Checks the attacks on the register files.
fn registers(cluster: &Machines, before: &[u64]) {
    let said = until("the intruder is done with the registers", || {
        let said = cluster.log("guest-2.log");
        assert!(!said.contains("intruder: failed"), "{said}");
        said.contains("intruder: done with the registers").then_some(said)
    });
    // No other guest's memory is there, and the read file's cannot be written.
    assert!(said.contains("intruder: 2 devices of shared memory"), "{said}");
    assert!(said.contains("intruder: 0 of "), "{said}");
    // The VM has one copy of its keys, enough file descriptors, and cached shared memory.
    for found in ["0 folders of keys besides", "may open 1048576 files", "devices is of type 6"] {
        assert!(said.contains(found), "{found}: {said}");
    }
    assert_eq!(rings(cluster, BROKEN_IN), before, "the read file has changed");

    permissions(cluster);

    // Garbage is dropped and counted.
    let counters = attach(cluster, BROKEN_IN).counters();
    assert!(counters[Counter::dropped(DropReason::Framing)] >= 1, "{counters:?}");
    assert!(counters[Counter::BadHead as usize] >= 1, "{counters:?}");

    // On every host, the attacker's records are only in its own stream and carry its own id.
    for host in 0..3 {
        let its_own = (ServerId(BROKEN_IN), ServerId(BROKEN_IN));
        let found = until("its record is everywhere", || {
            let found = changes(cluster, host);
            found.contains(&its_own).then_some(found)
        });
        assert_eq!(found.iter().filter(|one| **one == its_own).count(), 1, "host {host}");
        assert!(found.iter().all(|(stream, writer)| stream == writer), "host {host}: {found:?}");
    }
}

/// An attacker who escapes the VM is QEMU's user (60600 + I for guest I) and gains no access.
fn permissions(cluster: &Machines) {
    let folder = paths(cluster, BROKEN_IN).registers(ServerId(BROKEN_IN));
    let may = |user: &str, what: &str, file: &str| {
        let file = folder.join(file);
        let as_user = ["setpriv", "--reuid", user, "--regid", user, "--clear-groups", "test"];
        try_run(&[&as_user[..], &[what, file.to_str().unwrap()]].concat()).is_ok()
    };
    assert!(may("60602", "-w", "write") && may("60602", "-r", "read"));
    assert!(!may("60602", "-w", "read"), "its QEMU can write the read file");
    assert!(!may("60600", "-r", "read") && !may("60600", "-w", "write"), "another guest's can");
}

/// As that user it can open no connection, though its process is in its host's network namespace.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn who_breaks_out_of_its_machine_reaches_no_network() {
    let cluster = Machines::up(&["--no-guests"]);
    let reaches = |user: &str| {
        let space = format!("{}-h2", cluster.name);
        let as_user = ["setpriv", "--reuid", user, "--regid", user, "--clear-groups"];
        // The host agent of server 0, on the trusted network.
        let connect = ["timeout", "2", "bash", "-c", "exec 3<>/dev/tcp/10.99.2.1/7000"];
        try_run(&[&["ip", "netns", "exec", &space], &as_user[..], &connect].concat()).is_ok()
    };
    until("another user reaches another host", || reaches("60642").then_some(()));
    assert!(!reaches("60602"), "its QEMU's user does");
    let dropped = cluster.inside("h2", &["nft", "list", "counters"]);
    let (_, rest) = dropped.split_once("counter of_qemu {").unwrap();
    assert_ne!(rest.split_whitespace().nth(1), Some("0"), "{dropped}");
}

/// Checks which of the attacker's frames left its host, and which frames it received.
fn network(cluster: &Machines) {
    let others = || {
        let said = cluster.log("guest-2.log");
        let last = said.lines().rev().find_map(|line| {
            let words: Vec<_> = line.strip_prefix("intruder: heard ")?.split(' ').collect();
            Some((words[0].parse::<u64>().unwrap(), words[4].parse::<u64>().unwrap()))
        });
        last.filter(|(frames, _)| *frames > 0)
    };
    let heard = escaped_frames(cluster);
    for (kind, count) in &heard {
        let may_pass = kind == "allowed";
        assert_eq!(*count > 0, may_pass, "{kind} came {count} times: {heard:?}");
    }
    let dropped = cluster.inside("h2", &["nft", "list", "counters"]);
    for counter in ["foreign_mac", "foreign_address", "tagged", "to_trusted", "not_ip"] {
        let (_, rest) = dropped.split_once(&format!("counter {counter} {{")).unwrap();
        let packets = rest.split_whitespace().nth(1).unwrap();
        assert!(packets.parse::<u64>().unwrap() > 0, "{counter}: {dropped}");
    }
    // Its host's bridge has not learned that another guest is behind its card.
    let known = cluster.inside("h2", &["bridge", "fdb", "show", "br", "difato-pay"]);
    assert!(
        !known.lines().any(|line| line.contains("02:d1:fa:70:00:00") && line.contains("tap")),
        "{known}"
    );
    // It receives the clients' ARP requests, but nothing from the hosts.
    let (frames, secret) = until("the intruder hears others", || {
        cluster.status();
        others()
    });
    assert_eq!(secret, 0, "it heard {frames} frames");
}

/// Shows that the isolation depends on the firewall rules. While the VM's runner is suspended,
/// frames escape without the rules. Once resumed, the runner must detect that they are missing.
fn without_rules(cluster: &Machines) {
    let runner = runner(cluster);
    kill(runner, Signal::SIGSTOP).unwrap();
    cluster.inside("h2", &["nft", "flush", "ruleset"]);
    let heard = escaped_frames(cluster);
    let stopped: Vec<_> = heard.iter().filter(|(_, count)| **count == 0).collect();
    // Bridges never pass this one on.
    assert!(stopped.iter().all(|(kind, _)| *kind == "bridge-poison"), "{stopped:?}");
    kill(runner, Signal::SIGCONT).unwrap();
    until("its machine has ended", || {
        cluster.log("run-guest-2.log").contains("have changed; restore them").then_some(())
    });
    let heard = escaped_frames(cluster);
    assert!(heard.values().all(|count| *count == 0), "{heard:?}");
}

/// The process that runs the machine of the broken-in guest: QEMU's parent.
fn runner(cluster: &Machines) -> Pid {
    let space = format!("{}-h{BROKEN_IN}", cluster.name);
    let processes = run(&["ip", "netns", "pids", &space]);
    let parent = |process: &str| {
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        let value = |key| status.lines().find_map(|line| line.strip_prefix(key)).map(str::trim);
        // The kernel truncates process names.
        value("Name:")?.starts_with("qemu-system").then(|| value("PPid:")?.parse().ok())?
    };
    Pid::from_raw(processes.lines().find_map(parent).expect("a machine runs"))
}

/// How many of the intruder's frames of each kind come out of its host's card.
fn escaped_frames(cluster: &Machines) -> BTreeMap<String, u64> {
    let program = intruder_image().join("vm-intruder");
    let listen = [program.to_str().unwrap(), "listen", "p2", LISTEN_SECONDS];
    let said = cluster.inside("net", &listen);
    let counts = said.lines().filter_map(|line| line.split_once(' '));
    let heard: BTreeMap<_, _> =
        counts.map(|(kind, count)| (kind.to_owned(), count.parse().unwrap())).collect();
    assert_eq!(heard.len(), 16, "{said}");
    heard
}

fn paths(cluster: &Machines, host: u16) -> Paths {
    Paths::new(cluster.dir().join("hosts").join(host.to_string()))
}

fn read_file(cluster: &Machines, host: u16) -> MappedReadOnly {
    let file = File::open(paths(cluster, host).read_file(ServerId(host))).unwrap();
    MappedReadOnly::map(&file).unwrap()
}

/// What a guest of `host` would read.
fn attach(cluster: &Machines, host: u16) -> GuestRegisters<MappedReadOnly, VecWords> {
    let geometry = Description::load(&paths(cluster, host)).unwrap().geometry(ServerId(host));
    let write = VecWords::new(geometry.write_file_bytes() as usize / 8);
    GuestRegisters::attach(geometry, read_file(cluster, host), write).unwrap()
}

/// The words of a read file that must not change: the host's identity and the first records.
fn rings(cluster: &Machines, host: u16) -> Vec<u64> {
    let words = read_file(cluster, host);
    let registers = attach(cluster, host);
    let geometry = registers.geometry();
    let identity = read::MAGIC..read::INCARNATION + 1;
    // The proposals of server 0, from the first on. Its beats follow them.
    let start = geometry.stream_ring(ServerId(0)).base;
    identity.chain(start..start + 32).map(|word| words.load(word, Ordering::SeqCst)).collect()
}

/// The stream and the stamped writer of each CHANGE on a host.
fn changes(cluster: &Machines, host: u16) -> Vec<(ServerId, ServerId)> {
    let mut registers = attach(cluster, host);
    let mut found = Vec::new();
    for stream in ServerId::all(3) {
        while let Next::Record(record) = registers.next(stream) {
            if let Ok(Body::Change(change)) = Body::decode(record.body, 3) {
                assert_eq!(change.term, Term(0));
                found.push((stream, record.stamp.writer));
            }
            registers.advance(stream);
        }
    }
    found
}
