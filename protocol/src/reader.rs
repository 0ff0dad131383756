//! Turns the records of all streams into committed batches.
//!
//! [`Reader::read`] takes a record and returns its [`RecordEffect`]. [`Reader::take_committed`]
//! returns the committed batches in sequence. The rules are V0 to V3, B1 and C1 (section 4).
//!
//! The result is a pure function of the stream prefixes read. Each record is evaluated once,
//! against its own causal past. Readers of the same records therefore agree, and further records
//! never retract a conclusion.
//!
//! The module `start` starts a reader from a checkpoint, and prunes a running reader to one
//! (section 6).

mod echoes;
mod invariants;
mod marked;
mod start;
mod term;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use shared_registers::checkpoint::Claims;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, Micros, OrderId, Position, Seq, ServerId, Term};
use shared_registers::order;
use shared_registers::record::{Accept, Body, Checkpoint, Propose, Record, Stamp};

pub use start::{Start, WriterStart};
use term::{LiveBatch, Opening};
pub use term::{Mark, TermState};
use writer::{ChangeAt, Writer};

use crate::canary::{Canary, GuestCanary, broken};
use crate::generation::seal;
use crate::limits::SHARED_PAYLOAD_BYTES;

/// A request of a batch that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOrder {
    /// The request's id: client, session and count.
    pub id: OrderId,
    /// Its digest: see [`order::digest`].
    pub digest: Digest,
    /// The message. The small messages of a batch share one buffer.
    pub payload: Bytes,
    /// Whether its client signed it.
    pub signed: bool,
    /// Whether the request before it in the batch has the same proof, which was verified once.
    pub shares_proof: bool,
}

/// A committed batch, to be delivered.
#[derive(Clone, Debug)]
pub struct CommittedBatch {
    /// Its number.
    pub batch: Batch,
    /// The chain value after it.
    pub chain: Digest,
    /// The term that proposed it.
    pub term: Term,
    /// When the host of its proposer admitted it.
    pub time: Micros,
    /// How far it advances the lease clock, in microseconds (L1).
    pub elapsed: u32,
    /// Whether this batch takes the history's weight past a multiple of `K`, or has a seal. If so,
    /// a checkpoint is due here in its term (section 6, G4).
    pub due: bool,
    /// Its requests.
    pub orders: Arc<[ReadOrder]>,
}

/// Where a term begins (B1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    /// The last batch that it takes over.
    pub batch: Batch,
    /// The term whose chain it continues; `None` before any vote.
    pub parent: Option<Term>,
    /// The chain value there.
    pub chain: Digest,
}

/// The effect of a record under the reading rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordEffect {
    /// A live batch, or opening, of a term.
    Proposed(Term),
    /// A vote that counts.
    Voted(Term),
    /// A CHANGE.
    Changed(Term),
    /// The reading rules ignore the record.
    Nothing,
}

// An alias that keeps existing callers compiling.
#[doc(hidden)]
pub use self::RecordEffect as Said;

/// The reader of all streams of a cluster.
pub struct Reader {
    n: usize,
    f: usize,
    window: u64,
    checkpoint_weight: u64,
    writers: Vec<Writer>,
    terms: BTreeMap<Term, TermState>,
    /// How many distinct writers have a CHANGE of exactly this term.
    changed: BTreeMap<Term, usize>,
    entered: Term,
    /// The first term that counts: that of the checkpoint that it started from, or was pruned to.
    oldest: Term,
    /// The bases of open terms. A checkpoint of a term is due at its base.
    bases: BTreeSet<(Batch, Term)>,
    /// Terms that still hold the requests of undelivered batches.
    holding: BTreeSet<Term>,
    committed: (Term, Batch),
    /// P8: a vote that is sure to be read.
    foreseen: Option<(ServerId, Term, Batch)>,
    taken: (Batch, Digest),
    claims: Claims,
    /// The claim of the last record read, and that record's other effect.
    claim: Option<Checkpoint>,
    said: RecordEffect,
    /// Weight of the history at the stable checkpoint.
    stable_history: u64,
    /// The checkpoint that everything is pruned to.
    pruned: Option<(Term, Batch)>,
}

impl Reader {
    /// A reader that has read nothing. `window` is `W` (V2), `checkpoint_weight` is `K` (section
    /// 6).
    pub fn new(cluster: ClusterId, n: usize, window: u64, checkpoint_weight: u64) -> Reader {
        // C_0 names the cluster: chains of two clusters never meet.
        let start = Digest::of(&[&cluster.0]);
        let base = Base { batch: Batch(0), parent: None, chain: start };
        let first = TermState::open(Seq(0), Box::default(), base, 0);
        Reader {
            n,
            f: n / 2,
            window,
            checkpoint_weight: checkpoint_weight.max(1),
            writers: (0..n).map(|_| Writer::default()).collect(),
            terms: BTreeMap::from([(Term(0), first)]),
            changed: BTreeMap::new(),
            entered: Term(0),
            oldest: Term(0),
            bases: BTreeSet::new(),
            holding: BTreeSet::new(),
            committed: (Term(0), Batch(0)),
            foreseen: None,
            taken: (Batch(0), start),
            claims: Claims::new(n, None),
            claim: None,
            said: RecordEffect::Nothing,
            stable_history: 0,
            pruned: None,
        }
    }

    /// Whether a record may be read now: it is its stream's next, and everything that its `seen`
    /// names has been read (V0).
    pub fn can_read(&self, stamp: &Stamp) -> bool {
        let next = self.writers[stamp.writer.index()].read.next() == stamp.seq;
        if broken(Canary::V0Seen) {
            return next;
        }
        next && stamp.seen.iter().zip(&self.writers).all(|(seen, writer)| *seen <= writer.read.0)
    }

    /// Reads a record, for which [`Self::can_read`] must hold.
    pub fn read(&mut self, record: &Record<'_>) -> RecordEffect {
        let stamp = &record.stamp;
        assert!(self.can_read(stamp), "V0: a record was read before its causal past");
        self.writers[stamp.writer.index()].read = stamp.seq;
        self.claim = None;
        self.said = match Body::decode(record.body, self.n) {
            Ok(Body::Propose(propose)) => self.read_propose(stamp, &propose),
            Ok(Body::Accept(accept)) => {
                let said = self.read_accept(stamp, &accept);
                self.read_claim(stamp, accept.checkpoint);
                said
            }
            Ok(Body::Change(change)) => self.read_change(stamp, change.term),
            // Hosts admit only well-formed bodies (R1), and ECHOs.
            Err(_) => self.read_echo(record).unwrap_or(RecordEffect::Nothing),
        };
        self.note_mark(record);
        self.said
    }

    /// The effect of the last record read.
    pub fn said(&self) -> RecordEffect {
        self.said
    }

    // V1: a CHANGE closes its writer's segments up to its term.
    fn read_change(&mut self, stamp: &Stamp, term: Term) -> RecordEffect {
        let marked = self.marked_within(term, &stamp.seen);
        let writer = &mut self.writers[stamp.writer.index()];
        if term < writer.segment {
            return RecordEffect::Nothing; // R1 does not admit it.
        }
        let highest = writer.highest().max(marked.filter(|_| !GuestCanary::Y6OldBase.is_broken()));
        writer.changes.insert(term, ChangeAt { seq: stamp.seq, highest });
        writer.segment = match broken(Canary::V1Jump) {
            false => term.next(),
            true => writer.segment.next(),
        };
        let writers = self.changed.entry(term).or_default();
        *writers += 1;
        if *writers == self.f + 1 {
            self.entered = self.entered.max(term.next());
        }
        RecordEffect::Changed(term)
    }

    // V2: proposals of term t are in segment t of its sequencer's stream.
    fn read_propose(&mut self, stamp: &Stamp, propose: &Propose<'_>) -> RecordEffect {
        let term = propose.term;
        let in_segment =
            self.writers[stamp.writer.index()].segment == term || broken(Canary::V1Propose);
        if !in_segment || term.sequencer(self.n) != stamp.writer {
            return RecordEffect::Nothing; // V1
        }
        if term < self.oldest {
            return RecordEffect::Nothing; // The term precedes the stable checkpoint.
        }
        let reopens = broken(Canary::V2Reopened) && term.0 > 0 && propose.orders.is_empty();
        let known = self.terms.get(&term).filter(|_| !reopens);
        // A reader that starts from a checkpoint may know the term before its opening is read.
        let opens = term.0 > 0 && known.is_none_or(|state| state.declared() == stamp.seq);
        if known.is_none() {
            let opening = self.opening(stamp, propose);
            self.terms.insert(term, opening);
        }
        if self.terms[&term].is_dead() {
            return RecordEffect::Nothing;
        }
        let empty_opening = opens && propose.orders.is_empty();
        if !empty_opening && !self.take_original(stamp, term) && !self.extend(stamp, propose) {
            if opens {
                // An opening whose own batch breaks the rule opens nothing.
                self.terms.insert(term, TermState::dead(stamp.seq));
            } else {
                self.terms.get_mut(&term).expect("inserted above").kill();
            }
            return RecordEffect::Nothing;
        }
        if opens {
            self.bases.insert((self.terms[&term].base().batch, term));
        }
        // A live PROPOSE is its writer's vote (V3).
        if !(broken(Canary::V3Propose) || opens && broken(Canary::V3Opening)) {
            let last = self.terms[&term].last();
            self.count_vote(stamp, term, last);
        }
        RecordEffect::Proposed(term)
    }

    // V2: the first proposal of a later term must cite f + 1 CHANGEs of the term before.
    fn opening(&self, stamp: &Stamp, propose: &Propose<'_>) -> TermState {
        let count = propose.evidence.len() + usize::from(broken(Canary::V2EvidenceCount));
        let saw = |cited: &Position| is_in_past(*cited, stamp) || broken(Canary::V2EvidenceSeen);
        let valid = count == self.f + 1 && propose.evidence.iter().all(saw);
        let base = valid.then(|| self.base_of(propose.term, &propose.evidence)).flatten();
        match base {
            Some(base) => {
                let of = base.parent.and_then(|parent| self.terms.get(&parent));
                let history =
                    of.and_then(|parent| parent.mark(base.batch)).map_or(0, |m| m.history);
                TermState::open(stamp.seq, stamp.seen.clone(), base, history)
            }
            None => TermState::dead(stamp.seq),
        }
    }

    /// B1: the base that an opening of `term` with this evidence has; `None` if the evidence is not
    /// CHANGEs of exactly the term before, by distinct writers.
    pub fn base_of(&self, term: Term, evidence: &[Position]) -> Option<Base> {
        let before = Term(term.0.checked_sub(1)?);
        let (mut writers, mut votes) = (BTreeSet::new(), Vec::new());
        for cited in evidence {
            let change = self.writers.get(cited.writer.index())?.change_at(cited.seq, before)?;
            if !writers.insert(cited.writer) && !broken(Canary::V2EvidenceWriters) {
                return None;
            }
            if cited.writer == term.sequencer(self.n) || !broken(Canary::B1OwnVotes) {
                votes.push(change.highest);
            }
        }
        Some(match highest(votes) {
            None => Base { parent: None, ..self.terms.get(&Term(0))?.base() },
            Some((parent, batch)) => {
                let chain = self.terms.get(&parent)?.chain_at(batch)?;
                Base { batch, parent: Some(parent), chain }
            }
        })
    }

    /// `f + 1` CHANGEs of the term before `term`, if enough were read.
    pub fn evidence_for(&self, term: Term) -> Option<Vec<Position>> {
        let before = Term(term.0.checked_sub(1)?);
        let cited = ServerId::all(self.n).filter_map(|writer| {
            let change = self.writers[writer.index()].changes.get(&before)?;
            Some(Position { writer, seq: change.seq })
        });
        let evidence: Vec<_> = cited.take(self.f + 1).collect();
        (evidence.len() == self.f + 1).then_some(evidence)
    }

    // V2: batches are consecutive, never empty, never more than W past what the term's own votes
    // commit within the record's past, or past the base.
    fn extend(&mut self, stamp: &Stamp, propose: &Propose<'_>) -> bool {
        let base = self.terms[&propose.term].base().batch;
        let committed = self.committed_within(propose.term, &stamp.seen).unwrap_or(base);
        let limit = committed.0.saturating_add(self.window);
        if broken(Canary::V2Consecutive) {
            self.terms.get_mut(&propose.term).expect("it is open").withdraw(propose.batch);
        }
        let term = &self.terms[&propose.term];
        let ahead = propose.batch.0 > limit && !broken(Canary::V2Window);
        if propose.batch != term.last().next() || ahead {
            return false;
        }
        let orders = Self::read_orders(&propose.orders);
        let mut digests = Vec::with_capacity(orders.len() * 32);
        for order in orders.iter() {
            digests.extend_from_slice(&order.digest.0);
        }
        // C_b = H(C_{b-1} || digest of batch b), over its requests without their MACs.
        let before = term.last_mark();
        let chain = Digest::of(&[&before.chain.0, &Digest::of(&[&digests]).0]);
        let weight: u64 = orders.iter().map(|o| order::weight(o.payload.len())).sum();
        let history = before.history.saturating_add(weight);
        // G4. The form suffices, so that readers need no key to agree.
        let due = before.history / self.checkpoint_weight < history / self.checkpoint_weight
            || orders.iter().any(|order| seal::split(order.id.client, &order.payload).is_some());
        let live = LiveBatch {
            mark: Mark { seq: stamp.seq, chain, history },
            time: stamp.time,
            elapsed: stamp.elapsed,
            cut: due.then(|| stamp.seen.clone()),
            orders: Some(orders),
        };
        self.holding.insert(propose.term);
        self.terms.get_mut(&propose.term).expect("looked up above").push(live);
        true
    }

    fn read_orders(orders: &[order::OrderView<'_>]) -> Arc<[ReadOrder]> {
        let is_small = |payload: &&[u8]| payload.len() <= SHARED_PAYLOAD_BYTES;
        let payloads = orders.iter().map(|order| order.payload).filter(is_small);
        let mut small = Vec::with_capacity(payloads.clone().map(<[u8]>::len).sum());
        payloads.for_each(|payload| small.extend_from_slice(payload));
        let mut small = Bytes::from(small);
        // R1: the proposer's host has checked the digests.
        let read = |(i, order): (usize, &order::OrderView<'_>)| ReadOrder {
            id: order.id,
            digest: order.digest,
            payload: match is_small(&order.payload) {
                true => small.split_to(order.payload.len()),
                false => Bytes::copy_from_slice(order.payload),
            },
            signed: matches!(order.proof, order::Proof::Signature(_)),
            shares_proof: i > 0 && orders[i - 1].proof == order.proof,
        };
        orders.iter().enumerate().map(read).collect()
    }

    /// The last batch that `term`'s own votes commit within the causal past `seen`.
    fn committed_within(&self, term: Term, seen: &[u64]) -> Option<Batch> {
        self.committed_by(term, self.f, |k| self.writers[k].vote_within(term, seen[k]))
    }

    /// C1, Y5: the last batch that `f + 1` writers reach, one of which is the sequencer. `vote`
    /// gives each writer's highest vote of `term`.
    fn committed_by(
        &self,
        term: Term,
        f: usize,
        vote: impl Fn(usize) -> Option<Batch>,
    ) -> Option<Batch> {
        let reached = quorum((0..self.n).map(&vote), f)?;
        if GuestCanary::Y5EchoesCommit.is_broken() || broken(Canary::R9OwnVote) {
            return Some(reached);
        }
        let base = || self.terms.get(&term).map(|state| state.base().batch);
        Some(vote(term.sequencer(self.n).index()).or_else(base)?.min(reached))
    }

    /// The last batch that is committed by votes among the first `upto` records of each stream.
    pub fn committed_upto(&self, upto: &[u64]) -> Batch {
        // A later term takes over whatever earlier ones commit.
        let f = match broken(Canary::R9Proposal) || broken(Canary::R9OwnVote) {
            false => self.f - usize::from(broken(Canary::R9Quorum)),
            true => 0,
        };
        let committed = |term: &Term| {
            self.committed_by(*term, f, |k| self.writers[k].vote_within(*term, *upto.get(k)?))
        };
        self.terms.keys().rev().find_map(committed).unwrap_or_default()
    }

    /// The last batch that a term's own votes commit, if `writer` votes for it up to this batch.
    pub fn committed_with(&self, (voter, term, upto): (ServerId, Term, Batch)) -> Option<Batch> {
        self.committed_by(term, self.f, |k| match k == voter.index() {
            true => Some(upto),
            false => self.writers[k].vote_within(term, u64::MAX),
        })
    }

    // V3: whether an ACCEPT is a vote.
    fn read_accept(&mut self, stamp: &Stamp, accept: &Accept) -> RecordEffect {
        let (Some(vote), term) = (accept.vote, accept.term) else { return RecordEffect::Nothing };
        let writer = &self.writers[stamp.writer.index()];
        if writer.segment != term && !broken(Canary::V1Vote) {
            return RecordEffect::Nothing; // V1
        }
        let Some(state) = self.terms.get(&term) else { return RecordEffect::Nothing };
        let seen = Seq(stamp.seen[term.sequencer(self.n).index()]);
        let stands = match state.opening() {
            Opening::At(opening) => {
                let saw = |seq| seq <= seen || broken(Canary::V3Unseen);
                opening <= seen && state.mark(vote.upto).is_some_and(|mark| saw(mark.seq))
            }
            Opening::None => false,
        };
        let chain = state.chain_at(vote.upto) == Some(vote.chain) || broken(Canary::V3Chain);
        let rising =
            writer.vote_within(term, stamp.seq.0) <= Some(vote.upto) || broken(Canary::V3Falling);
        // Y4: the position of a lost proposal is used again.
        let has_original =
            vote.upto <= state.last_original() || GuestCanary::Y4ByPosition.is_broken();
        if !(stands && has_original && chain && rising) {
            return RecordEffect::Nothing;
        }
        self.count_vote(stamp, term, vote.upto);
        RecordEffect::Voted(term)
    }

    // C1: f + 1 votes of one term commit its chain.
    fn count_vote(&mut self, stamp: &Stamp, term: Term, upto: Batch) {
        self.writers[stamp.writer.index()].vote(stamp.seq, term, upto);
        self.commit(term);
    }

    /// P8: counts a vote towards commits before its record is read.
    pub fn foresee(&mut self, (writer, term, upto): (ServerId, Term, Batch)) {
        if self.segment(writer) == term || broken(Canary::P8Behind) {
            self.foreseen = Some((writer, term, upto));
            self.commit(term);
        }
    }

    fn commit(&mut self, term: Term) {
        let vote = |k: usize| {
            let foreseen = self.foreseen.filter(|vote| (vote.0.index(), vote.1) == (k, term));
            self.writers[k].vote_within(term, u64::MAX).max(foreseen.map(|vote| vote.2))
        };
        let Some(batch) = self.committed_by(term, self.f, vote) else { return };
        if let Some(state) = self.terms.get_mut(&term) {
            state.commit(batch);
        }
        if batch > self.committed.1 {
            self.committed = (term, batch);
        }
    }

    /// The next committed batch that was not taken yet, in sequence.
    pub fn take_committed(&mut self) -> Option<CommittedBatch> {
        let batch = self.taken.0.next();
        if batch > self.committed.1 {
            return None;
        }
        let term = self.term_holding(self.committed.0, batch);
        let live = self.terms[&term].get(batch).expect("a committed batch was read");
        let orders = live.orders.clone().expect("orders stay until their batch is taken");
        let (chain, time, due) = (live.mark.chain, live.time, live.cut.is_some());
        let taken = CommittedBatch { batch, term, chain, time, elapsed: live.elapsed, due, orders };
        self.taken = (batch, taken.chain);
        let terms = &mut self.terms;
        self.holding.retain(|term| {
            terms.get_mut(term).is_some_and(|state| state.forget_orders_upto(batch))
        });
        Some(taken)
    }

    /// The term that holds batch `batch` of `term`'s chain: itself, or one that it continues.
    fn term_holding(&self, mut term: Term, batch: Batch) -> Term {
        while let Some(base) = self.terms.get(&term).map(TermState::base) {
            match base.parent {
                Some(parent) if batch <= base.batch => term = parent,
                _ => break,
            }
        }
        term
    }

    /// The requests of the batches of `term`'s chain that are not taken yet, in sequence.
    pub fn untaken(&self, term: Term) -> impl Iterator<Item = &Arc<[ReadOrder]>> {
        let last = self.terms.get(&term).map_or(Batch(0), TermState::last);
        (self.taken.0.0 + 1..=last.0).filter_map(move |batch| {
            let holder = self.term_holding(term, Batch(batch));
            self.terms.get(&holder)?.get(Batch(batch))?.orders.as_ref()
        })
    }

    /// Records read of a stream.
    pub fn read_count(&self, writer: ServerId) -> Seq {
        self.writers[writer.index()].read
    }

    /// The segment that a writer is in (V1).
    pub fn segment(&self, writer: ServerId) -> Term {
        self.writers[writer.index()].segment
    }

    /// A writer's highest vote of a term.
    pub fn vote(&self, writer: ServerId, term: Term) -> Option<Batch> {
        self.writers[writer.index()].vote_within(term, u64::MAX)
    }

    /// The newest term that `f + 1` CHANGEs of the one before let a replica enter (P4).
    pub fn entered(&self) -> Term {
        self.entered
    }

    /// The first term that counts. A checkpoint has settled all earlier terms.
    pub fn oldest(&self) -> Term {
        self.oldest
    }

    /// What is known of a term; `None` before its opening.
    pub fn term(&self, term: Term) -> Option<&TermState> {
        self.terms.get(&term)
    }

    /// Q11: the last live batch of the highest open term, or its base. No later batch is committed
    /// anywhere, unless its proposal is unread.
    pub(crate) fn last_live(&self) -> Batch {
        let from = if broken(Canary::Q11EnteredTerm) { self.entered } else { Term(0) };
        let highest = self.terms.range(from..).rfind(|(_, term)| term.is_open());
        highest.map_or(Batch(0), |(_, term)| match GuestCanary::Y4QueriesSkipEchoes.is_broken() {
            false => term.last(),
            true => term.last_original(),
        })
    }

    /// The last committed batch (C1).
    pub fn committed(&self) -> Batch {
        self.committed.1
    }

    /// The first term whose votes commit the last committed batch and are not pruned.
    pub(crate) fn committing_term(&self) -> Term {
        self.committed.0.max(self.oldest)
    }

    /// The last batch that was taken for delivery, and the chain value after it.
    pub fn taken(&self) -> (Batch, Digest) {
        self.taken
    }
}

/// Whether `position` lies within the causal past of the record with this stamp.
fn is_in_past(position: Position, stamp: &Stamp) -> bool {
    let seen = stamp.seen.get(position.writer.index());
    seen.is_some_and(|seen| (1..=*seen).contains(&position.seq.0))
}

/// The highest of the cited writers' votes, by term, then by batch (B1); `None` is no vote.
fn highest(votes: Vec<Option<(Term, Batch)>>) -> Option<(Term, Batch)> {
    let votes = votes.into_iter();
    if broken(Canary::B1Lowest) {
        return votes.min().flatten();
    } else if broken(Canary::B1BatchOnly) {
        return votes.max_by_key(|vote| vote.map(|(term, upto)| (upto, term))).flatten();
    }
    votes.max().flatten()
}

/// The highest batch that `f + 1` of the votes reach.
fn quorum(votes: impl Iterator<Item = Option<Batch>>, f: usize) -> Option<Batch> {
    let mut reached = [Batch(0); shared_registers::limits::MAX_SERVERS];
    let mut count = 0;
    for batch in votes.flatten() {
        reached[count] = batch;
        count += 1;
    }
    let reached = &mut reached[..count];
    reached.sort_unstable();
    let needed = f + usize::from(!broken(Canary::C1Quorum));
    reached.len().checked_sub(needed).map(|i| reached[i])
}

#[cfg(test)]
mod tests;
