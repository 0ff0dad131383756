//! Lets a reader do without old records: starts a reader from a checkpoint, and prunes a running
//! reader to one (section 6, `docs/internals/protocol/checkpoints.md`).
//!
//! Each server writes its proposals and votes to an append-only *stream*, which must fit into a
//! ring of fixed size. So a snapshot replaces the old records, as in Raft's log compaction. A
//! checkpoint `(t, b)` names a batch `b` that the votes of term `t` commit. Its *cut* says how many
//! records of each stream it covers: those that the proposal of `b` had seen, or the term's opening
//! if `b` is the *base*, the last batch that `t` inherits. A checkpoint is *stable* once `f + 1`
//! servers have claimed it.
//!
//! What must always hold: a reader that starts at the cut judges every later record exactly as a
//! reader of the full streams does. Otherwise a restarted server could commit other batches than
//! its peers. And a [`Start`] depends only on the checkpoint, not on how far its reader had read,
//! because `f + 1` servers must claim the same digest of it.
//!
//! [`Reader::start_at`] produces a `Start`, and [`Reader::from_start`] builds a reader from it. A
//! `Start` holds:
//!
//! * term `t`, with the part of its hash chain that is needed to judge records after the cut;
//! * each writer's position, highest vote of `t`, and last CHANGE (the record that leaves a term);
//! * whether term `t + 1` is *dead*, because its first proposal was invalid.
//!
//! # Why this is enough
//!
//! The `f + 1` committing votes follow the record that proposed `b`, so they lie after the cut. So
//! do their writers' CHANGEs of `t` or later. At most `f` writers thus have such a CHANGE within
//! the cut, none has one of `t + 1` (R1), and no term after `t` is open. A later term's opening
//! cites one of the voters (section 8). Its base is therefore at least `(t, b)`, and it has seen
//! the whole cut. Terms before `t` can commit only what the base of `t` already holds.
//!
//! Pruning discards everything else, so the records after the stable cut bound a reader's memory.
//! Conditions with `broken` switch a rule off to test the simulator, and are `false` in production.

use shared_registers::checkpoint::Claims;
use shared_registers::codec::{Malformed, Put, Reader as Bytes};
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, Micros, Seq, Term};
use shared_registers::record::{Checkpoint, Stamp};

use super::term::{LiveBatch, Mark, Opening, TermState};
use super::writer::{ChangeAt, Writer};
use super::{Base, Reader};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};

/// One stream at the cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterStart {
    /// How many records of the stream lie within the cut.
    pub read: Seq,
    /// The position and the term of the last CHANGE within the cut. The writer is in the term after
    /// that one (V1).
    pub change: Option<(Seq, Term)>,
    /// The writer's highest vote of the checkpoint's term within the cut, unless it is below
    /// [`Start::floor`]: such a vote decides nothing any more, and not every reader knows of it.
    pub vote: Option<Batch>,
}

/// All that a reader must know of the records within a checkpoint's cut. It is part of the
/// snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// The checkpoint's term, whose own votes commit the batch.
    pub term: Term,
    /// The position of the record that opened the term; 0 for term 0.
    pub opening: Seq,
    /// Where the term began (B1).
    pub base: Base,
    /// The checkpoint's batch, and the chain there.
    pub batch: (Batch, Mark),
    /// The last batch that the term's own votes commit within the cut, or the base. Votes below it
    /// decide nothing, because `f + 1` writers are there already (C1).
    pub floor: (Batch, Mark),
    /// The chain at each batch after the floor and before the checkpoint's batch. Votes for these
    /// batches may come after the cut, and must be checked, because they move the window of `W`
    /// batches that a sequencer may propose ahead (V2). There are at most `W`.
    pub kept: Vec<Mark>,
    /// Whether the term after the checkpoint's is dead already. The record that killed it lies
    /// within the cut, so a starting reader could not find out.
    pub next_dead: bool,
    /// The state of each stream at the cut, by server.
    pub writers: Vec<WriterStart>,
}

/// The size of an encoded [`Mark`]: position (8), chain value (32) and weight (8).
const MARK_BYTES: usize = 48;

fn put_mark(out: &mut Vec<u8>, mark: &Mark) {
    out.put_u64(mark.seq.0);
    out.extend_from_slice(&mark.chain.0);
    out.put_u64(mark.history);
}

fn decode_mark(from: &mut Bytes<'_>) -> Result<Mark, Malformed> {
    let (seq, chain) = (Seq(from.u64()?), Digest(*from.array()?));
    Ok(Mark { seq, chain, history: from.u64()? })
}

fn put_option(out: &mut Vec<u8>, value: Option<u64>) {
    out.push(u8::from(value.is_some()));
    out.put_u64(value.unwrap_or(0));
}

/// Decodes an option. An absent value must be zero, so that the encoding is unique.
fn decode_option(from: &mut Bytes<'_>) -> Result<Option<u64>, Malformed> {
    match (from.u8()?, from.u64()?) {
        (0, 0) => Ok(None),
        (1, value) => Ok(Some(value)),
        _ => Err(Malformed),
    }
}

impl Start {
    /// For each stream, how many records the checkpoint covers.
    pub fn cut(&self) -> Vec<u64> {
        self.writers.iter().map(|writer| writer.read.0).collect()
    }

    /// Appends the canonical encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.term.0);
        out.put_u64(self.opening.0);
        out.put_u64(self.base.batch.0);
        put_option(out, self.base.parent.map(|term| term.0));
        out.extend_from_slice(&self.base.chain.0);
        for (batch, mark) in [&self.batch, &self.floor] {
            out.put_u64(batch.0);
            put_mark(out, mark);
        }
        out.put_u32(self.kept.len() as u32);
        self.kept.iter().for_each(|mark| put_mark(out, mark));
        out.push(u8::from(self.next_dead));
        out.put_u16(self.writers.len() as u16);
        for writer in &self.writers {
            out.put_u64(writer.read.0);
            let (seq, term) = writer.change.unzip();
            put_option(out, seq.map(|seq| seq.0));
            put_option(out, term.map(|term| term.0));
            put_option(out, writer.vote.map(|batch| batch.0));
        }
    }

    /// Decodes a `Start` for `n` servers from the front of `from`.
    pub fn decode(from: &mut Bytes<'_>, n: usize) -> Result<Start, Malformed> {
        let (term, opening) = (Term(from.u64()?), Seq(from.u64()?));
        let (batch, parent) = (Batch(from.u64()?), decode_option(from)?.map(Term));
        let base = Base { batch, parent, chain: Digest(*from.array()?) };
        let batch = (Batch(from.u64()?), decode_mark(from)?);
        let floor = (Batch(from.u64()?), decode_mark(from)?);
        let count = from.u32()? as usize;
        // The count is untrusted, so refuse one that the remaining bytes cannot hold.
        if count > from.left() / MARK_BYTES {
            return Err(Malformed);
        }
        let kept = (0..count).map(|_| decode_mark(from)).collect::<Result<Vec<_>, _>>()?;
        // The kept marks must lead from the floor to just before the checkpoint's batch, whose
        // proposal is read again. A checkpoint at the base has no such proposal, and keeps none.
        let last_kept = floor.0.0.checked_add(count as u64);
        let at_base = batch.0 == base.batch && last_kept == Some(base.batch.0);
        let is_gapless =
            at_base || last_kept.and_then(|last| last.checked_add(1)) == Some(batch.0.0);
        // `from_start` needs the number of the next term.
        let has_next_term = term != Term(u64::MAX);
        if !is_gapless || floor.0 < base.batch || !has_next_term {
            return Err(Malformed);
        }
        let next_dead = match from.u8()? {
            0 => false,
            1 => true,
            _ => return Err(Malformed),
        };
        if usize::from(from.u16()?) != n {
            return Err(Malformed);
        }
        let writer = |_| {
            let read = Seq(from.u64()?);
            let change = match (decode_option(from)?, decode_option(from)?) {
                (Some(seq), Some(term)) if seq <= read.0 => Some((Seq(seq), Term(term))),
                (None, None) => None,
                _ => return Err(Malformed),
            };
            Ok(WriterStart { read, change, vote: decode_option(from)?.map(Batch) })
        };
        let writers = (0..n).map(writer).collect::<Result<Vec<_>, _>>()?;
        Ok(Start { term, opening, base, batch, floor, kept, next_dead, writers })
    }

    /// The checkpoint's term, as it stands at the cut. The checkpoint's own batch is not added
    /// here: its proposal is the sequencer's first record after the cut, and will be read.
    fn term_state(&self) -> TermState {
        let at_base = self.batch.0 == self.base.batch;
        // Only for a checkpoint at the base is the cut what the opening had seen.
        let seen = if at_base { self.cut().into() } else { Box::default() };
        let mut state = TermState::open(self.opening, seen, self.base, 0);
        state.prune(self.floor.0, self.floor.1);
        for mark in &self.kept {
            let (time, cut, orders) = (Micros(0), None, None);
            state.push(LiveBatch { mark: *mark, time, elapsed: 0, cut, orders });
        }
        state
    }

    /// A stream, as it stands at the cut.
    fn writer(&self, start: &WriterStart) -> Writer {
        let mut writer = Writer { read: start.read, ..Writer::default() };
        let vote = start.vote.map(|upto| (self.term, upto));
        if let Some((_, upto)) = vote {
            // The exact position is irrelevant: every record that counts has seen the whole cut.
            writer.vote(start.read, self.term, upto);
        }
        if let Some((seq, term)) = start.change {
            writer.segment = term.next();
            writer.changes.insert(term, ChangeAt { seq, highest: vote });
        }
        writer
    }
}

impl Reader {
    /// A reader that continues after the checkpoint `stable`, whose snapshot holds `start`. The
    /// other arguments are as in [`Self::new`].
    pub fn from_start(
        cluster: ClusterId,
        window: u64,
        checkpoint_weight: u64,
        start: &Start,
        stable: Checkpoint,
    ) -> Reader {
        let n = start.writers.len();
        let mut reader = Reader::new(cluster, n, window, checkpoint_weight);
        let term = start.term;
        reader.writers = start.writers.iter().map(|writer| start.writer(writer)).collect();
        reader.terms = [(term, start.term_state())].into();
        if start.next_dead {
            let sequencer = &start.writers[term.next().sequencer(n).index()];
            reader.terms.insert(term.next(), TermState::dead(sequencer.read));
        }
        // CHANGEs within the cut still count towards the `f + 1` that end the term.
        let has_left = |writer: &&WriterStart| writer.change.is_some_and(|(_, left)| left == term);
        let changed = start.writers.iter().filter(has_left);
        reader.changed = [(term, changed.count())].into();
        if let Some(batch) = reader.committed_within(term, &start.cut())
            && let Some(state) = reader.terms.get_mut(&term)
        {
            state.commit(batch);
        }
        (reader.entered, reader.oldest) = (term, term);
        // The votes that commit the checkpoint's batch are not read yet, but the snapshot includes
        // that batch, so it must not be delivered again.
        reader.committed = (term, start.batch.0);
        reader.taken = (start.batch.0, start.batch.1.chain);
        reader.claims = Claims::new(n, Some(stable));
        reader.stable_history = start.batch.1.history;
        reader.pruned = Some((term, start.batch.0));
        reader
    }

    /// A reader's starting state at the checkpoint `(term, batch)`. Returns `None` unless a
    /// checkpoint is due there, the term's own votes commit it, and it is later than the one that
    /// this reader was pruned to.
    pub fn start_at(&self, term: Term, batch: Batch) -> Option<Start> {
        let state = self.terms.get(&term)?;
        if state.committed()? < batch {
            return None;
        }
        let (cut, base) = (self.cut_at(term, batch)?, state.base());
        let floor = self.committed_within(term, cut).unwrap_or(base.batch);
        let kept = (floor.0 + 1..batch.0).map(|batch| state.mark(Batch(batch)).copied());
        let dead_next = self.terms.get(&term.next()).filter(|next| next.opening() == Opening::None);
        let next_sequencer_cut = cut[term.next().sequencer(self.n).index()];
        let writers = self.writers.iter().zip(cut).map(|(writer, read)| WriterStart {
            read: Seq(*read),
            change: writer
                .change_within(*read)
                .map(|(term, change)| (change.seq, term))
                .filter(|_| !broken(Canary::S6LastChange)),
            vote: writer
                .vote_within(term, *read)
                .filter(|upto| *upto >= floor && !broken(Canary::S6Votes)),
        });
        let opening = match state.opening() {
            Opening::At(seq) => seq,
            Opening::None => return None,
        };
        Some(Start {
            term,
            opening,
            base,
            batch: (batch, *state.mark(batch)?),
            floor: (floor, *state.mark(floor)?),
            kept: kept.collect::<Option<_>>()?,
            // An invalid opening after the cut is left out, because not every reader has read it.
            next_dead: dead_next.is_some_and(|next| next.declared().0 <= next_sequencer_cut)
                && !broken(Canary::S6NextDead),
            writers: writers.collect(),
        })
    }

    /// The cut of the checkpoint that is due at `(term, batch)`, if its term's own votes commit it.
    pub fn cut_of(&self, term: Term, batch: Batch) -> Option<&[u64]> {
        let state = self.terms.get(&term)?;
        self.cut_at(term, batch).filter(|_| state.committed() >= Some(batch))
    }

    /// The cut of the checkpoint that is due at `(term, batch)`, committed or not.
    fn cut_at(&self, term: Term, batch: Batch) -> Option<&[u64]> {
        let cut = self.terms.get(&term)?.cut(batch);
        if broken(Canary::S6Cut) {
            let others = self.terms.range(..term).rev();
            let others = others.filter_map(|(_, other)| other.cut(other.base().batch));
            return others.take(1).next().or(cut);
        }
        cut
    }

    /// The open terms whose base is `batch` with the chain value `chain`. A checkpoint is due there
    /// in each, so that rings do not fill up when terms change without ordering anything.
    pub(crate) fn based_on(&self, batch: Batch, chain: Digest) -> impl Iterator<Item = Term> {
        let bases = self.bases.range((batch, Term(0))..=(batch, Term(u64::MAX)));
        let is_on_chain = move |term: &Term| {
            self.terms.get(term).is_some_and(|state| state.base().chain == chain)
        };
        bases.map(|(_, term)| *term).filter(is_on_chain)
    }

    /// Counts a writer's claim to have stored a checkpoint. If that makes the checkpoint stable,
    /// notes the weight of the history there.
    pub(super) fn read_claim(&mut self, stamp: &Stamp, claim: Option<Checkpoint>) {
        self.claim = claim;
        let Some(claim) = &self.claim else { return };
        if self.claims.count(stamp, claim).is_some() {
            let state = self.terms.get(&claim.term);
            // At least one claimant is correct, so the claimed batch has already been read.
            let mark = state.and_then(|state| state.mark(claim.batch));
            self.stable_history = mark.map_or(self.stable_history, |mark| mark.history);
        }
    }

    /// The claim of the record that was read last, if it holds one.
    pub fn claim(&self) -> Option<&Checkpoint> {
        self.claim.as_ref()
    }

    /// The last stable checkpoint.
    pub fn stable(&self) -> Option<&Checkpoint> {
        self.claims.stable()
    }

    /// Whether `cut` lies after the cut of the last stable checkpoint, or none is stable yet.
    pub fn is_news(&self, cut: &[u64]) -> bool {
        self.stable().is_none_or(|stable| {
            *stable.cut != *cut && cut.iter().zip(&stable.cut).all(|(new, old)| new >= old)
        })
    }

    /// The weight of the requests from the stable checkpoint to the last live batch of `term`.
    pub(crate) fn weight_since_stable(&self, term: Term) -> u64 {
        let last = self.terms.get(&term).map_or(0, |state| state.last_mark().history);
        last.saturating_sub(self.stable_history)
    }

    /// The weight of the requests between the stable checkpoint and `base`.
    pub(crate) fn weight_at(&self, base: &Base) -> u64 {
        let parent = base.parent.and_then(|parent| self.terms.get(&parent));
        let mark = parent.and_then(|parent| parent.mark(base.batch));
        let history = mark.map_or(0, |mark| mark.history);
        history.saturating_sub(self.stable_history)
    }

    /// Discards the state that a reader starting from the stable checkpoint would not have, once
    /// all batches up to the checkpoint were taken for delivery.
    pub fn prune(&mut self) {
        let Some(stable) = self.claims.stable() else { return };
        let (term, batch) = (stable.term, stable.batch);
        if self.pruned == Some((term, batch)) || self.taken.0 < batch || broken(Canary::S6Prune) {
            return;
        }
        // More than f faulty servers can make an invalid checkpoint stable. Do not prune then.
        let start =
            self.start_at(term, batch).filter(|start| Some(&start.cut()) == self.stable_cut());
        // Noted even without a `Start`, so that later calls do not try the same checkpoint again.
        self.pruned = Some((term, batch));
        let Some(start) = start else { return };
        self.terms = self.terms.split_off(&term);
        if let Some(state) = self.terms.get_mut(&term) {
            state.prune(start.floor.0, start.floor.1);
        }
        self.changed = self.changed.split_off(&term);
        self.bases.retain(|(_, based_term)| *based_term >= term);
        self.holding.retain(|holder| *holder >= term);
        self.oldest = self.oldest.max(term);
        for (writer, start) in self.writers.iter_mut().zip(&start.writers) {
            writer.prune(term, start.read.0);
        }
    }

    fn stable_cut(&self) -> Option<&Vec<u64>> {
        self.claims.stable().map(|stable| &stable.cut)
    }

    /// The largest number of votes and CHANGEs held for one writer, and the numbers of terms and
    /// live batches held. The records since the stable cut bound all of them (R7).
    pub fn held(&self) -> [usize; 4] {
        let votes = self.writers.iter().map(|writer| writer.votes.len()).max();
        let changes = self.writers.iter().map(|writer| writer.changes.len()).max();
        let batches = self.terms.values().map(TermState::len).sum();
        [votes.unwrap_or(0), changes.unwrap_or(0), self.terms.len(), batches]
    }
}
