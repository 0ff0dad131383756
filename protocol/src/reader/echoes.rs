//! Reads ECHOs: votes that carry a copy of the proposal that they vote for (Y4).
//!
//! With the paper's three records, a write waits for the sequencer's (leader's) disk to sync the
//! PROPOSE, and then for the followers' disks to sync their ACCEPTs. To overlap the two, the
//! sequencer's trusted host sends the proposal ahead. A follower votes with an ECHO, into which its
//! own host copies that proposal.
//!
//! A reader may thus meet the *original* PROPOSE before its ECHOs, after them, or never, if a power
//! failure took it. All readers must still reach the same verdict, or they would commit different
//! batches. So these must always hold:
//!
//! * A proposal is judged by its own stamp (its position, and what its writer had seen), wherever
//!   the reader meets it first.
//! * A batch enters its term once, however many copies are read.
//! * An ECHO that does not count has no effect at all.
//!
//! Conditions with `is_broken` switch a rule off to test the simulator, and are `false` in
//! production.
//!
//! `docs/internals/protocol` has the rules that labels such as Y4 name, and a glossary.

use shared_registers::ids::Term;
use shared_registers::record::{Body, Propose, Record, Stamp};

use super::term::Opening;
use super::{Reader, RecordEffect};
use crate::bodies::echoed;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};

impl Reader {
    /// Counts the record as a vote if it is an ECHO of a live (valid) proposal. Returns `None`
    /// otherwise.
    pub(super) fn read_echo(&mut self, record: &Record<'_>) -> Option<RecordEffect> {
        let (stamp, original) = (&record.stamp, echoed(record)?);
        let Ok(Body::Propose(propose)) = Body::decode(original.body, self.n) else { return None };
        let Propose { term, batch, .. } = propose;
        let voter = &self.writers[stamp.writer.index()];
        // As with an ACCEPT, the voter must be in the term, and cannot withdraw a vote (V1, V3).
        let is_in_segment = voter.segment == term || broken(Canary::Y4AnySegment);
        let is_rising = voter.vote_within(term, stamp.seq.0) <= Some(batch);
        if !is_in_segment || !is_rising || original.stamp.writer != term.sequencer(self.n) {
            return None;
        }
        let is_known =
            self.terms.get(&term)?.mark(batch).map(|mark| mark.seq) == Some(original.stamp.seq);
        if !is_known {
            // This is the first copy of the proposal, so judge it now. An invalid one ends its term
            // only when the original is read: the original may be lost, and readers meet the ECHO
            // at different points of the sequencer's stream.
            if !self.may_extend(term, &original.stamp) || !self.extend(&original.stamp, &propose) {
                return None;
            }
            self.terms.get_mut(&term)?.lacks_original = true;
        }
        self.count_vote(stamp, term, batch);
        Some(RecordEffect::Voted(term))
    }

    /// Whether a PROPOSE with this stamp may add a batch to `term`: its writer was in that term,
    /// and the term was opened before it and is not dead (V1, V2).
    fn may_extend(&self, term: Term, stamp: &Stamp) -> bool {
        let proposer = &self.writers[stamp.writer.index()];
        let segment = if broken(Canary::Y4PresentSegment) {
            proposer.segment
        } else {
            // The proposer may have left the term since, and only some readers know that yet. So
            // take the term that it was in just before the proposal.
            let last_change = proposer.change_within(stamp.seq.0 - 1);
            last_change.map_or(Term(0), |(left, _)| left.next())
        };
        let state = &self.terms[&term];
        let is_open = matches!(state.opening(), Opening::At(opening) if opening < stamp.seq);
        // A host sends a proposal ahead only when all its earlier records are synced and sent. So
        // nothing can follow a batch whose original is still missing (Y1).
        segment == term && is_open && !state.is_dead() && !state.lacks_original
    }

    /// Returns whether the PROPOSE with this stamp is the original of a batch that an ECHO has
    /// already added to `term`, and notes its arrival if so. Adding the batch again would look like
    /// a repeated batch number, and end the term of a correct sequencer.
    pub(super) fn take_original(&mut self, stamp: &Stamp, term: Term) -> bool {
        let state = self.terms.get_mut(&term).filter(|state| state.last_mark().seq == stamp.seq);
        state.is_some_and(|state| std::mem::take(&mut state.lacks_original))
    }
}
