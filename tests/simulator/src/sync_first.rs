//! Cuts the power of single hosts with durability `disk`, and checks the `DURABLE` mark after each
//! step of a host (R10).
//!
//! The power fails whatever else is faulty, and often in the middle of a change of the mode.

use std::sync::atomic::Ordering;

use protocol::canary::{Canary, broken};
use rand::RngExt;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::{LinkState, SET, hint_word, is_retired, read, stream_word};
use shared_registers::words::Words;

use crate::engine::{Event, Sim};
use crate::history::Event as Happened;
use crate::recovery::Loss;
use crate::servers::Server;

/// A change of the mode takes at most about this many stores and syncs from that of the mark on.
const STEPS_OF_A_SWITCH: u64 = 6;

impl Server {
    fn is_marked(&self) -> bool {
        self.read.load(read::DURABLE, Ordering::Relaxed) == SET
    }

    /// Whether the mark is the same on the disk as in memory.
    fn mark_is_synced(&self) -> bool {
        self.read.is_synced(read::DURABLE..read::DURABLE + 1)
    }

    /// Whether the file promises that its next start needs no recovery.
    pub(crate) fn needs_no_recovery(&self, loss: Option<Loss>) -> bool {
        let recovering = self.read.load(read::RECOVERING, Ordering::Relaxed) != 0;
        !recovering && loss.is_none_or(|loss| loss.is_power() && self.is_marked())
    }
}

impl Sim {
    /// Cuts a host's power now, or during its next change of the mode.
    pub(crate) fn cut_power(&mut self, host: ServerId, back: Micros) {
        let server = &mut self.servers[host.index()];
        if server.host.is_none() || server.loss.is_some() || server.dies_after.is_some() {
            return;
        }
        if self.disk_rng.random_bool(0.5) {
            let steps = self.disk_rng.random_range(0..STEPS_OF_A_SWITCH);
            return server.read.kill_at_word(read::DURABLE, steps);
        }
        self.count("power failure of one host");
        self.lose_power(host);
        self.crash_host(host);
        self.after(back, Event::HostStart(host));
        self.restart_guest_after_loss(host, back);
    }

    /// The host is about to crash for lack of power. It returns even if others stay down.
    pub(crate) fn lose_power(&mut self, host: ServerId) {
        let server = &mut self.servers[host.index()];
        server.loss.get_or_insert(Loss::Power);
        server.crashed_with_all = true;
    }

    /// Reports that a host has broken a rule.
    pub(crate) fn blame(&mut self, host: ServerId, what: impl Into<String>) {
        self.history.push(self.now, Happened::HostFault { host, peer: host, what: what.into() });
    }

    /// Checks a host's file after a step, or after a crash in the middle of one.
    pub(crate) fn check_mark(&mut self, host: ServerId) {
        if !self.plan.hosts.durable {
            return;
        }
        let server = &mut self.servers[host.index()];
        let (marked, synced) = (server.is_marked(), server.mark_is_synced());
        let was_marked = std::mem::replace(&mut server.was_marked, marked);
        let word = |which| server.read.load(which, Ordering::Relaxed);
        let shows_unsynced = |writer: ServerId| {
            let (end, ring) = (word(stream_word(writer, read::EXPOSED_AT)), server.config.geometry);
            let ring = ring.stream_ring(writer);
            let last = ring.base + (end.wrapping_sub(8) % ring.bytes / 8) as usize;
            end > word(stream_word(writer, read::FIRST_AT))
                && !server.read.is_synced(last..last + 1)
        };
        let running = server.host.as_ref().map(|process| process.registers());
        let is_down = |peer: ServerId| {
            let never = word(hint_word(peer, read::STATE)) == LinkState::Never as u64;
            peer != host && never && running.is_some_and(|r| !is_retired(r.floor(peer)))
        };
        let all = || ServerId::all(self.plan.n);
        let fault = if (marked || !synced) && all().any(shows_unsynced) {
            "has exposed unsynced records while its disk may have the mark (R10)"
        } else if running.is_some() && marked && !synced {
            "syncs first, but has not synced the mark (R10)"
        } else if was_marked && !marked && all().any(is_down) {
            "has cleared the mark while a peer is down (R10)"
        } else if running.is_some() && !was_marked && marked && server.ring_waits {
            "leaves a full ring waiting after it began to sync first (R10)"
        } else {
            return;
        };
        self.blame(host, fault);
    }

    /// Only for [`Canary::R10TimeOut`]: a recovering host gives up on the peers that are down.
    pub(crate) fn retire_by_time_out(&mut self, host: ServerId) {
        if broken(Canary::R10TimeOut) && self.servers[host.index()].recovers() {
            ServerId::all(self.plan.n).for_each(|peer| self.retire(peer));
        }
    }
}
