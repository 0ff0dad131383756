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

pub(crate) fn join(one: Cut, other: Cut) -> Cut {
    std::array::from_fn(|stream| one[stream].max(other[stream]))
}

/// What a record says. The `batch` of an empty PROPOSE is the base that it votes for.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(crate) enum Kind {
    Propose {
        term: Term,
        batch: Batch,
        is_empty: bool,
        evidence: Evidence,
    },
    Vote {
        term: Term,
        upto: Batch,
        chain: Digest,
    },
    /// It carries the proposal that `proposer` has stamped with the `seen` in `past`.
    Echo {
        term: Term,
        batch: Batch,
        proposer: ServerId,
        past: Cut,
    },
    Change(Term),
    Claim {
        term: Term,
        batch: Batch,
        cut: Cut,
    },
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
    /// Y4: it carries a proposal with a flaw.
    Carried,
}

/// What a host has done with a record.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(crate) enum Fate {
    Unmarked,
    Marked,
    /// It was sent ahead, and then lost in a power failure.
    Lost,
}

/// A record, with its host's stamp (R2, R4).
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(crate) struct Entry {
    pub(crate) writer: ServerId,
    pub(crate) seen: Cut,
    pub(crate) kind: Kind,
    pub(crate) flaw: Option<Flaw>,
    pub(crate) fate: Fate,
}

impl Entry {
    pub(crate) fn position(&self) -> Position {
        Position { writer: self.writer, seq: Seq(self.seen[self.writer.index()] + 1) }
    }

    /// This record and its `seen`.
    pub(crate) fn past(&self) -> Cut {
        let mut past = self.seen;
        past[self.writer.index()] += 1;
        past
    }

    /// V3: the batch that this record validly votes for in a term.
    pub(crate) fn vote_in(&self, wanted: Term) -> Option<Batch> {
        match self.kind {
            Kind::Propose { term, batch, .. }
            | Kind::Vote { term, upto: batch, .. }
            | Kind::Echo { term, batch, .. } => {
                (term == wanted && self.flaw.is_none()).then_some(batch)
            }
            Kind::Change(_) | Kind::Claim { .. } => None,
        }
    }
}

/// R3: each stream has one history.
#[derive(Clone, Debug, Default, Hash, PartialEq)]
pub(crate) struct Streams {
    records: [Vec<Entry>; N],
    /// A proposal that only ECHOs can have.
    pub(crate) lost: Option<Entry>,
}

impl Streams {
    pub(crate) fn push(&mut self, entry: Entry) {
        match entry.fate {
            Fate::Lost => self.lost = Some(entry),
            Fate::Unmarked | Fate::Marked => self.records[entry.writer.index()].push(entry),
        }
    }

    /// Y2: whether a writer has lost a proposal, and has written no CHANGE since.
    pub(crate) fn is_fenced(&self, writer: ServerId) -> bool {
        self.lost.filter(|lost| lost.writer == writer).is_some_and(|lost| {
            let since = &self.of(writer)[lost.seen[writer.index()] as usize..];
            !since.iter().any(|entry| matches!(entry.kind, Kind::Change(_)))
        })
    }

    /// The highest valid marked vote of `term` within `cut`.
    pub(crate) fn marked(&self, term: Term, cut: Cut) -> Option<Batch> {
        let marked = self.entries().filter(|it| it.fate == Fate::Marked && covers(cut, it.past()));
        marked.filter_map(|entry| entry.vote_in(term)).max()
    }

    pub(crate) fn of(&self, writer: ServerId) -> &[Entry] {
        &self.records[writer.index()]
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.records.iter().flatten()
    }

    pub(crate) fn ends(&self) -> Cut {
        self.records.each_ref().map(|stream| stream.len() as u64)
    }

    /// R4: the least `seen` of a writer's next record that includes `causes`.
    pub(crate) fn least_seen(&self, writer: ServerId, causes: &[&Entry]) -> Cut {
        let mut seen = [0; N];
        for cause in causes.iter().copied().chain(self.of(writer).last()) {
            seen = join(seen, cause.past());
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

    /// C1, Y5: the last batch that `f + 1` valid votes of `term` reach within `cut`.
    pub(crate) fn committed(&self, term: Term, cut: Cut) -> Option<Batch> {
        let mut votes: [_; N] = std::array::from_fn(|stream| {
            let within = &self.records[stream][..cut[stream] as usize];
            within.iter().filter_map(|entry| entry.vote_in(term)).max()
        });
        // Term 0 needs no opening that votes for its base.
        let sequencers = votes[term.sequencer(N).index()].or(Some(Batch(0)));
        votes.sort_unstable();
        votes[N / 2].min(sequencers)
    }
}
