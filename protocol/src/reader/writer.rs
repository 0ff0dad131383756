//! The reader's state for one stream. It records votes and CHANGEs, and looks them up within a
//! prefix of the stream (V1, V3, B1).

use std::collections::BTreeMap;

use shared_registers::ids::{Batch, Seq, Term};

use crate::canary::{Canary, broken};

/// How many of the last votes a look-up tries before it searches all.
const RECENT_VOTES: usize = 4;

/// A vote and its stream position.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoteAt {
    pub(super) seq: Seq,
    pub(super) term: Term,
    pub(super) upto: Batch,
}

/// A CHANGE, its position, and the highest vote that it brings into a base (B1, Y6).
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeAt {
    pub(super) seq: Seq,
    pub(super) highest: Option<(Term, Batch)>,
}

/// One stream, as far as it was read. Votes and changes grow with the stream; they are pruned to
/// what lies after the last stable cut, so its ring bounds them (section 6).
#[derive(Default)]
pub(super) struct Writer {
    pub(super) read: Seq,
    /// The segment that the next record stands in (V1).
    pub(super) segment: Term,
    /// Votes; rising by position, by term, and within a term by batch.
    pub(super) votes: Vec<VoteAt>,
    /// Those of the votes that are marked (Y1).
    pub(super) marked: Vec<VoteAt>,
    pub(super) changes: BTreeMap<Term, ChangeAt>,
}

impl Writer {
    pub(super) fn vote(&mut self, seq: Seq, term: Term, upto: Batch) {
        self.votes.push(VoteAt { seq, term, upto });
    }

    /// The CHANGE of `term`, if it is record `seq`.
    pub(super) fn change_at(&self, seq: Seq, term: Term) -> Option<&ChangeAt> {
        let change = match broken(Canary::V2EvidenceTerm) {
            false => self.changes.get(&term)?,
            true => self.changes.values().find(|change| change.seq == seq)?,
        };
        (change.seq == seq).then_some(change)
    }

    /// The highest vote so far, by term, then by batch (B1).
    pub(super) fn highest(&self) -> Option<(Term, Batch)> {
        if broken(Canary::B1BatchOnly) {
            let votes = self.votes.iter().map(|v| (v.term, v.upto));
            return votes.max_by_key(|(term, upto)| (*upto, *term));
        }
        self.votes.last().map(|v| (v.term, v.upto))
    }

    /// The highest vote of `term` within the first `read` records.
    pub(super) fn vote_within(&self, term: Term, read: u64) -> Option<Batch> {
        last_within(&self.votes, term, read).filter(|vote| vote.0 == term).map(|vote| vote.1)
    }

    /// The highest marked vote of `term` or an earlier one, within the first `read` records.
    pub(super) fn marked_within(&self, term: Term, read: u64) -> Option<(Term, Batch)> {
        last_within(&self.marked, term, read)
    }

    /// The last CHANGE within the first `read` records, and its term.
    pub(super) fn change_within(&self, read: u64) -> Option<(Term, &ChangeAt)> {
        let mut changes = self.changes.iter().rev().map(|(term, change)| (*term, change));
        changes.find(|(_, change)| change.seq.0 <= read)
    }

    /// Prunes to a checkpoint of `term` whose cut covers `read` records. Votes of earlier terms are
    /// dropped. Within the cut, only the last vote stays, and a CHANGE of an earlier term stays
    /// only if it is the last. CHANGEs after the cut stay, because a later cut may need them.
    pub(super) fn prune(&mut self, term: Term, read: u64) {
        let last = self.change_within(read).map(|(term, _)| term);
        self.changes
            .retain(|changed, at| *changed >= term || at.seq.0 > read || Some(*changed) == last);
        let within = self.votes.partition_point(|v| v.seq.0 <= read && v.term <= term);
        self.votes.drain(..within.saturating_sub(1));
        self.votes.retain(|vote| vote.term >= term);
        // Those within the cut are below the checkpoint, and so below every later base.
        self.marked.retain(|vote| vote.term >= term && vote.seq.0 > read);
    }
}

fn last_within(votes: &[VoteAt], term: Term, read: u64) -> Option<(Term, Batch)> {
    let is_within = |vote: &VoteAt| vote.seq.0 <= read && vote.term <= term;
    // It is nearly always one of the last, and a search of all would miss the cache.
    let recent = votes.iter().rev().take(RECENT_VOTES).find(|vote| is_within(vote));
    let within = recent.or_else(|| votes[..votes.partition_point(is_within)].last());
    within.map(|vote| (vote.term, vote.upto))
}
