//! What must hold in every state of the search.

use protocol::reader::Reader;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;

use crate::reading::{Reading, TRUE_SNAPSHOT};
use crate::streams::{Cut, Entry, Kind, LAST_BATCH, N, Streams, TERMS};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Promise {
    /// Section 8: every later term continues a committed batch.
    CommitsLast,
    /// V1 to V3: a record counts if and only if it breaks no rule.
    ValidRecordsCount,
    /// C1: a batch is committed if and only if it has `f + 1` valid votes.
    VotesCommit,
    /// Sections 4 and 6: neither the order of reading nor pruning changes a conclusion.
    ReadersAgree,
    /// Section 6: a reader that starts from any checkpoint concludes the same.
    StartsAgree,
    /// Section 6: the highest checkpoint with `f + 1` valid claims is the stable one.
    ClaimsStabilise,
    /// Y6: a base is no lower than any marked vote that its evidence has seen.
    MarksCount,
    /// R9, Y7: a disk allows an answer only with a term's `f + 1` votes, or with a marked one.
    DisksSuffice,
}

impl Promise {
    pub(crate) const ALL: [Promise; 8] = [
        Promise::CommitsLast,
        Promise::ValidRecordsCount,
        Promise::VotesCommit,
        Promise::ReadersAgree,
        Promise::StartsAgree,
        Promise::ClaimsStabilise,
        Promise::MarksCount,
        Promise::DisksSuffice,
    ];

    pub(crate) fn holds(self, streams: &Streams, reading: &Reading) -> bool {
        let full = &reading.reader;
        match self {
            Promise::CommitsLast => TERMS.into_iter().all(|term| is_continued(full, term)),
            Promise::ValidRecordsCount => !reading.has_misjudged,
            Promise::VotesCommit => TERMS
                .into_iter()
                .all(|term| committed(full, term) == streams.committed(term, streams.ends())),
            Promise::ReadersAgree => {
                let other = Reading::pruning(streams).reader;
                other.stable() == full.stable() && agree(full, &other)
            }
            Promise::StartsAgree => places()
                .filter_map(|(term, batch)| full.start_at(term, batch))
                .all(|start| agree(full, &Reading::from_start(streams, &start).reader)),
            Promise::ClaimsStabilise => full.stable() == highest_with_quorum(streams).as_ref(),
            Promise::MarksCount => streams.entries().all(|it| counts_marks(streams, full, it)),
            Promise::DisksSuffice => streams
                .entries()
                .all(|last| full.durable_upto(&last.past()) == kept_by(streams, last.past())),
        }
    }
}

fn counts_marks(streams: &Streams, reader: &Reader, entry: &Entry) -> bool {
    let (Kind::Propose { term, evidence, .. }, None) = (entry.kind, entry.flaw) else {
        return true;
    };
    let base = reader.term(term).and_then(|it| Some((it.base().parent?, it.base().batch)));
    let cited = streams.entries().filter(|it| evidence.contains(&Some(it.position())));
    let marked = |change: &Entry| {
        let earlier = (0..term.0).map(Term);
        earlier.filter_map(|term| Some((term, streams.marked(term, change.seen)?))).max()
    };
    cited.filter_map(marked).max() <= base
}

fn kept_by(streams: &Streams, disk: Cut) -> Batch {
    let in_term = |term| {
        let by_mark = streams.marked(term, disk).min(streams.committed(term, streams.ends()));
        streams.committed(term, disk).max(by_mark)
    };
    TERMS.into_iter().filter_map(in_term).max().unwrap_or_default()
}

/// Wherever a checkpoint can be.
fn places() -> impl Iterator<Item = (Term, Batch)> {
    TERMS.into_iter().flat_map(|term| (0..=LAST_BATCH.0).map(move |batch| (term, Batch(batch))))
}

fn committed(reader: &Reader, term: Term) -> Option<Batch> {
    reader.term(term)?.committed()
}

/// The theorem of section 8, for the last batch that `term` commits.
fn is_continued(reader: &Reader, term: Term) -> bool {
    let Some(batch) = committed(reader, term) else { return true };
    let is_open = |later: &Term| reader.term(*later).is_some_and(|state| state.is_open());
    let mut later = TERMS.into_iter().filter(|later| *later > term).filter(is_open);
    later.all(|later| chain(reader, later, batch) == chain(reader, term, batch))
}

/// The value of a term's chain at a batch, which it may have inherited (B1).
fn chain(reader: &Reader, term: Term, batch: Batch) -> Option<Digest> {
    let state = reader.term(term)?;
    if batch >= state.base().batch {
        return state.chain_at(batch);
    }
    chain(reader, state.base().parent?, batch)
}

/// Compares all that `other` has not settled by its stable checkpoint.
fn agree(full: &Reader, other: &Reader) -> bool {
    let summary = |reader: &Reader, term| {
        let it = reader.term(term)?;
        Some((it.is_open(), it.is_dead(), it.base(), it.last(), it.chain(), it.committed()))
    };
    let stable = other.stable().map(|stable| (stable.term, stable.batch));
    let mut terms = TERMS.into_iter().filter(|term| *term >= other.oldest());
    let mut later = places().filter(|place| Some(*place) > stable);
    full.taken() == other.taken()
        && full.entered() == other.entered()
        && terms.all(|term| summary(full, term) == summary(other, term))
        && later.all(|(term, batch)| full.start_at(term, batch) == other.start_at(term, batch))
}

fn highest_with_quorum(streams: &Streams) -> Option<Checkpoint> {
    let valid = || streams.entries().filter(|entry| entry.flaw.is_none()).map(|entry| entry.kind);
    let with_quorum = valid().filter_map(|kind| {
        let Kind::Claim { term, batch, cut } = kind else { return None };
        let claims = valid().filter(|other| *other == kind).count();
        (claims > N / 2).then(|| Checkpoint { term, batch, digest: TRUE_SNAPSHOT, cut: cut.into() })
    });
    with_quorum.max()
}
