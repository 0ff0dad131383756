//! Finds out which peers run, while a starting host waits for their answers (R13).
//!
//! Only the host with the higher id dials, so a missing link says nothing about such a peer: it may
//! be down, or its next dial may be seconds away. A TCP connection to the peer's port tells the two
//! cases apart. The probe sends no byte and closes at once, which hosts of all releases ignore.

use std::collections::BTreeMap;
use std::net::TcpStream;

use shared_registers::ids::{Micros, ServerId};

use crate::limits::PROBE_MS;
use crate::net::{MappedHost, Net};

/// The probes of a starting host.
#[derive(Default)]
pub(crate) struct Probes {
    /// The connections that TCP has neither completed nor given up, at most one for each peer.
    pending: BTreeMap<ServerId, TcpStream>,
    next_round_at: Micros,
}

impl Probes {
    /// Tells the host the results of finished probes, and begins the next round if it is due.
    pub(crate) fn poll(&mut self, now: Micros, host: &mut MappedHost, net: &Net) {
        if !host.is_unconfirmed() {
            return self.pending.clear();
        }
        if now >= self.next_round_at {
            self.next_round_at = now.plus(Micros::from_ms(PROBE_MS));
            let unanswered: Vec<ServerId> = host.unanswered_peers().collect();
            unanswered.into_iter().for_each(|peer| self.begin(peer, host, net));
        }
        self.pending.retain(|peer, socket| {
            let has_connected = socket.peer_addr().is_ok();
            let is_finished = has_connected || !matches!(socket.take_error(), Ok(None));
            if is_finished {
                host.note_port(*peer, has_connected);
            }
            !is_finished
        });
    }

    /// A pending probe stays, because a distant peer may need longer than one round.
    fn begin(&mut self, peer: ServerId, host: &mut MappedHost, net: &Net) {
        if self.pending.contains_key(&peer) {
            return;
        }
        match net.connect_to(peer) {
            Ok(socket) => drop(self.pending.insert(peer, socket)),
            Err(_) => host.note_port(peer, false),
        }
    }
}
