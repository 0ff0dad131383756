//! Decides when a cluster begins to use marked records (Y9), and which proposals are marked (Y1).
//!
//! A *marked* record is a vote that holds its whole batch: a PROPOSE that its host has marked, or
//! an ECHO, which a follower writes in place of the paper's ACCEPT. With one such vote on its disk,
//! a guest can answer clients without a further sync for the other votes (Y7).
//!
//! A guest that does not know marked records would take one for damage. So the hosts negotiate the
//! feature: marking begins only once all servers that are not retired allow it, and never ends.
//!
//! `docs/internals/protocol` has the rules that labels such as Y1 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::ids::ServerId;
use shared_registers::layout::is_retired;
use shared_registers::record::{MARKED, PROPOSE};
use shared_registers::words::{News, Words, WordsMut};

use super::Host;
use crate::peers::Lengths;

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Whether this host tells its peers that it is ready for marked records.
    pub(super) fn allows_marks(&self) -> bool {
        self.registers.guest_allows_marks() && !self.may_lack_records()
    }

    fn may_lack_records(&self) -> bool {
        self.recovery.is_some() || self.is_unconfirmed()
    }

    /// Begins to mark if all servers allow it, or if this peer has begun.
    pub(super) fn agree_on_marks(&mut self, peer: ServerId, said: &Lengths) {
        let theirs = &said.comparison;
        if self.registers.marks_votes() {
            return;
        }
        self.histories[peer.index()].allows_marks = theirs.allows_marks;
        let allows = |peer: ServerId| {
            self.histories[peer.index()].allows_marks
                || is_retired(self.registers.floor(peer))
                || broken(Canary::Y9Alone)
        };
        let mut peers = ServerId::all(self.n).filter(|peer| *peer != self.me);
        let has_begun = theirs.marks_votes && !broken(Canary::Y9Forgets);
        if has_begun || (self.allows_marks() && peers.all(allows)) {
            self.registers.begin_marking();
            // A host that has lost records may have marked before, and sent a proposal ahead that
            // it no longer has. It must then not propose again in that term (Y2).
            self.set_fenced(self.may_lack_records() && !broken(Canary::Y2AfterRecovery));
            // LENGTHS go first, so each peer learns of the switch before it gets a marked record.
            self.peers.announce();
            self.news |= News::ELSE;
        }
    }

    /// Sets or clears the mark in the copy of the guest's frame. The guest has no say in that,
    /// because the mark promises that the record is synced before it enters a peer's copy of the
    /// stream. A PROPOSE that cites CHANGE records, to open a term, is never marked (Y1).
    pub(super) fn mark_proposal(&mut self) {
        if let [PROPOSE, mark @ (0 | MARKED), cited, ..] = &mut self.body[..] {
            let is_due = self.registers.marks_votes() && self.registers.syncs_first();
            *mark = if is_due && *cited == 0 { MARKED } else { 0 };
        }
    }
}
