//! The log of one *term*, the time under one leader (the *sequencer*), as a reader knows it.
//!
//! Terms may propose different batches for one number, and a late vote can still commit a batch of
//! an old term. So the reader keeps a log for each term, instead of one log that it truncates as
//! Raft does. A term begins with an *opening*, its first proposal, and inherits the batches up to
//! its *base*. Its valid proposals are *live*. The first invalid one makes the term *dead* (V2).
//! The batches form a hash chain, so one *chain value* identifies the whole history up to a batch.
//!
//! What must always hold:
//!
//! * The live batches are consecutive: `batches[i]` has the number `floor + 1 + i`.
//! * A live batch stays live, even when its term dies, because it may be committed.
//! * The commit only rises (C1).
//!
//! The reader decides what is valid. This module only stores the verdicts.
//!
//! `docs/internals/protocol` has the rules that labels such as V2 name, and a glossary.

use std::collections::VecDeque;
use std::sync::Arc;

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, Seq};

use super::{Base, ReadOrder};

/// A live batch of a term (V2).
#[derive(Clone)]
pub(super) struct LiveBatch {
    /// The record that proposed a batch, and the chain value after the batch.
    pub(super) mark: Mark,
    /// When the proposer's host admitted the proposal.
    pub(super) time: Micros,
    /// How far the batch advances the clock that times leases, in microseconds (L1).
    pub(super) elapsed: u32,
    /// If a checkpoint is due after this batch, its *cut*: how many records of each stream the
    /// checkpoint covers (section 6).
    pub(super) cut: Option<Box<[u64]>>,
    /// The requests. They are freed once a batch of this number, of any term, is taken for
    /// delivery.
    pub(super) orders: Option<Arc<[ReadOrder]>>,
}

/// A place on a term's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The position in the sequencer's stream of the record that proposed the batch; 0 for a base.
    pub seq: Seq,
    /// The chain value after the batch.
    pub chain: Digest,
    /// The total weight of all requests in the history up to this batch (section 6).
    pub history: u64,
}

/// Which record opened a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opening {
    /// The term will never open, because its first proposal was not a valid opening.
    None,
    /// The record at this position of the sequencer's stream; 0 for term 0, which is open from the
    /// start.
    At(Seq),
}

/// A term whose first proposal was read (or term 0).
pub struct TermState {
    opening: Opening,
    /// The position of the record that was judged as the opening, whether it was valid or not.
    declared: Seq,
    /// How much of each stream the opening had seen, which is the cut of the checkpoint at the base
    /// (section 6). Empty if there is no such checkpoint: in term 0, in a term that never opened,
    /// and if the reader started from a checkpoint after the base.
    opening_seen: Box<[u64]>,
    base: Base,
    /// The batch below which nothing is kept, and the chain there: the base, or after pruning a
    /// batch that the term's own votes have committed.
    floor: (Batch, Mark),
    batches: VecDeque<LiveBatch>,
    /// Whether the last batch was read only in ECHOs, the votes that carry a copy of their
    /// proposal. The original PROPOSE may come later, or may be lost (Y4).
    pub(super) lacks_original: bool,
    dead: bool,
    /// What the term's own votes commit (C1).
    committed: Option<Batch>,
}

impl TermState {
    /// A term with a valid opening at position `at`. `history` is the total weight of the requests
    /// up to the base.
    pub(super) fn open(at: Seq, seen: Box<[u64]>, base: Base, history: u64) -> TermState {
        let floor = (base.batch, Mark { seq: Seq(0), chain: base.chain, history });
        TermState {
            opening: Opening::At(at),
            declared: at,
            opening_seen: seen,
            base,
            floor,
            batches: VecDeque::new(),
            lacks_original: false,
            dead: false,
            committed: None,
        }
    }

    /// A term whose first proposal, at position `at`, was no valid opening. The term is remembered
    /// so that its sequencer gets no second try. Its base is only a placeholder.
    pub(super) fn dead(at: Seq) -> TermState {
        let base = Base { batch: Batch(0), parent: None, chain: Digest::default() };
        let mut state = TermState::open(at, Box::default(), base, 0);
        (state.opening, state.dead) = (Opening::None, true);
        state
    }

    /// Marks the term as dead. No further proposal counts, but its live batches stay live.
    pub(super) fn kill(&mut self) {
        self.dead = true;
    }

    pub(super) fn push(&mut self, batch: LiveBatch) {
        self.batches.push_back(batch);
    }

    /// Takes back the last batch if it has this number. For `Canary::V2Consecutive` alone.
    pub(super) fn withdraw(&mut self, batch: Batch) {
        if !self.batches.is_empty() && self.last() == batch {
            self.batches.pop_back();
        }
    }

    pub(super) fn opening(&self) -> Opening {
        self.opening
    }

    pub(super) fn declared(&self) -> Seq {
        self.declared
    }

    /// The live batch with this number. `None` at or below the floor, and beyond the last batch.
    pub(super) fn get(&self, batch: Batch) -> Option<&LiveBatch> {
        let index = batch.0.checked_sub(self.floor.0.0 + 1)?;
        self.batches.get(usize::try_from(index).ok()?)
    }

    /// The chain at the floor or at a live batch after it.
    pub(super) fn mark(&self, batch: Batch) -> Option<&Mark> {
        if batch == self.floor.0 {
            // A term that never opened has only a placeholder here, which nobody may vote for.
            return self.is_open().then_some(&self.floor.1);
        }
        self.get(batch).map(|live| &live.mark)
    }

    /// The cut of the checkpoint at `batch`, if one is due in this term (section 6). It is the
    /// `seen` of the proposing record, or of the opening for the base.
    pub(crate) fn cut(&self, batch: Batch) -> Option<&[u64]> {
        if batch == self.base.batch {
            return (!self.opening_seen.is_empty()).then_some(&*self.opening_seen);
        }
        self.get(batch)?.cut.as_deref()
    }

    /// Forgets the batches up to `floor`, and keeps only `mark`, the chain at `floor`.
    pub(super) fn prune(&mut self, floor: Batch, mark: Mark) {
        let below = floor.0.saturating_sub(self.floor.0.0) as usize;
        self.batches.drain(..below.min(self.batches.len()));
        self.floor = (floor, mark);
    }

    /// Forgets the requests of batches up to `batch`. Returns whether later ones are held.
    pub(super) fn forget_orders_upto(&mut self, batch: Batch) -> bool {
        let count = batch.0.saturating_sub(self.floor.0.0) as usize;
        let end = count.min(self.batches.len());
        for live in self.batches.range_mut(..end).rev() {
            if live.orders.take().is_none() {
                // Requests are freed in order, so an earlier call has freed all before this batch.
                break;
            }
        }
        self.batches.len() > count
    }

    pub(super) fn commit(&mut self, batch: Batch) {
        self.committed = self.committed.max(Some(batch));
    }

    /// The last batch that the term's own votes commit (C1).
    pub fn committed(&self) -> Option<Batch> {
        self.committed
    }

    /// How many live batches are kept.
    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    /// Whether the term's sequencer broke a rule, so that no further proposal counts (V2).
    pub fn is_dead(&self) -> bool {
        self.dead
    }

    /// Whether the term has a valid opening, so that servers may vote in it. An open term may be
    /// dead too.
    pub fn is_open(&self) -> bool {
        self.opening != Opening::None
    }

    /// Where the term began (B1).
    pub fn base(&self) -> Base {
        self.base
    }

    /// The term's last live batch, or its base.
    pub fn last(&self) -> Batch {
        Batch(self.floor.0.0 + self.batches.len() as u64)
    }

    /// Like [`Self::last`], but leaves out a batch that was read only in ECHOs (Y4).
    pub fn last_original(&self) -> Batch {
        Batch(self.last().0 - u64::from(self.lacks_original))
    }

    /// The place on the term's chain after the last live batch, or at the base.
    pub(crate) fn last_mark(&self) -> &Mark {
        self.batches.back().map_or(&self.floor.1, |live| &live.mark)
    }

    /// The term's chain value after the last live batch.
    pub fn chain(&self) -> Digest {
        self.last_mark().chain
    }

    /// The term's chain value after `batch`, which is the base or a live batch. `None` if it was
    /// pruned.
    pub fn chain_at(&self, batch: Batch) -> Option<Digest> {
        self.mark(batch).map(|mark| mark.chain)
    }
}
