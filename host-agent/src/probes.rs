//! Finds out which peers (the other hosts) run, while a starting host waits for them to confirm
//! that its file is up to date (R13). The host waits longer for a peer that runs, because that peer
//! may be the only one with its lost records. Probes never block, and only choose that time-out.
//!
//! Only the host with the higher id dials, so a missing link says nothing about such a peer: it may
//! be down, or its next dial may be seconds away. A TCP connection to the peer's port tells the two
//! cases apart. The probe sends no byte and closes at once, which hosts of all releases ignore.
//!
//! `docs/internals/protocol` has the rules that labels such as R13 name, and a glossary.

use std::net::TcpStream;

use shared_registers::ids::{Micros, ServerId};

use crate::limits::{MAX_PROBES_PER_PEER, PROBE_MS, PROBE_TIMEOUT_MS};
use crate::net::{MappedHost, Net};

/// The probes of a starting host.
#[derive(Default)]
pub(crate) struct Probes {
    /// The connections that TCP has neither completed nor given up, oldest first.
    pending: Vec<Probe>,
    next_round_at: Micros,
}

struct Probe {
    peer: ServerId,
    socket: TcpStream,
    deadline: Micros,
}

impl Probes {
    /// Makes the next poll probe at once. Call this when a peer's address becomes known.
    pub(crate) fn begin_round_now(&mut self) {
        self.next_round_at = Micros(0);
    }

    /// Begins the next round if it is due, and tells the host the results of finished probes.
    pub(crate) fn poll(&mut self, now: Micros, host: &mut MappedHost, net: &Net) {
        if !host.is_unconfirmed() {
            return self.pending.clear();
        }
        if now >= self.next_round_at {
            self.next_round_at = now.plus(Micros::from_ms(PROBE_MS));
            for peer in host.unanswered_peers().collect::<Vec<_>>() {
                match net.connect_to(peer) {
                    Ok(socket) => self.add(peer, socket, now),
                    Err(_) => host.note_port(peer, false),
                }
            }
        }
        self.collect(now, |peer, is_listening| host.note_port(peer, is_listening));
    }

    /// Adds a probe. Earlier probes stay, because a distant peer may need longer than a round. They
    /// cannot stand in for the new one, because TCP waits for seconds before it repeats a lost
    /// packet.
    fn add(&mut self, peer: ServerId, socket: TcpStream, now: Micros) {
        if self.pending.iter().filter(|probe| probe.peer == peer).count() < MAX_PROBES_PER_PEER {
            let deadline = now.plus(Micros::from_ms(PROBE_TIMEOUT_MS));
            self.pending.push(Probe { peer, socket, deadline });
        }
    }

    /// Reports each finished probe. The older ones of that peer end with it, so that their
    /// time-outs cannot overrule a newer result.
    fn collect(&mut self, now: Micros, mut report: impl FnMut(ServerId, bool)) {
        for probe in std::mem::take(&mut self.pending) {
            let has_connected = probe.socket.peer_addr().is_ok();
            let has_failed =
                !matches!(probe.socket.take_error(), Ok(None)) || now >= probe.deadline;
            if has_connected || has_failed {
                self.pending.retain(|older| older.peer != probe.peer);
                report(probe.peer, has_connected);
            } else {
                self.pending.push(probe);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

    use super::*;

    /// To the probes, a socket that has never dialed looks like one whose packet was lost.
    fn unanswered() -> TcpStream {
        socket(AddressFamily::Inet, SockType::Stream, SockFlag::empty(), None).unwrap().into()
    }

    fn results(probes: &mut Probes, now_ms: u64) -> Vec<(u16, bool)> {
        let mut results = Vec::new();
        probes.collect(Micros::from_ms(now_ms), |peer, result| results.push((peer.0, result)));
        results
    }

    #[test]
    fn r13_a_lost_probe_neither_delays_nor_overrules_the_next_one() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut probes = Probes::default();
        [1, 2].into_iter().for_each(|peer| probes.add(ServerId(peer), unanswered(), Micros(0)));
        assert_eq!(results(&mut probes, 0), []);
        let connected = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        probes.add(ServerId(2), connected, Micros::from_ms(PROBE_MS));
        assert_eq!(results(&mut probes, PROBE_MS), [(2, true)]);
        assert_eq!(results(&mut probes, PROBE_TIMEOUT_MS), [(1, false)]);
    }
}
