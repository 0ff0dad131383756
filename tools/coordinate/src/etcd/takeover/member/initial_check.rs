//! etcd's initial check for corruption, which kubeadm switches on.
//!
//! A starting member opens its peer port, asks each peer for a hash, and only then answers. Members
//! that start together thus wait 7 s for each other. A closed port costs no time, so they start in
//! turn.

use std::net::{TcpStream, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use super::effective::Effective;
use crate::etcd::takeover::types::Found;

/// After this time, the next member starts in any case.
const MAX_TURN: Duration = Duration::from_secs(7);
/// The turn of a member that has no port for metrics.
const FIXED_TURN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn starts_in_turn(found: &Found) -> bool {
    let settings = Effective::recorded(found);
    settings.is_on("experimental-initial-corrupt-check")
        || settings.get("feature-gates").is_some_and(|it| it.contains("InitialCorruptCheck=true"))
}

/// How long the check can take if members start together all the same.
pub(super) fn longest_wait(found: &Found, peers: usize) -> Duration {
    if starts_in_turn(found) { MAX_TURN * peers as u32 } else { Duration::ZERO }
}

pub(super) fn await_end(found: &Found) {
    await_end_at(found, &Effective::recorded(found).urls("listen-metrics-urls"));
}

/// etcd opens its ports for metrics, `urls`, right after the check, also without a quorum.
pub(super) fn await_end_at(found: &Found, urls: &[String]) {
    if !starts_in_turn(found) {
        return;
    }
    let address = urls.iter().find_map(|url| url.split('/').nth(2)?.to_socket_addrs().ok()?.next());
    let Some(address) = address else { return thread::sleep(FIXED_TURN) };
    let start = Instant::now();
    while TcpStream::connect_timeout(&address, MAX_TURN).is_err() && start.elapsed() < MAX_TURN {
        thread::sleep(POLL_INTERVAL);
    }
}
