//! Takes snapshots and agrees on checkpoints, so that old records can be freed (section 6).
//!
//! Each server's stream of records has a fixed size, and no single guest's snapshot can be trusted.
//! So, as in PBFT, all replicas take a snapshot at the same batches, and each *claims* its digest
//! in an ACCEPT record. With `f + 1` equal claims the checkpoint is *stable*. Hosts may then
//! reclaim the records before its *cut*, which is its position in each stream. A checkpoint is due
//! whenever the requests' weight passes a multiple of `K`, at a seal, and at the *base* of each new
//! term: the last batch that the term inherits.
//!
//! What must always hold:
//!
//! * A snapshot covers the deliveries up to exactly one batch.
//! * A replica with a store claims only what is stored. Once the records are reclaimed, the
//!   snapshot is the only source of the state.
//! * A replica prunes only what it has delivered.
//!
//! A snapshot is made in two steps. Its content is *captured* while its batch is the last one
//! delivered. The reader's `Start` is added later, when the term's own votes commit the batch.
//! Terms that begin at the same batch share the content.
//!
//! `docs/internals/protocol` has the rules that labels such as U14 name, and a glossary.

mod invariants;
mod pins;
mod renewal;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use shared_registers::codec::Malformed;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, OrderNumber, Term};
use shared_registers::limits::CLAIMS_HELD;
use shared_registers::record::{Accept, Body, Checkpoint};

use super::frames::FrameSummary;
use super::{Action, Config, Replica, StateFault};
use crate::application::Application;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::history::History;
use crate::ledger::Ledger;
use crate::limits::{PENDING_SNAPSHOTS, PIECE_BYTES, WINDOW_CHECKPOINTS};
use crate::messages::StableAt;
use crate::reader::{CommittedBatch, Reader};
use crate::snapshot::{Content, Kind, Manifest, Part, Snapshot, last_before_backlog, restore_from};
use pins::{Outline, Pins};

fn place_of(checkpoint: &Checkpoint) -> (Term, Batch) {
    (checkpoint.term, checkpoint.batch)
}

/// The captured state after a batch at which a checkpoint is due.
struct Pending {
    batch: Batch,
    chain: Digest,
    /// The term that proposed the batch, if the batch itself made a checkpoint due. `None` if it is
    /// only the base of later terms.
    crossed: Option<Term>,
    content: Content,
    /// Whether the content was captured while a starting guest replayed old records.
    is_replayed: bool,
}

/// The store's contents, for a replica that claims only stored snapshots.
#[derive(Default)]
struct Stored {
    /// The last snapshot that was handed to the store, so that it is not handed over twice.
    handed: Option<(Term, Batch)>,
    /// The checkpoints whose snapshots the store has confirmed, oldest first.
    there: VecDeque<Checkpoint>,
}

/// Snapshots, and what was claimed of them.
#[derive(Default)]
pub(super) struct Checkpoints {
    /// The captured contents, sorted by batch.
    pending: VecDeque<Pending>,
    /// The last executed batch and its term, if that batch made a checkpoint due.
    crossed: Option<(Batch, Term)>,
    /// Snapshots that were once the highest claimable, newest last. Other servers may see one as
    /// stable before this replica does.
    made: VecDeque<Arc<Snapshot>>,
    /// Claims in the own stream, oldest first: a restarted replica does not write them again.
    written: VecDeque<Checkpoint>,
    /// The stable checkpoint up to which the state was pruned.
    settled: Option<(Term, Batch)>,
    /// The snapshot of the stable checkpoint.
    stable: Option<Arc<Snapshot>>,
    /// A summary of the stable snapshot. It stays when the snapshot is dropped from memory (U14).
    stable_outline: Option<Outline>,
    /// The application parts of the last snapshot, by address and length. A part keeps its chunk
    /// alive, so while it exists, an equal key means the same chunk.
    chunks: BTreeMap<(usize, usize), Weak<Part>>,
    /// Keeps alive those parts in `chunks` that the application does not keep itself.
    unkept: Vec<Arc<Part>>,
    pins: Pins,
    /// The term that this replica leaves to get a new checkpoint onto its disk (U18).
    renews_in: Option<Term>,
    /// Own snapshots that differed from the stable checkpoint. Nonzero means a local fault.
    differing: u64,
    /// `None` if this replica has no store: then it claims at once.
    stored: Option<Stored>,
}

impl Checkpoints {
    /// The numbers of pending snapshots, finished snapshots and known own claims.
    pub(super) fn held(&self) -> [usize; 3] {
        [self.pending.len(), self.made.len(), self.written.len()]
    }

    pub(super) fn differing(&self) -> u64 {
        self.differing
    }

    /// Whether the store has this snapshot, or there is no store.
    pub(super) fn is_stored(&self, checkpoint: &Checkpoint) -> bool {
        self.stored.as_ref().is_none_or(|stored| stored.there.contains(checkpoint))
    }

    /// The application's parts whose digests are cached.
    pub(super) fn cached_parts(&self) -> impl Iterator<Item = Arc<Part>> {
        self.chunks.values().filter_map(Weak::upgrade)
    }

    pub(super) fn on_taken(&mut self, batch: &CommittedBatch) {
        self.crossed = batch.due.then_some((batch.batch, batch.term));
    }

    /// Remembers a claim that was read in the own stream, so that it is not written again.
    pub(super) fn on_own_claim(&mut self, claim: &Checkpoint) {
        if self.written.len() == CLAIMS_HELD {
            self.written.pop_front();
        }
        self.written.push_back(claim.clone());
    }

    /// The application's parts. Only chunks that are new are hashed.
    fn application(&mut self, application: &mut dyn Application) -> Vec<Arc<Part>> {
        let mut parts = Vec::new();
        for chunk in application.snapshot() {
            let place = (chunk.as_ptr() as usize, chunk.len());
            let part = self.chunks.get(&place).and_then(Weak::upgrade);
            let new = || Arc::new(Part::new(Kind::Application, chunk.clone(), Vec::new()));
            parts.push(part.unwrap_or_else(new));
        }
        self.index(&parts);
        self.unkept = application.keep_parts(parts.clone());
        parts
    }

    /// Makes room for another pending snapshot. Snapshots built from the evicted content are
    /// dropped too, except the newest, which may be about to be stored.
    fn evict_oldest(&mut self) {
        if self.pending.len() < PENDING_SNAPSHOTS {
            return;
        }
        let gone = self.pending.pop_front().map(|held| held.batch);
        let newest = self.made.pop_back();
        self.made.retain(|made| Some(made.checkpoint().batch) != gone);
        self.made.extend(newest);
    }

    /// Keeps a finished snapshot, because other guests may ask for it.
    fn keep_made(&mut self, snapshot: &Arc<Snapshot>) {
        if self.made.iter().any(|made| made.checkpoint() == snapshot.checkpoint()) {
            return;
        }
        if self.made.len() == PENDING_SNAPSHOTS {
            self.made.pop_front();
        }
        self.made.push_back(snapshot.clone());
    }

    /// Remembers the application's parts, so that the next snapshot need not hash them again.
    fn index(&mut self, parts: &[Arc<Part>]) {
        let place = |part: &Arc<Part>| (part.head().as_ptr() as usize, part.head().len());
        self.chunks = parts.iter().map(|part| (place(part), Arc::downgrade(part))).collect();
    }
}

impl Replica {
    /// Whether a snapshot at the last batch taken would be useful.
    fn is_wanted(&self, batch: Batch, chain: Digest, crossed: Option<Term>) -> bool {
        let Checkpoints { pending, stable_outline: stable, .. } = &self.checkpoints;
        if pending.iter().any(|held| held.batch == batch) {
            return false;
        }
        // Other guests can still start from a checkpoint that is already stable.
        if stable.is_none() && self.reader.stable().is_some_and(|known| known.batch == batch) {
            return true;
        }
        let terms = self.reader.based_on(batch, chain).chain(crossed);
        let mut cuts = terms.filter_map(|term| self.reader.term(term)?.cut(batch));
        cuts.any(|cut| self.reader.is_news(cut))
    }

    /// Captures what was delivered so far, if a checkpoint is due exactly here.
    pub(super) fn capture(&mut self) {
        let (batch, chain) = self.reader.taken();
        let crossed = self.checkpoints.crossed.filter(|(at, _)| *at == batch).map(|(_, term)| term);
        if !self.is_wanted(batch, chain, crossed) {
            return;
        }
        let content = self.content();
        self.checkpoints.evict_oldest();
        let is_replayed = !self.has_started;
        self.checkpoints.pending.push_back(Pending { batch, chain, crossed, content, is_replayed });
        self.checkpoints.on_captured(batch, self.application.replaced_bytes());
    }

    /// Whether a checkpoint is due at the last batch taken, in any term.
    pub(super) fn is_at_checkpoint(&self) -> bool {
        let (batch, chain) = self.reader.taken();
        self.checkpoints.crossed.is_some() || self.reader.based_on(batch, chain).next().is_some()
    }

    /// The parts of the client table and of the application.
    pub(super) fn state_parts(&mut self) -> Vec<Arc<Part>> {
        let mut parts = self.ledger.parts();
        parts.extend(self.checkpoints.application(&mut *self.application));
        parts
    }

    /// What was delivered so far, as a snapshot holds it.
    pub fn content(&mut self) -> Content {
        let mut parts: Vec<_> = self.history.parts().collect();
        parts.extend(self.state_parts());
        let (delivered, time) = (self.ledger.delivered(), self.ledger.time());
        let (skipped, first) = (self.ledger.skipped(), self.history.first());
        Content { delivered, time, skipped, first, parts }
    }

    /// The highest checkpoint that this replica can claim: it holds the content, the term's own
    /// votes commit the batch, and the cut lies after the last stable one.
    pub(super) fn claimable(&self) -> Option<(Term, Batch)> {
        self.checkpoints.pending.iter().filter_map(|held| self.claimable_of(held)).max()
    }

    fn claimable_of(&self, held: &Pending) -> Option<(Term, Batch)> {
        let based = self.reader.based_on(held.batch, held.chain);
        let ready = based.chain(held.crossed).filter(|term| {
            let cut = self.reader.cut_of(*term, held.batch);
            cut.is_some_and(|cut| self.reader.is_news(cut))
        });
        ready.max().map(|term| (term, held.batch))
    }

    /// The snapshot at `(term, batch)`, if its content is held.
    pub(super) fn snapshot_at(&self, (term, batch): (Term, Batch)) -> Option<Arc<Snapshot>> {
        let is_at_place = |snapshot: &&Arc<Snapshot>| {
            (snapshot.checkpoint().term, snapshot.checkpoint().batch) == (term, batch)
        };
        if let Some(made) = self.checkpoints.made.iter().find(is_at_place) {
            return Some(made.clone());
        }
        let held = self.checkpoints.pending.iter().find(|held| held.batch == batch)?;
        let start = self.reader.start_at(term, batch)?;
        Some(Arc::new(Snapshot::new(&start, &held.content)))
    }

    /// The snapshot of the highest checkpoint that this replica can claim.
    pub fn claimable_snapshot(&mut self) -> Option<Arc<Snapshot>> {
        let snapshot = self.snapshot_at(self.claimable()?)?;
        self.checkpoints.keep_made(&snapshot);
        Some(snapshot)
    }

    /// Makes the replica claim only stored snapshots. The caller must store the results of
    /// [`Self::next_to_store`] and confirm them with [`Self::on_stored`].
    pub(crate) fn claim_after_store(&mut self) {
        self.checkpoints.stored.get_or_insert_default();
    }

    /// The next snapshot to store: the highest claimable one, or else the stable one, unless it was
    /// already returned. It supersedes an older snapshot that is still queued.
    pub(crate) fn next_to_store(&mut self) -> Option<Arc<Snapshot>> {
        self.checkpoints.stored.as_ref()?;
        let claimable = self.claimable_snapshot();
        let Checkpoints { stored, stable, pins, .. } = &mut self.checkpoints;
        let stored = stored.as_mut()?;
        let mut candidates = claimable.iter().chain(stable.as_ref());
        let missing = candidates.find(|made| !stored.there.contains(made.checkpoint()))?;
        let at = (missing.checkpoint().term, missing.checkpoint().batch);
        let is_new = stored.handed.replace(at) != Some(at);
        is_new.then(|| missing.clone()).inspect(|snapshot| pins.on_handed(snapshot))
    }

    /// Confirms that the snapshot of this checkpoint is in the store, so that it may be claimed.
    pub fn on_stored(&mut self, checkpoint: &Checkpoint) {
        self.on_written(checkpoint);
        let Some(Stored { there, .. }) = &mut self.checkpoints.stored else { return };
        if there.contains(checkpoint) {
            return;
        }
        if there.len() == CLAIMS_HELD {
            there.pop_front();
        }
        there.push_back(checkpoint.clone());
    }

    /// The stable checkpoint up to which the replica has pruned. Older snapshots may be deleted.
    pub fn settled(&self) -> Option<(Term, Batch)> {
        self.checkpoints.settled
    }

    /// The highest claimable checkpoint that is stored, if there is a store. A slow store might
    /// never catch up with the highest captured one.
    fn ready_claim(&mut self) -> Option<Checkpoint> {
        let stored = self.checkpoints.stored.as_ref().filter(|_| !broken(Canary::S6Store));
        let Some(stored) = stored else {
            return self.claimable_snapshot().map(|snapshot| snapshot.checkpoint().clone());
        };
        let news = stored.there.iter().filter(|claim| self.reader.is_news(&claim.cut));
        news.max_by_key(|claim| (claim.term, claim.batch)).cloned()
    }

    fn is_claimed(&self, claim: &Checkpoint) -> bool {
        self.checkpoints.written.contains(claim) || self.frames.claimed((claim.term, claim.batch))
    }

    /// The claim that is to be written now, if any. Each is written once.
    ///
    /// With nothing newer, the replica claims the checkpoint that is already stable. Its `f + 1`
    /// claims may include a liar's, which another host has evicted for newer claims of that liar.
    /// That host can free no room until all correct servers have claimed the checkpoint.
    pub(super) fn due_claim(&mut self) -> Option<Checkpoint> {
        if self.frames.full() {
            return None;
        }
        if let Some(claim) = self.ready_claim() {
            return (!self.is_claimed(&claim)).then_some(claim);
        }
        let stable = &self.checkpoints.stable_outline.as_ref()?.checkpoint;
        (self.checkpoints.is_stored(stable) && !self.is_claimed(stable)).then(|| stable.clone())
    }

    /// Writes a due claim in a separate ACCEPT when no vote carries it, even after the own CHANGE
    /// (P4).
    pub(super) fn write_claim(&mut self, out: &mut Vec<Action>) {
        let Some(claim) = self.due_claim() else { return };
        self.counters.checkpoints_claimed += 1;
        let what = FrameSummary::Claim { at: (claim.term, claim.batch) };
        let accept = Accept { term: self.term, vote: None, checkpoint: Some(claim) };
        self.write(what, &Body::Accept(accept), out);
    }

    /// Prunes to the stable checkpoint, once everything up to it is delivered.
    pub(super) fn prune_to_stable(&mut self, now: Micros) {
        let Some(stable) = self.reader.stable() else { return };
        let at = (stable.term, stable.batch);
        if self.checkpoints.settled == Some(at) || self.reader.taken().0 < at.1 {
            return;
        }
        self.checkpoints.settled = Some(at);
        self.suspicion.window.on_stable(now);
        let own = self.snapshot_at(at);
        let outline = own.as_ref().map(|own| self.checkpoints.outline(own));
        let outline = outline.or_else(|| self.checkpoints.pins.outline_at(at));
        if let Some(outline) = outline.as_ref().filter(|own| own.checkpoint != *stable) {
            self.checkpoints.differing += 1;
            // `f + 1` servers agree on another state, so this guest must be replaced (U7). A
            // replayed checkpoint is exempt: it may be from an older version of the application,
            // and each successor would replay it and exit too.
            if outline.is_new && !broken(Canary::U7IgnoresCheckpoint) {
                self.repair.on_fault(StateFault::Differs(at.1));
            }
        }
        let own = own.filter(|own| own.checkpoint() == stable);
        // An older snapshot is useless, because the records after it may be reclaimed.
        self.checkpoints.stable = own;
        self.checkpoints.stable_outline = outline.filter(|own| own.checkpoint == *stable);
        self.reader.prune();
        let Checkpoints { pending, made, .. } = &mut self.checkpoints;
        // The stable batch's own content stays, because later terms may begin at that batch.
        pending.retain(|held| held.batch >= at.1);
        made.retain(|snapshot| place_of(snapshot.checkpoint()) > at);
    }

    /// The size of the stable snapshot, in memory or in the store.
    pub(super) fn stable_bytes(&self) -> u64 {
        self.checkpoints.stable_outline.as_ref().map_or(0, |own| own.bytes)
    }

    /// The snapshot of the last stable checkpoint, for others to start from; `None` if there is
    /// none yet, this replica passed by it without taking one, or only the store has it (U14).
    pub fn snapshot(&self) -> Option<&Arc<Snapshot>> {
        self.checkpoints.stable.as_ref()
    }

    /// Reads a piece from any snapshot in memory; see [`Snapshot::read_at`]. The asking guest knows
    /// that it is stable. This replica may learn that later, or never if newer claims displaced the
    /// matching ones.
    pub fn piece_of(&self, digest: &Digest, from: u64) -> Option<(u64, Vec<u8>)> {
        let Checkpoints { stable, made, .. } = &self.checkpoints;
        let mut held = stable.iter().chain(made.iter().rev());
        held.find_map(|snapshot| snapshot.read_at(digest, from, PIECE_BYTES))
    }

    /// The stream reader.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// The last stable checkpoint that was read.
    pub fn stable(&self) -> Option<&Checkpoint> {
        self.reader.stable()
    }

    /// The stable checkpoint, if this replica knows that it covers the order number `order`.
    pub fn stable_covering(&self, order: OrderNumber) -> Option<&Checkpoint> {
        self.stable().filter(|_| self.stable_at().is_some_and(|at| at.order >= Some(order)))
    }

    /// The order number that a stable checkpoint must cover for the last erasure, or 0 (S16).
    pub fn erases_through(&self) -> OrderNumber {
        self.erasures.through
    }

    /// The last stable checkpoint, for the status.
    pub(super) fn stable_at(&self) -> Option<StableAt> {
        let stable = self.reader.stable()?;
        let own = self.checkpoints.stable_outline.as_ref().filter(|own| own.checkpoint == *stable);
        let order = own.map(|own| own.delivered);
        Some(StableAt { term: stable.term, batch: stable.batch.0, order })
    }

    /// The weight of the requests proposed since the stable checkpoint, and the limit at which
    /// proposals stop (R7).
    pub fn window(&self) -> (u64, u64) {
        let used = self.reader.weight_since_stable(self.term);
        let room = self.config.checkpoint_weight.saturating_mul(WINDOW_CHECKPOINTS);
        (used.saturating_add(self.frames.weight(self.term)), room)
    }

    /// Whether further proposals must wait for another stable checkpoint, lest they fill the ring
    /// (R7).
    pub(super) fn window_full(&self) -> bool {
        let (used, room) = self.window();
        used >= room
    }

    /// A replica that starts from a snapshot, of which every part was verified, and reads on from
    /// its cut. `application` is one that has executed nothing.
    pub fn from_snapshot(
        config: Config,
        application: Box<dyn Application>,
        snapshot: Snapshot,
    ) -> Result<Replica, Malformed> {
        Replica::restored(config, application, snapshot, true)
    }

    /// Like [`Self::from_snapshot`]. If `keeps` is false, the snapshot does not stay in memory, so
    /// the store must have it.
    pub(crate) fn restored(
        config: Config,
        mut application: Box<dyn Application>,
        snapshot: Snapshot,
        keeps: bool,
    ) -> Result<Replica, Malformed> {
        let checkpoint = snapshot.checkpoint().clone();
        let manifest = Manifest::decode(snapshot.manifest(), &checkpoint)?;
        if manifest.start.writers.len() != config.n {
            return Err(Malformed);
        }
        let of = |kind| {
            let parts = snapshot.parts().iter().filter(move |part| part.entry().kind == kind);
            parts.cloned().collect::<Vec<_>>()
        };
        let retain = (config.retain_messages, config.retain_bytes);
        let history =
            History::restore(retain, manifest.first, manifest.delivered, &of(Kind::History))?;
        let counters = (manifest.delivered, manifest.time, manifest.skipped);
        let ledger = Ledger::restore(config.clients, counters, &of(Kind::Clients))?;
        let mut checkpoints = Checkpoints::default();
        checkpoints.index(&of(Kind::Application));
        // A snapshot from a backup has a backlog of calls, which may delete much of the state. The
        // size before them is the peak by which shrinking is noticed (U16).
        let peak = of(Kind::Application).iter().map(|part| part.entry().size).sum();
        let parts = snapshot.parts().to_vec();
        checkpoints.stable_outline = Some(checkpoints.outline(&snapshot));
        checkpoints.stable = keeps.then_some(snapshot).map(Arc::new);
        application.starts_after(last_before_backlog(&parts, manifest.delivered)?);
        checkpoints.unkept = restore_from(&mut *application, parts)?;
        let (window, weight) = (config.window, config.checkpoint_weight);
        let (start, cluster) = (&manifest.start, config.cluster);
        let reader = Reader::from_start(cluster, window, weight, start, checkpoint.clone());
        checkpoints.settled = Some((checkpoint.term, checkpoint.batch));
        let term = reader.entered();
        let mut replica = Replica::with_ledger(config, application, ledger);
        replica.sequencing.reset();
        replica.repair.on_restored(peak);
        Ok(Replica { reader, history, checkpoints, term, ..replica })
    }
}
