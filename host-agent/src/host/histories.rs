//! Keeps hosts with different histories apart (R12). Each host has a copy of every server's log of
//! records, its *stream*. As in Raft's log matching, hosts name their last records in the periodic
//! LENGTHS frame, and a copy is continued only if it is a prefix of the sender's.
//!
//! Without this, a disk that went back to an earlier state would let hosts join pieces of two
//! histories, and nobody would learn that answered writes are missing.
//!
//! Hosts that differ exchange nothing but LENGTHS, and neither discards anything. The difference
//! lasts while one of them has evidence, or both have a note of it in their files.
//!
//! `docs/internals/protocol` has the rules that labels such as R12 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::host_side::Fingerprint;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::is_retired;
use shared_registers::limits::MAX_SERVERS;
use shared_registers::words::{News, Words, WordsMut};

use super::Host;
use crate::comparison::Comparison;
use crate::peers::Lengths;

/// What the present connection has shown of a peer's history.
#[derive(Clone, Default)]
pub(super) struct PeerHistory {
    /// The peer is ready for marked records (Y9).
    pub(super) allows_marks: bool,
    /// The peer's LENGTHS have come on this connection.
    has_compared: bool,
    /// This host has evidence of a difference.
    found: bool,
    /// By stream, the last record in the peer's last LENGTHS.
    last: Vec<(Seq, Fingerprint)>,
}

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Whether this host and `peer` have different histories.
    pub fn differs_from(&self, peer: ServerId) -> bool {
        (self.registers.differing() >> peer.0) & 1 == 1
    }

    /// Completes a LENGTHS frame that has these `counts`.
    pub(super) fn encode_comparison(&self, peer: ServerId, counts: &[u64], out: &mut Vec<u8>) {
        let known = &self.histories[peer.index()];
        let mut last = [Fingerprint::UNKNOWN; MAX_SERVERS];
        for (writer, count) in ServerId::all(self.n).zip(counts) {
            last[writer.index()] = self.registers.fingerprint(writer, Seq(*count));
        }
        let comparison = Comparison {
            has_compared: known.has_compared,
            found: known.found,
            remembers: self.differs_from(peer),
            allows_marks: self.allows_marks(),
            marks_votes: self.registers.marks_votes(),
            last,
        };
        comparison.encode(self.n, out);
    }

    /// Decides by a peer's LENGTHS whether it has another history.
    pub(super) fn compare_histories(&mut self, peer: ServerId, said: &Lengths) {
        // A retired host may rightly hold records that the others have replaced (R6).
        let floor = |host: ServerId| self.registers.floor(host).max(said.floors[host.index()]);
        let one_is_retired = is_retired(floor(self.me)) || is_retired(floor(peer));
        let known = &mut self.histories[peer.index()];
        let is_first = !std::mem::replace(&mut known.has_compared, true);
        if is_first && *said.floors != *self.registers.floors() {
            // The peer may wait for this comparison, and ignores records until it has the result.
            self.peers.announce();
        }
        if one_is_retired && !broken(Canary::R12ComparesRetired) {
            return self.end_comparison(peer);
        }
        let theirs = &said.comparison;
        known.last.clear();
        known.last.extend(said.counts.iter().copied().map(Seq).zip(theirs.last));
        if self.contradicts_peer(peer) {
            self.note_difference(peer);
        }
        let found = self.histories[peer.index()].found || theirs.found;
        // The evidence may be reclaimed by now, so the notes in the files count too. Both hosts
        // must have one, so that the difference ends when an operator rebuilds either server.
        let both_remember = self.differs_from(peer) && theirs.remembers;
        let keeps_note = both_remember && !broken(Canary::R12Forgets);
        self.set_differs(peer, found || keeps_note);
    }

    /// Forgets what is known of the history of a peer that is retired.
    pub(super) fn end_comparison(&mut self, peer: ServerId) {
        let known = &mut self.histories[peer.index()];
        known.found = false;
        known.last.clear();
        self.set_differs(peer, false);
    }

    /// Whether one of the peer's last records differs from what this host has now.
    pub(super) fn contradicts_peer(&self, peer: ServerId) -> bool {
        let mut last = ServerId::all(self.n).zip(&self.histories[peer.index()].last);
        last.any(|(writer, (seq, theirs))| self.registers.contradicts(writer, *seq, *theirs))
            && !broken(Canary::R12Unchecked)
    }

    /// Notes evidence that the peer has another history, and tells the peer with the next LENGTHS.
    pub(super) fn note_difference(&mut self, peer: ServerId) {
        let known = &mut self.histories[peer.index()];
        if known.found {
            return;
        }
        known.found = true;
        self.peers.announce();
        self.set_differs(peer, true);
    }

    fn set_differs(&mut self, peer: ServerId, differs: bool) {
        if differs {
            self.peers.separate(peer);
        }
        if differs != self.differs_from(peer) {
            self.registers.set_differing(self.registers.differing() ^ (1 << peer.0));
            self.news |= News::ELSE;
        }
    }
}
