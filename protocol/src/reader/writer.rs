//! Remembers the votes and CHANGEs of one server, so that the reader can ask what that server had
//! said at any point of its *stream*, the append-only log of which it is the *writer*.
//!
//! The latest vote alone would not do. All readers must judge a record alike, so they judge it by
//! the prefix of each stream that its author had seen, even if they have read further (V2, V3). And
//! a new term (the time under one leader) inherits the highest vote before each CHANGE that it
//! cites, where a CHANGE is the record with which a writer leaves a term (B1).
//!
//! What must always hold: votes are sorted by position, by term, and within a term by batch, all at
//! once. The reader ensures this by recording only valid votes. The last vote of a prefix is thus
//! its highest, and a binary search finds it.
//!
//! Conditions with `broken` switch a rule off to test the simulator, and are `false` in production.
//!
//! `docs/internals/protocol` has the rules that labels such as V3 name, and a glossary.

use std::collections::BTreeMap;

use shared_registers::ids::{Batch, Seq, Term};

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};

/// How many of the last votes a look-up tries before it searches all.
const RECENT_VOTES: usize = 4;

/// A vote for all batches of `term` up to `upto`, in record `seq` of the stream.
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

/// One stream, as far as it was read. The lists grow with the stream, until a stable checkpoint
/// prunes them to the records after its *cut*, the prefix that its snapshot covers. The fixed-size
/// ring that holds the stream thus bounds them (section 6).
#[derive(Default)]
pub(super) struct Writer {
    /// The position of the last record read.
    pub(super) read: Seq,
    /// The only term in which the writer may now propose and vote: the one after its last CHANGE
    /// (V1).
    pub(super) segment: Term,
    /// The valid votes, rising by position, by term, and within a term by batch.
    pub(super) votes: Vec<VoteAt>,
    /// The subset of `votes` whose records carry the whole batch, such as ECHOs (Y1).
    pub(super) marked: Vec<VoteAt>,
    /// The CHANGEs, by the term that each leaves.
    pub(super) changes: BTreeMap<Term, ChangeAt>,
}

impl Writer {
    pub(super) fn vote(&mut self, seq: Seq, term: Term, upto: Batch) {
        self.votes.push(VoteAt { seq, term, upto });
    }

    /// The CHANGE of `term`, if it is record `seq`.
    pub(super) fn change_at(&self, seq: Seq, term: Term) -> Option<&ChangeAt> {
        let change = if broken(Canary::V2EvidenceTerm) {
            self.changes.values().find(|change| change.seq == seq)?
        } else {
            self.changes.get(&term)?
        };
        (change.seq == seq).then_some(change)
    }

    /// The highest vote so far, by term, then by batch (B1).
    pub(super) fn highest(&self) -> Option<(Term, Batch)> {
        if broken(Canary::B1BatchOnly) {
            let votes = self.votes.iter().map(|vote| (vote.term, vote.upto));
            return votes.max_by_key(|(term, upto)| (*upto, *term));
        }
        self.votes.last().map(|vote| (vote.term, vote.upto))
    }

    /// The highest vote of `term` within the first `read` records.
    pub(super) fn vote_within(&self, term: Term, read: u64) -> Option<Batch> {
        let last = last_within(&self.votes, term, read);
        last.filter(|(voted_term, _)| *voted_term == term).map(|(_, upto)| upto)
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

    /// Forgets what no reader needs after a checkpoint of `term` whose cut covers `read` records.
    pub(super) fn prune(&mut self, term: Term, read: u64) {
        // The last CHANGE within the cut stays even if its term is old, because it says which term
        // the writer was in there. CHANGEs after the cut stay, because a later cut may need them.
        let last = self.change_within(read).map(|(term, _)| term);
        self.changes
            .retain(|changed, at| *changed >= term || at.seq.0 > read || Some(*changed) == last);
        // The last vote within the cut stays, because it is the writer's highest vote until the
        // next one. Earlier terms are settled.
        let within = self.votes.partition_point(|vote| vote.seq.0 <= read && vote.term <= term);
        self.votes.drain(..within.saturating_sub(1));
        self.votes.retain(|vote| vote.term >= term);
        // Marked votes within the cut are below the checkpoint, and so below every later base.
        self.marked.retain(|vote| vote.term >= term && vote.seq.0 > read);
    }
}

/// The last of `votes` that is of `term` or an earlier one, and within the first `read` records.
fn last_within(votes: &[VoteAt], term: Term, read: u64) -> Option<(Term, Batch)> {
    let is_within = |vote: &VoteAt| vote.seq.0 <= read && vote.term <= term;
    // The wanted vote is nearly always one of the last, and a binary search of all votes would miss
    // the processor's cache.
    let recent = votes.iter().rev().take(RECENT_VOTES).find(|vote| is_within(vote));
    let within = recent.or_else(|| votes[..votes.partition_point(is_within)].last());
    within.map(|vote| (vote.term, vote.upto))
}
