//! Makes a starting host ask its peers (the other hosts) before it admits a record of its guest
//! (R13). With a file from an old disk snapshot, the host would otherwise write new records at
//! positions of its stream that are in use already.
//!
//! No check of a file can reveal that it was rolled back, and only a peer that holds the missing
//! records can. A quorum is not enough for that, because the one peer with an answered write may be
//! the last to connect. So the host waits for all peers, but only briefly for those beyond the
//! quorum: the cluster must serve while `f` servers are down.
//!
//! The stream counts as *confirmed* only after `f` peers, which have lost nothing themselves, have
//! answered with LENGTHS, the frame that tells how many records they hold.
//!
//! `docs/internals/protocol` has the rules that labels such as R13 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::is_retired;
use shared_registers::words::{News, Words, WordsMut};

use super::Host;
use crate::limits::{ABSENT_PEER_WAIT_MS, LISTENING_PEER_WAIT_MS};
use crate::peers::Lengths;

/// What the peers have said since this process started.
pub(super) struct Confirmation {
    /// By stream, the number of records that the file exposed at the start.
    counts_at_start: Box<[u64]>,
    peers: Vec<PeerAnswer>,
    /// Present while `f` peers confirm the stream.
    wait: Option<Wait>,
    /// One bit for each peer that had not answered when the wait ended, until that is logged.
    passed_over: u64,
}

/// The time that the remaining peers have had since the `f`-th confirmation.
struct Wait {
    counted: Micros,
    counted_at: Micros,
}

#[derive(Clone, Copy, Default)]
struct PeerAnswer {
    /// LENGTHS have come, so this host knows how much of its stream the peer holds.
    has_answered: bool,
    /// The peer's last LENGTHS confirm this host's stream.
    confirms: bool,
    /// The last probe of the peer's port has connected.
    is_listening: bool,
}

impl Confirmation {
    pub(super) fn new(counts_at_start: Box<[u64]>) -> Confirmation {
        let peers = vec![PeerAnswer::default(); counts_at_start.len()];
        Confirmation { counts_at_start, peers, wait: None, passed_over: 0 }
    }
}

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Whether the host has started, and still waits for its peers to confirm its stream.
    pub fn is_unconfirmed(&self) -> bool {
        self.registers.is_unconfirmed()
    }

    /// Notes whether a peer's port accepts connections. Such a peer runs, and its own dial may be
    /// pending, so an unconfirmed host waits longer for it.
    pub fn note_port(&mut self, peer: ServerId, is_listening: bool) {
        self.confirmation.peers[peer.index()].is_listening = is_listening;
    }

    /// Whether an unconfirmed host waits only for peers beyond the `f` that it needs.
    pub(crate) fn has_quorum_of_confirmations(&self) -> bool {
        self.confirmation.wait.is_some()
    }

    /// The peers that are not retired, and have not answered this unconfirmed host.
    pub(crate) fn unanswered_peers(&self) -> impl Iterator<Item = ServerId> + '_ {
        ServerId::all(self.n).filter(|peer| {
            self.is_unconfirmed()
                && *peer != self.me
                && !self.confirmation.peers[peer.index()].has_answered
                && !is_retired(self.registers.floor(*peer))
        })
    }

    /// The peers for which this host has stopped waiting, one bit each. Later calls return 0.
    pub(crate) fn take_passed_over(&mut self) -> u64 {
        std::mem::take(&mut self.confirmation.passed_over)
    }

    /// Notes that a peer has said how many records it holds, whatever follows from that.
    pub(super) fn note_answer(&mut self, peer: ServerId) {
        self.confirmation.peers[peer.index()].has_answered = true;
    }

    /// Notes whether the peer's LENGTHS confirm this host's stream. A peer that has lost records
    /// itself cannot tell whether this host has all of its own.
    pub(super) fn note_confirmation(&mut self, peer: ServerId, said: &Lengths) {
        let recovers = said.recovering && !broken(Canary::R13CountsRecovering);
        // A peer with fewer of its own records than this host had at its start was rolled back, and
        // may not know that yet.
        let held_at_start = self.confirmation.counts_at_start[peer.index()];
        let is_outdated =
            said.counts[peer.index()] < held_at_start && !broken(Canary::R13CountsOutdated);
        self.confirmation.peers[peer.index()].confirms = !recovers && !is_outdated;
    }

    /// Lets the guest write if `f` peers have confirmed the stream, and all others have answered.
    pub(super) fn confirm_if_all_answered(&mut self, now: Micros) {
        if self.time_with_quorum(now).is_some() && self.unanswered_peers().next().is_none() {
            self.confirm_stream();
        }
    }

    /// Lets the guest write if `f` peers have confirmed the stream, and the others' time is over.
    ///
    /// Only ticks call this. After a slow sync, the agent first brings the ports up to date.
    pub(super) fn confirm_if_waited_enough(&mut self, now: Micros) {
        let Some(waited) = self.time_with_quorum(now) else { return };
        if self.unanswered_peers().all(|peer| waited >= self.longest_wait_for(peer)) {
            self.confirm_stream();
        }
    }

    fn longest_wait_for(&self, peer: ServerId) -> Micros {
        if broken(Canary::R13QuorumIsEnough) {
            return Micros(0);
        }
        let runs = self.confirmation.peers[peer.index()].is_listening || self.peers.is_up(peer);
        if runs && !broken(Canary::R13IgnoresPort) {
            Micros::from_ms(LISTENING_PEER_WAIT_MS)
        } else {
            Micros::from_ms(ABSENT_PEER_WAIT_MS)
        }
    }

    /// How long the confirmations of `f` peers have stood. `None` if fewer confirm, or the wait is
    /// over.
    fn time_with_quorum(&mut self, now: Micros) -> Option<Micros> {
        if !self.is_unconfirmed() {
            return None;
        }
        let confirms = |peer: &ServerId| {
            self.confirmation.peers[peer.index()].confirms && !self.differs_from(*peer)
        };
        if ServerId::all(self.n).filter(confirms).count() < self.n / 2 {
            // A peer takes its confirmation back when it finds that it is outdated itself.
            self.confirmation.wait = None;
            return None;
        }
        let wait =
            self.confirmation.wait.get_or_insert(Wait { counted: Micros(0), counted_at: now });
        // A handshake takes several turns of this host. So its own stall, as in a slow sync, must
        // not use up the time of a peer whose connection waits in the backlog.
        let step = now.since(wait.counted_at);
        let longest_step = Micros::from_ms(ABSENT_PEER_WAIT_MS);
        let is_capped = !broken(Canary::R13CountsOwnStall);
        wait.counted = wait.counted.plus(if is_capped { step.min(longest_step) } else { step });
        wait.counted_at = now;
        Some(wait.counted)
    }

    fn confirm_stream(&mut self) {
        self.confirmation.passed_over = self.unanswered_peers().map(|peer| 1 << peer.0).sum();
        self.registers.confirm();
        if !broken(Canary::R13WaitsTwice) {
            self.peers.give_up_on_absent();
        }
        self.news |= News::ELSE;
        self.resumed = true;
    }
}
