//! Decides when a committed batch is safe from a power failure, without a wait for the copies of
//! `f + 1` votes to reach this server's disk (Y6 to Y8).
//!
//! A *marked vote* carries its whole batch: it is an ECHO, or a PROPOSE that its trusted host has
//! marked. When the leader changes, the new term inherits the batches up to its *base*. A marked
//! vote counts for the base of every later term whose cited CHANGEs have seen it, whoever wrote the
//! vote. So one marked vote on one surviving disk keeps a committed batch, and a server may answer
//! one sync earlier.
//!
//! What must always hold: a batch is reported as durable only if it is committed, and the synced
//! records hold either the votes that commit it, or a marked vote of a committing term for that
//! batch or a later one. Otherwise a power failure could undo a write that a client saw succeed.
//!
//! Conditions with `is_broken` switch a rule off to test the simulator, and are `false` in
//! production.
//!
//! `docs/internals/protocol` has the rules that labels such as Y8 name, and a glossary.

use shared_registers::ids::{Batch, Term};
use shared_registers::record::{Record, is_marked};

use super::{Reader, RecordEffect};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};

impl Reader {
    /// Notes the vote of the record that was just read, if it is marked.
    pub(super) fn note_mark(&mut self, record: &Record<'_>) {
        if is_marked(record.body) && self.said != RecordEffect::Nothing {
            let writer = &mut self.writers[record.stamp.writer.index()];
            // The record has counted, so the writer's last vote is the vote of this record.
            writer.marked.extend(writer.votes.last());
        }
    }

    /// The highest marked vote of `term` or an earlier one, among the first `seen[k]` records of
    /// each stream `k`. A CHANGE brings this vote into the next base (Y6).
    pub(super) fn marked_within(&self, term: Term, seen: &[u64]) -> Option<(Term, Batch)> {
        let streams = self.writers.iter().zip(seen);
        streams.filter_map(|(writer, seen)| writer.marked_within(term, *seen)).max()
    }

    /// The last committed batch that survives a power failure, if the first `synced[k]` records of
    /// each stream `k` do. Either `f + 1` synced votes prove that (R9), or one synced marked vote
    /// (Y7).
    pub fn durable_upto(&self, synced: &[u64]) -> Batch {
        let by_mark = self.terms.iter().rev().find_map(|(term, state)| {
            let upto = self.synced_mark(*term, synced)?;
            // A marked vote preserves a batch, but does not commit it.
            Some(state.committed()?.min(upto))
        });
        self.committed_upto(synced).max(by_mark.unwrap_or_default())
    }

    /// The highest batch for which a marked vote of exactly `term` is synced.
    fn synced_mark(&self, term: Term, synced: &[u64]) -> Option<Batch> {
        if broken(Canary::Y7Unmarked) {
            return self
                .writers
                .iter()
                .zip(synced)
                .flat_map(|(writer, synced)| writer.vote_within(term, *synced))
                .max();
        }
        let (voted_term, upto) = if broken(Canary::Y7Unsynced) {
            self.highest_marked()?
        } else {
            self.marked_within(term, synced)?
        };
        // A vote of an earlier term may be for a different batch with the same number.
        (voted_term == term || broken(Canary::Y7AnyTerm)).then_some(upto)
    }

    /// The highest marked vote that was read, by term and then by batch. Before a restart, this
    /// server may have answered for a batch on the strength of that vote (Y8).
    pub(crate) fn highest_marked(&self) -> Option<(Term, Batch)> {
        let last = self.writers.iter().filter_map(|writer| writer.marked.last());
        last.map(|vote| (vote.term, vote.upto)).max()
    }

    /// Whether a commit at least as high as `vote`, by term and then by batch, was taken for
    /// delivery. Until then, a restarted server may be behind its own earlier answers (Y8).
    pub fn has_passed(&self, vote: (Term, Batch)) -> bool {
        let commits =
            self.terms.range(vote.0..).flat_map(|(term, state)| Some((*term, state.committed()?)));
        // A reader that starts from a checkpoint knows that commit before it has read its votes.
        let mut commits = commits.chain([self.committed]);
        commits.any(|commit| commit >= vote && commit.1 <= self.taken.0)
    }
}
