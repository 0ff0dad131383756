//! Tests that the setup of `vm/network` and its systemd unit survives other firewalls, and other
//! programs that manage the same card.

use std::process::{Command, Stdio};

use testing::processes::command::Process;
use testing::processes::machines::{Machines, try_run, until};

use crate::firewall::{SERVER_1, network};
use crate::host::Host;

/// Runs the unit `difato-network` as systemd.service(5) describes, until killed. Unless the type is
/// `oneshot`, it watches the main process and restarts it according to `Restart=`.
const SYSTEMD: &str = r#"
unit() { sed -n "s|^$1=||p" vm/systemd/difato-network.service | sed "s|/usr/lib/difato/||"; }
while :; do
    ok=yes
    while read -r line; do eval "$line" || ok=; done < <(unit ExecStartPre)
    [[ -z $ok ]] || eval "$(unit ExecStart)" || ok=
    [[ $(unit Type) != oneshot || -z $ok ]] || exec sleep infinity
    while read -r line; do eval "$line"; done < <(unit ExecStopPost)
    [[ $(unit Restart) == always || -z $ok ]] || exec sleep infinity
    sleep "$(unit RestartSec)"
done"#;

/// Starts the unit of host 1.
fn start_unit(cluster: &Machines) -> Process {
    let space = format!("{}-h1", cluster.name);
    let script = format!("NETWORK_OPTIONS='{}'\n{SYSTEMD}", SERVER_1.join(" "));
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &space, "bash", "-c", &script]);
    command.current_dir(env!("CARGO_MANIFEST_DIR")).stdin(Stdio::null());
    Process::spawn(&mut command)
}

/// `systemctl start nftables` on Debian loads a file that begins with `flush ruleset`.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn the_unit_sets_its_rules_again_after_another_firewall_was_loaded() {
    let cluster = Machines::up(&["--no-guests"]);
    network(&cluster, "down");
    let _unit = start_unit(&cluster);
    let connected = || {
        let tables = cluster.inside("h1", &["nft", "list", "tables"]);
        let devices = cluster.inside("h1", &["ip", "-o", "link", "show"]);
        tables.matches(" difato\n").count() == 2 && devices.contains("difato-tap: <")
    };
    until("the unit has made the network", || connected().then_some(()));
    for _ in 0..2 {
        cluster.inside("h1", &["nft", "flush ruleset; add table inet filter"]);
        until("the unit has made it again", || connected().then_some(()));
        // The other firewall's rules are intact.
        assert!(cluster.inside("h1", &["nft", "list", "tables"]).contains("inet filter\n"));
    }
}

/// As systemd-networkd does with a card in a bridge that it does not know.
#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn a_machine_ends_when_its_bridge_loses_the_card() {
    let host = Host::new();
    host.program(
        "qemu-system-x86_64",
        "[ $1 = --version ] || exec sh -c 'echo a machine runs; exec sleep 60'",
    );
    let started = host.begin("start --accel tcg --console -");
    host.until_printed("a machine runs");
    host.cluster.inside("h1", &["ip", "link", "set", "payload", "nomaster"]);
    let said = started.join().unwrap();
    assert!(said.contains("its bridge or the firewall's rules"), "{said}");
    let said = host.run("start --accel tcg");
    assert!(said.contains("KeepMaster=yes"), "{said}");
    network(&host.cluster, "up");
    host.program("qemu-system-x86_64", "echo a machine runs");
    let said = host.run("start --accel tcg --console -");
    assert!(said.contains("a machine runs"), "{said}");
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn the_host_says_nothing_on_the_payload_network() {
    let cluster = Machines::up(&["--no-guests"]);
    for device in ["payload", "difato-tap", "difato-pay"] {
        let addresses = cluster.inside("h1", &["ip", "-o", "-6", "address", "show", device]);
        assert_eq!(addresses, "", "{device} has an address");
    }
    // Another program may turn IPv6 on again.
    let on = "echo 0 >/proc/sys/net/ipv6/conf/payload/disable_ipv6";
    cluster.inside("h1", &["bash", "-c", on]);
    until("the card has an address", || {
        let addresses = cluster.inside("h1", &["ip", "-o", "-6", "address", "show", "payload"]);
        (addresses.contains("fe80:") && !addresses.contains("tentative")).then_some(())
    });
    let space = format!("{}-h1", cluster.name);
    let send = "exec 3<>/dev/udp/ff02::1%payload/9 && echo hello >&3";
    let send = || try_run(&["ip", "netns", "exec", &space, "timeout", "5", "bash", "-c", send]);
    assert!(send().unwrap_err().contains("Operation not permitted"));
    cluster.inside("h1", &["nft", "flush", "ruleset"]);
    send().unwrap();
}
