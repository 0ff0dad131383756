//! Reads votes that carry their proposal (Y4). The original may come earlier, later or never, and
//! the verdict must be the same in each case. So a proposal is judged by its own stamp alone.

use shared_registers::ids::Term;
use shared_registers::record::{Body, Propose, Record, Stamp};

use super::term::Opening;
use super::{Reader, RecordEffect};
use crate::bodies::echoed;
use crate::canary::GuestCanary;

impl Reader {
    /// Counts the record if it is an ECHO of a live proposal, and returns `None` otherwise.
    pub(super) fn read_echo(&mut self, record: &Record<'_>) -> Option<RecordEffect> {
        let (stamp, original) = (&record.stamp, echoed(record)?);
        let Ok(Body::Propose(propose)) = Body::decode(original.body, self.n) else { return None };
        let Propose { term, batch, .. } = propose;
        let voter = &self.writers[stamp.writer.index()];
        let is_in_segment = voter.segment == term || GuestCanary::Y4AnySegment.is_broken();
        let is_rising = voter.vote_within(term, stamp.seq.0) <= Some(batch);
        if !is_in_segment || !is_rising || original.stamp.writer != term.sequencer(self.n) {
            return None;
        }
        let is_known =
            self.terms.get(&term)?.mark(batch).map(|it| it.seq) == Some(original.stamp.seq);
        if !is_known {
            // An invalid proposal kills its term only when the original is read.
            if !self.may_extend(term, &original.stamp) || !self.extend(&original.stamp, &propose) {
                return None;
            }
            self.terms.get_mut(&term)?.lacks_original = true;
        }
        self.count_vote(stamp, term, batch);
        Some(RecordEffect::Voted(term))
    }

    /// V1, V2: whether a PROPOSE with this stamp would stand in a term that is open and not dead.
    fn may_extend(&self, term: Term, stamp: &Stamp) -> bool {
        let proposer = &self.writers[stamp.writer.index()];
        let segment = match GuestCanary::Y4PresentSegment.is_broken() {
            false => proposer.change_within(stamp.seq.0 - 1).map_or(Term(0), |it| it.0.next()),
            true => proposer.segment,
        };
        let state = &self.terms[&term];
        let is_open = matches!(state.opening(), Opening::At(opening) if opening < stamp.seq);
        segment == term && is_open && !state.is_dead() && !state.lacks_original
    }

    /// Takes a PROPOSE whose batch was read in an ECHO already. Returns whether this is one.
    pub(super) fn take_original(&mut self, stamp: &Stamp, term: Term) -> bool {
        let state = self.terms.get_mut(&term).filter(|it| it.last_mark().seq == stamp.seq);
        state.is_some_and(|state| std::mem::take(&mut state.lacks_original))
    }
}
