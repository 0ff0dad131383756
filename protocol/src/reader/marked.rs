//! What marked votes add to the reader (Y6 to Y8). Such a vote carries its whole batch, and counts
//! for the base of every term whose evidence has seen it. So one of them on one disk keeps a
//! committed batch.

use shared_registers::ids::{Batch, Term};
use shared_registers::record::{Record, is_marked};

use super::{Reader, RecordEffect};
use crate::canary::GuestCanary;

impl Reader {
    /// Notes the vote of the record that was just read, if it is marked.
    pub(super) fn note_mark(&mut self, record: &Record<'_>) {
        if is_marked(record.body) && self.said != RecordEffect::Nothing {
            let writer = &mut self.writers[record.stamp.writer.index()];
            writer.marked.extend(writer.votes.last());
        }
    }

    /// Y6: the highest marked vote of `term` or an earlier one, among the records within `seen`.
    pub(super) fn marked_within(&self, term: Term, seen: &[u64]) -> Option<(Term, Batch)> {
        let streams = self.writers.iter().zip(seen);
        streams.filter_map(|(writer, seen)| writer.marked_within(term, *seen)).max()
    }

    /// R9, Y7: the last committed batch that survives, if the `synced` records of each stream do.
    pub fn durable_upto(&self, synced: &[u64]) -> Batch {
        let by_mark = self.terms.iter().rev().find_map(|(term, state)| {
            let upto = self.synced_mark(*term, synced)?;
            Some(state.committed()?.min(upto))
        });
        self.committed_upto(synced).max(by_mark.unwrap_or_default())
    }

    fn synced_mark(&self, term: Term, synced: &[u64]) -> Option<Batch> {
        if GuestCanary::Y7Unmarked.is_broken() {
            return self
                .writers
                .iter()
                .zip(synced)
                .flat_map(|(w, s)| w.vote_within(term, *s))
                .max();
        }
        let (of, upto) = match GuestCanary::Y7Unsynced.is_broken() {
            false => self.marked_within(term, synced)?,
            true => self.highest_marked()?,
        };
        (of == term || GuestCanary::Y7AnyTerm.is_broken()).then_some(upto)
    }

    /// Y8: the highest marked vote that was read, by term and then by batch.
    pub fn highest_marked(&self) -> Option<(Term, Batch)> {
        let last = self.writers.iter().filter_map(|writer| writer.marked.last());
        last.map(|vote| (vote.term, vote.upto)).max()
    }

    /// Y8: whether a commit as high as this vote was taken for delivery.
    pub fn has_passed(&self, vote: (Term, Batch)) -> bool {
        let commits = self.terms.range(vote.0..).flat_map(|(t, it)| Some((*t, it.committed()?)));
        let mut commits = commits.chain([self.committed]);
        commits.any(|commit| commit >= vote && commit.1 <= self.taken.0)
    }
}
