//! The state of the search: three streams of records. Each record notes the rule that it breaks.

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Position, Seq, ServerId, Term};

/// The number of servers, so `f + 1` is 2.
pub(crate) const N: usize = 3;
/// Each server is the sequencer once.
pub(crate) const TERMS: [Term; 3] = [Term(0), Term(1), Term(2)];
/// `W` of V2.
pub(crate) const WINDOW: u64 = 2;
/// No guest proposes a batch after this one.
pub(crate) const LAST_BATCH: Batch = Batch(4);

/// A number of records of each stream.
pub(crate) type Cut = [u64; N];
/// The CHANGEs that a PROPOSE cites.
pub(crate) type Evidence = [Option<Position>; 2];

pub(crate) fn covers(outer: Cut, inner: Cut) -> bool {
    outer.iter().zip(inner).all(|(outer, inner)| *outer >= inner)
}

/// What a record says. The `batch` of an empty PROPOSE is the base that it votes for.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(crate) enum Kind {
    Propose { term: Term, batch: Batch, is_empty: bool, evidence: Evidence },
    Vote { term: Term, upto: Batch, chain: Digest },
    Change(Term),
    Claim { term: Term, batch: Batch, cut: Cut },
}

/// Why a record must not count.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(crate) enum Flaw {
    /// V1, step 3: its term is not that of its segment.
    Segment,
    /// V2, step 1: its writer is not the sequencer.
    Writer,
    /// V2, step 2: it cites too few CHANGEs, one writer twice, or another term.
    Evidence,
    /// V2, steps 4 and 5: it repeats a batch number, skips one, or is empty.
    Number,
    /// V2, step 6: it is more than `W` batches ahead.
    Window,
    /// V2, step 7: an earlier flaw has killed its term.
    DeadTerm,
    /// V2, V3 and section 6: it refers to a record outside its `seen`.
    Unseen,
    /// V3, step 3: it names another chain.
    Chain,
    /// V3, step 4: it is below an earlier vote.
    Falling,
    /// Section 6: it claims a false snapshot.
    Snapshot,
}

/// A record, with its host's stamp (R2, R4).
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(crate) struct Entry {
    pub(crate) writer: ServerId,
    pub(crate) seen: Cut,
    pub(crate) kind: Kind,
    pub(crate) flaw: Option<Flaw>,
}

impl Entry {
    pub(crate) fn position(&self) -> Position {
        Position { writer: self.writer, seq: Seq(self.seen[self.writer.index()] + 1) }
    }

    /// V3: the batch that this record validly votes for in a term.
    pub(crate) fn vote_in(&self, wanted: Term) -> Option<Batch> {
        match self.kind {
            Kind::Propose { term, batch, .. } | Kind::Vote { term, upto: batch, .. } => {
                (term == wanted && self.flaw.is_none()).then_some(batch)
            }
            Kind::Change(_) | Kind::Claim { .. } => None,
        }
    }
}

/// R3: each stream has one history.
#[derive(Clone, Debug, Default, Hash, PartialEq)]
pub(crate) struct Streams([Vec<Entry>; N]);

impl Streams {
    pub(crate) fn push(&mut self, entry: Entry) {
        self.0[entry.writer.index()].push(entry);
    }

    pub(crate) fn of(&self, writer: ServerId) -> &[Entry] {
        &self.0[writer.index()]
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().flatten()
    }

    pub(crate) fn ends(&self) -> Cut {
        self.0.each_ref().map(|stream| stream.len() as u64)
    }

    /// R4: the least `seen` of a writer's next record that includes `causes`.
    pub(crate) fn least_seen(&self, writer: ServerId, causes: &[&Entry]) -> Cut {
        let mut seen = [0; N];
        for cause in causes.iter().copied().chain(self.of(writer).last()) {
            let mut past = cause.seen;
            past[cause.writer.index()] += 1;
            seen = std::array::from_fn(|stream| seen[stream].max(past[stream]));
        }
        seen
    }

    /// V1: the segment of a writer's next record.
    pub(crate) fn segment(&self, writer: ServerId) -> Term {
        let begins = |entry: &Entry| match entry.kind {
            Kind::Change(term) => Some(term.next()),
            _ => None,
        };
        self.of(writer).iter().rev().find_map(begins).unwrap_or(Term(0))
    }

    /// A writer's first valid vote of `term` for `batch` or a later one.
    pub(crate) fn first_vote(&self, writer: ServerId, term: Term, batch: Batch) -> Option<&Entry> {
        self.of(writer).iter().find(|entry| entry.vote_in(term) >= Some(batch))
    }

    /// C1: the last batch that `f + 1` valid votes of `term` reach within `cut`.
    pub(crate) fn committed(&self, term: Term, cut: Cut) -> Option<Batch> {
        let mut votes: [_; N] = std::array::from_fn(|stream| {
            let within = &self.0[stream][..cut[stream] as usize];
            within.iter().filter_map(|entry| entry.vote_in(term)).max()
        });
        votes.sort_unstable();
        votes[N / 2]
    }
}
