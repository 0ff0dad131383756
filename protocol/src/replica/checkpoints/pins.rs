//! Bounds the memory that old snapshots keep alive (U14).
//!
//! Snapshots are copy-on-write: they share chunks with the application's state. When the
//! application replaces a chunk, a snapshot *pins* the old one. With a slow disk and many writes,
//! pinned chunks could exhaust the guest's memory. So a snapshot is dropped once the store has
//! written it, and execution pauses while unwritten snapshots pin too much.
//!
//! A pause changes no result, and must always end: the replica waits only for a snapshot that a
//! working store is writing or is about to get. All this applies only with a store, and to an
//! application with a capacity, which is a limit on the size of its state.
//!
//! `docs/internals/protocol` has the rules that labels such as U14 name, and a glossary.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use shared_registers::ids::{Batch, OrderNumber, Term};
use shared_registers::limits::CLAIMS_HELD;
use shared_registers::record::Checkpoint;

use super::{Checkpoints, Replica, place_of};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::pinned_bytes;
use crate::snapshot::Snapshot;

/// What stays in memory of a dropped snapshot: enough to claim, compare and report it.
#[derive(Clone)]
pub(super) struct Outline {
    pub(super) checkpoint: Checkpoint,
    pub(super) delivered: OrderNumber,
    pub(super) bytes: u64,
    /// Whether the snapshot was captured live, and not while a starting guest replayed old records.
    pub(super) is_new: bool,
}

#[derive(Default)]
pub(super) struct Pins {
    /// The highest checkpoint whose snapshot the store has written.
    written: Option<(Term, Batch)>,
    /// The snapshots above `written` that were handed to the store, which may still hold them.
    handed: Vec<((Term, Batch), Weak<Snapshot>)>,
    /// The application's running total of replaced bytes, at each batch of which a snapshot is
    /// held. What the total has grown by since then is what that snapshot may pin.
    replaced_at: BTreeMap<Batch, u64>,
    /// The last [`CLAIMS_HELD`] snapshots that were dropped before they were stable.
    dropped: VecDeque<Outline>,
    /// The most bytes that may be pinned during the present batch. `None` means no limit.
    limit: Option<u64>,
    /// Whether the replay of old records waits for every snapshot, however little it pins.
    is_cautious: bool,
    store_fails: bool,
}

impl Pins {
    pub(super) fn on_handed(&mut self, snapshot: &Arc<Snapshot>) {
        self.handed.retain(|(_, held)| held.strong_count() > 0);
        self.handed.push((place_of(snapshot.checkpoint()), Arc::downgrade(snapshot)));
    }

    pub(super) fn outline_at(&self, at: (Term, Batch)) -> Option<Outline> {
        self.dropped.iter().find(|outline| place_of(&outline.checkpoint) == at).cloned()
    }

    /// The batches of the snapshots that the store still holds in memory.
    fn in_store(&self) -> impl Iterator<Item = Batch> {
        self.handed.iter().filter(|(_, held)| held.strong_count() > 0).map(|(at, _)| at.1)
    }
}

impl Checkpoints {
    pub(super) fn outline(&self, snapshot: &Snapshot) -> Outline {
        let checkpoint = snapshot.checkpoint().clone();
        let is_new =
            self.pending.iter().any(|held| held.batch == checkpoint.batch && !held.is_replayed);
        Outline { checkpoint, delivered: snapshot.delivered(), bytes: snapshot.bytes(), is_new }
    }

    fn held_batches(&self) -> impl Iterator<Item = Batch> {
        let whole =
            self.made.iter().chain(&self.stable).map(|snapshot| snapshot.checkpoint().batch);
        whole.chain(self.pending.iter().map(|held| held.batch)).chain(self.pins.in_store())
    }

    pub(super) fn on_captured(&mut self, batch: Batch, replaced: u64) {
        let held: Vec<_> = self.held_batches().collect();
        self.pins.replaced_at.retain(|batch, _| held.contains(batch));
        self.pins.replaced_at.insert(batch, replaced);
    }
}

impl Replica {
    /// Lets no snapshot pin anything while old records are replayed.
    pub(crate) fn replay_cautiously(&mut self) {
        self.checkpoints.pins.is_cautious = true;
    }

    pub(crate) fn set_store_fails(&mut self, fails: bool) {
        self.checkpoints.pins.store_fails = fails;
    }

    /// Notes that the store has written this snapshot and can serve it, so memory need not.
    pub(crate) fn on_written(&mut self, checkpoint: &Checkpoint) {
        let Pins { written, handed, .. } = &mut self.checkpoints.pins;
        *written = Some(place_of(checkpoint)).max(*written);
        handed.retain(|(at, _)| Some(*at) > *written);
        self.drop_stored_snapshots();
    }

    /// Drops from memory the snapshots that the store has written or superseded. Those of the last
    /// batch stay: they pin nothing yet, and a new term may need a checkpoint at that batch.
    pub(in crate::replica) fn drop_stored_snapshots(&mut self) {
        let footprint = self.checkpoints.stored.as_ref().and_then(|_| self.application.footprint());
        self.checkpoints.pins.limit =
            footprint.and_then(|footprint| footprint.capacity).map(pinned_bytes);
        if self.checkpoints.pins.limit.is_none() || broken(Canary::U14Pins) {
            return;
        }
        let (taken, written) = (self.reader.taken().0, self.checkpoints.pins.written);
        let is_stored = |snapshot: &Arc<Snapshot>| {
            let at = place_of(snapshot.checkpoint());
            at.1 < taken && Some(at) <= written
        };
        let all = &mut self.checkpoints;
        all.stable.take_if(|stable| is_stored(stable));
        while let Some(made) =
            all.made.iter().position(is_stored).and_then(|at| all.made.remove(at))
        {
            all.pins.dropped.push_front(all.outline(&made));
            all.pins.dropped.truncate(CLAIMS_HELD);
        }
        // Captured content stays only if it can still become a snapshot above the written one: as a
        // claim of this replica, or as a stable checkpoint to which it has not pruned yet.
        let unsettled = self.reader.stable().map(place_of).filter(|at| Some(*at) != all.settled);
        let mut pending = std::mem::take(&mut all.pending);
        pending.retain(|held| {
            let stable = unsettled.filter(|at| at.1 == held.batch);
            held.batch == taken || self.claimable_of(held).max(stable) > written
        });
        self.checkpoints.pending = pending;
    }

    /// Whether the next request must wait until the store has written a snapshot.
    ///
    /// A failing store is not waited for. Its disk may be full, and only a later stable checkpoint
    /// frees a full disk.
    pub(in crate::replica) fn must_wait_for_store(&self) -> bool {
        let Checkpoints { pins, stable, .. } = &self.checkpoints;
        let Some(limit) = pins.limit.filter(|_| !broken(Canary::U14NoPause)) else { return false };
        let Some(oldest) = self.checkpoints.held_batches().min() else { return false };
        let then = pins.replaced_at.get(&oldest).copied().unwrap_or(0);
        let is_much = self.application.replaced_bytes().saturating_sub(then) > limit;
        let stable = stable.as_ref().map(|stable| place_of(stable.checkpoint()));
        let replays_cautiously = pins.is_cautious && !self.has_started;
        // The last condition says that the store has a snapshot to write. Otherwise nothing would
        // end the pause.
        (is_much || replays_cautiously)
            && !pins.store_fails
            && (pins.in_store().next().is_some() || self.claimable().max(stable) > pins.written)
    }
}
