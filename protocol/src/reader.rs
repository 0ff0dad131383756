//! Decides which batches of requests are committed, in the same way at every server, although up to
//! `f` of the `n = 2f + 1` servers lie.
//!
//! Each server has an untrusted *guest*, which runs this code, and a trusted *host*. The guest is
//! the *writer* of one append-only log of records, its *stream*. The hosts copy all streams to each
//! other, so a liar cannot show different records to different servers. But it can write nonsense,
//! such as a vote for a batch that nobody has proposed. The reader judges each record, and counts
//! the valid votes in majority quorums, as Paxos and Raft do.
//!
//! One server, the *sequencer*, leads for a *term*. There are four kinds of record:
//!
//! * PROPOSE: the sequencer proposes a batch, and votes for it. A valid proposal is *live*. The
//!   first invalid one makes the term *dead*: no later proposal of that term counts.
//! * ACCEPT: a vote for all batches of a term up to a number. `f + 1` votes commit a batch.
//! * CHANGE: the writer leaves a term. The next term's first PROPOSE, its *opening*, cites `f + 1`
//!   CHANGEs. The highest vote behind these is the new term's *base*, the last batch that it
//!   inherits.
//! * ECHO, our addition to the paper's three: a vote like an ACCEPT, which carries a copy of the
//!   proposal so that a write waits for only one sync of the disks.
//!
//! A *chain value* is a hash of all batches up to one, so equal values mean equal histories.
//!
//! # What must always hold
//!
//! * Readers of the same records agree, in whichever order the streams arrive. The host stamps each
//!   record with `seen`, a vector clock that says how much of each stream the writer could have
//!   read. A record is judged once, against that causal past, and never against what else this
//!   reader happens to know.
//! * Reading more never retracts a conclusion. In particular, a commit is final.
//! * The base of a term includes every batch that an earlier term commits, because the `f + 1`
//!   voters and the `f + 1` cited writers have a server in common.
//!
//! These are the rules V0 to V3, B1 and C1 of `docs/internals/protocol/ordering.md`. A call of
//! `broken` or `is_broken` is a *canary*: it switches a rule off to test the simulator, and is the
//! constant `false` in production.
//!
//! Feed records to [`Reader::read`], and fetch the result with [`Reader::take_committed`]. The
//! module `start` starts a reader from a checkpoint, and prunes a running reader to one.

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

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::generation::seal;
use crate::limits::SHARED_PAYLOAD_BYTES;

/// A request of a batch that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOrder {
    /// The request's id: client, session and count.
    pub id: OrderId,
    /// The request's digest: see [`order::digest`].
    pub digest: Digest,
    /// The message. The small messages of a batch share one buffer.
    pub payload: Bytes,
    /// Whether the client signed the request, instead of sending MACs.
    pub signed: bool,
    /// Whether the previous request of the batch has the same proof, so that one verification
    /// covered both.
    pub shares_proof: bool,
}

/// A committed batch, to be delivered.
#[derive(Clone, Debug)]
pub struct CommittedBatch {
    /// The batch's number.
    pub batch: Batch,
    /// The chain value after the batch.
    pub chain: Digest,
    /// The term in which the batch was proposed.
    pub term: Term,
    /// When the proposer's host admitted the PROPOSE.
    pub time: Micros,
    /// How far the batch advances the clock that times leases, in microseconds (L1).
    pub elapsed: u32,
    /// Whether a checkpoint of the batch's term is due here. That is so if the total weight of all
    /// requests passes a multiple of the checkpoint weight `K`, or if the batch has a *seal*, the
    /// request that stops a cluster for a change of its servers or keys (section 6, G4).
    pub due: bool,
    /// The batch's requests.
    pub orders: Arc<[ReadOrder]>,
}

/// Where a term begins (B1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    /// The last batch that the term inherits from earlier terms.
    pub batch: Batch,
    /// The earlier term whose chain the new term continues. `None` if no cited writer had voted.
    pub parent: Option<Term>,
    /// The chain value after the inherited batch.
    pub chain: Digest,
}

/// The effect of a record under the reading rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordEffect {
    /// The record is a live proposal, or a valid opening, of this term.
    Proposed(Term),
    /// The record is an ACCEPT or an ECHO that counts as a vote in this term.
    Voted(Term),
    /// The record is a CHANGE, with which its writer leaves this term.
    Changed(Term),
    /// The reading rules ignore the record.
    Nothing,
}

/// The reader of all streams of a cluster.
pub struct Reader {
    n: usize,
    f: usize,
    /// How many batches a proposal may be ahead of the last commit of its term (`W` in V2).
    window: u64,
    /// The weight of the requests between two regular checkpoints (`K` in section 6). Never 0.
    checkpoint_weight: u64,
    writers: Vec<Writer>,
    /// Term 0 and each term whose first proposal was read, until a checkpoint prunes them.
    terms: BTreeMap<Term, TermState>,
    /// How many distinct writers have a CHANGE of exactly this term.
    changed: BTreeMap<Term, usize>,
    /// The term after the highest one that `f + 1` writers have left (P4).
    entered: Term,
    /// The first term that counts: the term of the checkpoint that the reader started from, or was
    /// pruned to.
    oldest: Term,
    /// The bases of open terms. A checkpoint of a term is due at its base.
    bases: BTreeSet<(Batch, Term)>,
    /// Terms that still hold the requests of undelivered batches.
    holding: BTreeSet<Term>,
    /// The last committed batch, and the term whose votes first committed it. The batch only rises.
    committed: (Term, Batch),
    /// The replica's own vote, which is written but may not have been read back yet (P8).
    foreseen: Option<(ServerId, Term, Batch)>,
    /// The last batch that was handed out for delivery, and its chain value. Never beyond
    /// `committed`.
    taken: (Batch, Digest),
    /// The writers' claims to have stored a checkpoint. `f + 1` equal claims make it *stable*.
    claims: Claims,
    /// The checkpoint claim of the last record read, if it had one.
    claim: Option<Checkpoint>,
    /// The effect of the last record read, apart from its claim.
    said: RecordEffect,
    /// Weight of the history at the stable checkpoint.
    stable_history: u64,
    /// The checkpoint that everything is pruned to.
    pruned: Option<(Term, Batch)>,
}

impl Reader {
    /// A reader of `n` streams that has read nothing.
    ///
    /// A proposal may be at most `window` batches ahead of the last commit (`W` in V2). A
    /// checkpoint is due after each `checkpoint_weight` of requests (`K` in section 6).
    pub fn new(cluster: ClusterId, n: usize, window: u64, checkpoint_weight: u64) -> Reader {
        // The first chain value is a hash of the cluster's id, so that no two clusters share a
        // chain value.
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

    /// Whether a record may be read now: it is the next of its stream, and everything that its
    /// `seen` names has been read. Otherwise one reader could reject a vote for a proposal that it
    /// has not read yet, while another reader counts that vote (V0).
    pub fn can_read(&self, stamp: &Stamp) -> bool {
        let is_next = self.writers[stamp.writer.index()].read.next() == stamp.seq;
        if broken(Canary::V0Seen) {
            return is_next;
        }
        is_next && stamp.seen.iter().zip(&self.writers).all(|(seen, writer)| *seen <= writer.read.0)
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
            // `Body` has only the paper's three kinds. Hosts admit no malformed body (R1), so this
            // one is an ECHO.
            Err(_) => self.read_echo(record).unwrap_or(RecordEffect::Nothing),
        };
        self.note_mark(record);
        self.said
    }

    /// The effect of the last record read.
    pub fn said(&self) -> RecordEffect {
        self.said
    }

    /// Reads a CHANGE, with which its writer leaves `term` and all earlier terms for good (V1).
    fn read_change(&mut self, stamp: &Stamp, term: Term) -> RecordEffect {
        let marked = self.marked_within(term, &stamp.seen);
        let writer = &mut self.writers[stamp.writer.index()];
        if term < writer.segment {
            // The writer has left that term already. No host admits such a CHANGE (R1).
            return RecordEffect::Nothing;
        }
        // The writer may have lost its own votes with its disk. So its CHANGE also brings along the
        // marked votes that it has seen, whoever wrote them (Y6).
        let highest = writer.highest().max(marked.filter(|_| !broken(Canary::Y6OldBase)));
        writer.changes.insert(term, ChangeAt { seq: stamp.seq, highest });
        writer.segment = if broken(Canary::V1Jump) { writer.segment.next() } else { term.next() };
        let writers = self.changed.entry(term).or_default();
        *writers += 1;
        if *writers == self.f + 1 {
            self.entered = self.entered.max(term.next());
        }
        RecordEffect::Changed(term)
    }

    /// Reads a PROPOSE. It counts only if it is from the term's sequencer, written while the
    /// sequencer was in that term (V1, V2).
    fn read_propose(&mut self, stamp: &Stamp, propose: &Propose<'_>) -> RecordEffect {
        let term = propose.term;
        let in_segment =
            self.writers[stamp.writer.index()].segment == term || broken(Canary::V1Propose);
        if !in_segment || term.sequencer(self.n) != stamp.writer {
            return RecordEffect::Nothing;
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
        // An empty opening adds no batch, and an ECHO may have added this batch already.
        let is_live =
            empty_opening || self.take_original(stamp, term) || self.extend(stamp, propose);
        if !is_live {
            if opens {
                // An opening whose own batch breaks the rule opens nothing.
                self.terms.insert(term, TermState::dead(stamp.seq));
            } else {
                // The earlier batches of the term stay live, because they may be committed.
                self.terms.get_mut(&term).expect("inserted above").kill();
            }
            return RecordEffect::Nothing;
        }
        if opens {
            self.bases.insert((self.terms[&term].base().batch, term));
        }
        // A live PROPOSE is its writer's vote (V3).
        let skips_vote = broken(Canary::V3Propose) || opens && broken(Canary::V3Opening);
        if !skips_vote {
            let last = self.terms[&term].last();
            self.count_vote(stamp, term, last);
        }
        RecordEffect::Proposed(term)
    }

    /// Judges the first proposal of a term after term 0, and returns the term as open or as dead.
    /// The proposal must cite `f + 1` CHANGEs of the term before, so that no sequencer can start a
    /// term on its own (V2).
    fn opening(&self, stamp: &Stamp, propose: &Propose<'_>) -> TermState {
        let count = propose.evidence.len() + usize::from(broken(Canary::V2EvidenceCount));
        let saw = |cited: &Position| is_in_past(*cited, stamp) || broken(Canary::V2EvidenceSeen);
        let valid = count == self.f + 1 && propose.evidence.iter().all(saw);
        let base = valid.then(|| self.base_of(propose.term, &propose.evidence)).flatten();
        match base {
            Some(base) => {
                let parent = base.parent.and_then(|parent| self.terms.get(&parent));
                let mark = parent.and_then(|parent| parent.mark(base.batch));
                let history = mark.map_or(0, |mark| mark.history);
                TermState::open(stamp.seq, stamp.seen.clone(), base, history)
            }
            None => TermState::dead(stamp.seq),
        }
    }

    /// The base of an opening of `term` that cites `evidence`: the highest vote behind the cited
    /// CHANGEs. Every reader computes the base, so a lying sequencer cannot leave out a committed
    /// batch (B1).
    ///
    /// Returns `None` unless the evidence consists of CHANGEs of exactly the term before, by
    /// distinct writers.
    pub fn base_of(&self, term: Term, evidence: &[Position]) -> Option<Base> {
        let before = Term(term.0.checked_sub(1)?);
        let (mut writers, mut votes) = (BTreeSet::new(), Vec::new());
        for cited in evidence {
            let change = self.writers.get(cited.writer.index())?.change_at(cited.seq, before)?;
            if !writers.insert(cited.writer) && !broken(Canary::V2EvidenceWriters) {
                return None;
            }
            // Every cited writer counts. Only the canary narrows this to the sequencer.
            if cited.writer == term.sequencer(self.n) || !broken(Canary::B1OwnVotes) {
                votes.push(change.highest);
            }
        }
        Some(match highest(votes) {
            // No cited writer has voted, so nothing is committed, and the history starts afresh.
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

    /// Adds the proposed batch to its term, and returns whether the proposal was valid (V2).
    ///
    /// Batch numbers must be consecutive, so that a sequencer cannot propose two batches for one
    /// number. An empty proposal has the number 0, and so fails too. The window bounds the
    /// uncommitted batches that every reader must hold.
    fn extend(&mut self, stamp: &Stamp, propose: &Propose<'_>) -> bool {
        let base = self.terms[&propose.term].base().batch;
        // Only the term's own votes move the window, because a reader that starts from a checkpoint
        // does not know the late votes of earlier terms.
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
        // C_b = H(C_{b-1} || digest of batch b). The digest covers the requests, but not their
        // MACs.
        let before = term.last_mark();
        let chain = Digest::of(&[&before.chain.0, &Digest::of(&[&digests]).0]);
        let weight: u64 = orders.iter().map(|order| order::weight(order.payload.len())).sum();
        let history = before.history.saturating_add(weight);
        let passes_multiple =
            before.history / self.checkpoint_weight < history / self.checkpoint_weight;
        // Any request in the form of a seal makes a checkpoint due, valid or not, so that readers
        // need no key to agree (G4).
        let due = passes_multiple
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

    /// Copies the requests out of their record. The small payloads share one buffer, which saves an
    /// allocation for each.
    fn read_orders(orders: &[order::OrderView<'_>]) -> Arc<[ReadOrder]> {
        let is_small = |payload: &&[u8]| payload.len() <= SHARED_PAYLOAD_BYTES;
        let payloads = orders.iter().map(|order| order.payload).filter(is_small);
        let mut small = Vec::with_capacity(payloads.clone().map(<[u8]>::len).sum());
        payloads.for_each(|payload| small.extend_from_slice(payload));
        let mut small = Bytes::from(small);
        // The proposer's host has checked the digests, so no payload is hashed here (R1).
        let read = |(i, order): (usize, &order::OrderView<'_>)| ReadOrder {
            id: order.id,
            digest: order.digest,
            payload: if is_small(&order.payload) {
                small.split_to(order.payload.len())
            } else {
                Bytes::copy_from_slice(order.payload)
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

    /// The last batch that the votes of `f + 1` writers reach (C1). `vote` gives the highest vote
    /// of `term` for a writer's index.
    ///
    /// The sequencer must be one of these writers. ECHOs alone could commit a batch whose PROPOSE
    /// was lost in a power failure, and a checkpoint needs that PROPOSE in the stream (Y5).
    fn committed_by(
        &self,
        term: Term,
        f: usize,
        vote: impl Fn(usize) -> Option<Batch>,
    ) -> Option<Batch> {
        let reached = quorum((0..self.n).map(&vote), f)?;
        if broken(Canary::Y5EchoesCommit) || broken(Canary::R9OwnVote) {
            return Some(reached);
        }
        let base = || self.terms.get(&term).map(|state| state.base().batch);
        // Without a vote, as in term 0 before its first proposal, the sequencer stands at the base.
        let by_sequencer = vote(term.sequencer(self.n).index()).or_else(base)?;
        Some(by_sequencer.min(reached))
    }

    /// The last batch that is committed by votes among the first `upto` records of each stream.
    pub fn committed_upto(&self, upto: &[u64]) -> Batch {
        let f = if broken(Canary::R9Proposal) || broken(Canary::R9OwnVote) {
            0
        } else {
            self.f - usize::from(broken(Canary::R9Quorum))
        };
        let committed = |term: &Term| {
            self.committed_by(*term, f, |k| self.writers[k].vote_within(*term, *upto.get(k)?))
        };
        // The newest term with a commit decides, because it inherits what earlier terms commit.
        self.terms.keys().rev().find_map(committed).unwrap_or_default()
    }

    /// The last batch that the votes of `term` would commit if `voter` voted for the batches up to
    /// `upto`.
    pub(crate) fn committed_with(
        &self,
        (voter, term, upto): (ServerId, Term, Batch),
    ) -> Option<Batch> {
        self.committed_by(term, self.f, |k| {
            if k == voter.index() {
                Some(upto)
            } else {
                self.writers[k].vote_within(term, u64::MAX)
            }
        })
    }

    /// Counts an ACCEPT if it is a valid vote. A single vote can decide the next base, so a liar
    /// must not be able to vote in advance, vote for an invented history, or withdraw a vote (V3).
    fn read_accept(&mut self, stamp: &Stamp, accept: &Accept) -> RecordEffect {
        let (Some(vote), term) = (accept.vote, accept.term) else { return RecordEffect::Nothing };
        let writer = &self.writers[stamp.writer.index()];
        if writer.segment != term && !broken(Canary::V1Vote) {
            // A vote in a term that its writer has left could commit a batch that the next term's
            // base lacks (V1).
            return RecordEffect::Nothing;
        }
        let Some(state) = self.terms.get(&term) else { return RecordEffect::Nothing };
        let seen = Seq(stamp.seen[term.sequencer(self.n).index()]);
        let has_seen_proposal = match state.opening() {
            Opening::At(opening) => {
                let saw = |seq| seq <= seen || broken(Canary::V3Unseen);
                opening <= seen && state.mark(vote.upto).is_some_and(|mark| saw(mark.seq))
            }
            Opening::None => false,
        };
        let is_on_chain = state.chain_at(vote.upto) == Some(vote.chain) || broken(Canary::V3Chain);
        let is_rising =
            writer.vote_within(term, stamp.seq.0) <= Some(vote.upto) || broken(Canary::V3Falling);
        // If only ECHOs hold the batch, its PROPOSE may be lost, and another record may have taken
        // that position. `seen` then covers the position but not the proposal (Y4).
        let has_original = vote.upto <= state.last_original() || broken(Canary::Y4ByPosition);
        if !(has_seen_proposal && has_original && is_on_chain && is_rising) {
            return RecordEffect::Nothing;
        }
        self.count_vote(stamp, term, vote.upto);
        RecordEffect::Voted(term)
    }

    /// Records a valid vote, and commits what `f + 1` votes of its term now reach (C1).
    fn count_vote(&mut self, stamp: &Stamp, term: Term, upto: Batch) {
        self.writers[stamp.writer.index()].vote(stamp.seq, term, upto);
        self.commit(term);
    }

    /// Counts the replica's own vote towards commits before its record is read back, which saves
    /// the wait for the host. The caller must be sure that the host will admit the record (P8).
    pub(crate) fn foresee(&mut self, (writer, term, upto): (ServerId, Term, Batch)) {
        // Readers will count the vote only if its writer is in that term (V1).
        if self.segment(writer) == term || broken(Canary::P8Behind) {
            self.foreseen = Some((writer, term, upto));
            self.commit(term);
        }
    }

    /// Raises the commit of `term`, and the reader's own, to what the votes now reach.
    fn commit(&mut self, term: Term) {
        let vote = |k: usize| {
            let foreseen = self
                .foreseen
                .filter(|(voter, voted_term, _)| (voter.index(), *voted_term) == (k, term));
            self.writers[k].vote_within(term, u64::MAX).max(foreseen.map(|(_, _, upto)| upto))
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
        // This batch number is settled, so free its requests in every term, including terms that
        // proposed another batch for it.
        let terms = &mut self.terms;
        self.holding.retain(|term| {
            terms.get_mut(term).is_some_and(|state| state.forget_orders_upto(batch))
        });
        Some(taken)
    }

    /// The term that proposed `batch` of `term`'s chain: `term` itself, or an earlier term from
    /// which it has inherited the batch.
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

    /// How many records of the writer's stream were read.
    pub fn read_count(&self, writer: ServerId) -> Seq {
        self.writers[writer.index()].read
    }

    /// The only term in which the writer may now propose and vote: the one after its last CHANGE.
    /// That part of its stream is called a *segment* (V1).
    pub fn segment(&self, writer: ServerId) -> Term {
        self.writers[writer.index()].segment
    }

    /// A writer's highest vote of a term.
    pub fn vote(&self, writer: ServerId, term: Term) -> Option<Batch> {
        self.writers[writer.index()].vote_within(term, u64::MAX)
    }

    /// The newest term that a replica may enter, because `f + 1` writers have left the term before
    /// (P4).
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

    /// The last live batch of the highest open term, or that term's base. No later batch is
    /// committed anywhere, unless its proposal is unread. A guest that has executed this batch
    /// therefore hides no write from a query (Q11).
    pub(crate) fn last_live(&self) -> Batch {
        let from = if broken(Canary::Q11EnteredTerm) { self.entered } else { Term(0) };
        let highest = self.terms.range(from..).rfind(|(_, term)| term.is_open());
        highest.map_or(Batch(0), |(_, term)| {
            if broken(Canary::Y4QueriesSkipEchoes) { term.last_original() } else { term.last() }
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
