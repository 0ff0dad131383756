//! The switch, and the network namespaces at its ports. A port has the name of its namespace.

use std::thread::sleep;
use std::time::Duration;

use super::shell;

/// The test's own namespace is the clients' machine.
pub(super) fn make_switch() {
    shell(
        "ip link add switch address 02:00:00:00:01:00 up type bridge
         ip address add 192.0.2.100/24 dev switch",
    );
}

pub(super) fn address(number: usize) -> String {
    format!("192.0.2.{}", number + 1)
}

/// Makes a namespace with the address of that number.
pub(super) fn plug_in(port: &str, number: usize) {
    let address = address(number);
    shell(&format!(
        "ip netns add {port}
         ip link add {port} up master switch type veth peer name eth0 netns {port}
         ip -n {port} address add {address}/24 dev eth0
         ip -n {port} link set eth0 address 02:00:00:00:00:{number:02} up
         ip -n {port} link set lo up"
    ));
}

/// No packet passes the port.
pub(super) fn cut_off(port: &str, time: Duration) {
    shell(&format!("ip link set {port} nomaster"));
    sleep(time);
    shell(&format!("ip link set {port} master switch"));
}

/// The port carries 2 Mbit/s each way.
pub(super) fn slow_down(port: &str, time: Duration) {
    let both_ways = |verb, queue| {
        shell(&format!(
            "tc qdisc {verb} dev {port} root {queue}
             tc -n {port} qdisc {verb} dev eth0 root {queue}"
        ))
    };
    both_ways("add", "tbf rate 2mbit burst 16kb latency 200ms");
    sleep(time);
    both_ways("delete", "");
}
