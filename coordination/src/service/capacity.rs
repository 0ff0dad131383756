//! Keeps the footprint within the capacity (U13). What a request may add goes in. History gives way,
//! or a refusal comes out. At level 0 nothing here has an effect.

use protocol::canary::{Canary, broken};

use super::Service;
use super::budget::Budget;
use super::execution::Run;
use super::footprint::{Charge, Footprint};
use super::space::{Space, SpaceId};
use super::store::Store;
use crate::level::{data_limit, history_limit};
use crate::limits::{FREED_SEGMENTS, KEPT_REVISION_SEGMENTS, SWEPT_PER_STEP};
use crate::{Capacity, Error, Operation};

pub(super) fn full(capacity: u64) -> Error {
    Error::Full(Capacity::Service, capacity)
}

/// What one batch may add. It changes only one space.
pub(super) struct Allowance {
    capacity: u64,
    /// The most bytes of the footprint, and of its data.
    ceiling: u64,
    data: u64,
    /// The charge of everything else.
    others: Charge,
}

impl Allowance {
    fn check(
        &self,
        store: &Store,
        space: &Space,
        fits: impl Fn(Footprint) -> bool,
    ) -> Result<(), Error> {
        let footprint = Footprint::of(store, self.others + space.charge());
        if fits(footprint) { Ok(()) } else { Err(full(self.capacity)) }
    }

    /// After each put, because a small request can copy many large values.
    pub(super) fn check_put(&self, store: &Store, space: &Space) -> Result<(), Error> {
        self.check(store, space, |now| now.all() <= self.ceiling || broken(Canary::U13PerRequest))
    }

    /// After all operations. A batch that adds no data always passes.
    pub(super) fn check_data(&self, store: &Store, space: &Space) -> Result<(), Error> {
        self.check(store, space, |now| now.data <= self.data)
    }

    /// Before a grant copies what it has deleted. That may use the room of the history.
    pub(super) fn check_held(&self, store: &Store, space: &Space, bytes: u64) -> Result<(), Error> {
        let most = history_limit(self.capacity);
        self.check(store, space, |now| {
            bytes == 0 || (now.data + bytes <= most && now.all() + bytes <= self.ceiling)
        })
    }
}

impl Service {
    /// A footprint that is above a new capacity falls in steps. Until then, it does not grow.
    fn ceiling(&self, capacity: u64) -> u64 {
        capacity.max(self.footprint_before)
    }

    /// Makes room for a branch that is about to run.
    pub(super) fn allow(&mut self, run: &Run, branch: &[Operation]) -> Option<Allowance> {
        let capacity = self.capacity()?;
        let (id, rights) = (run.space, self.rights(run.space, run.client));
        if rights.to_add().or_else(|_| rights.to_take()).is_ok() {
            let for_held = run.grant.map_or(0, |_| 2 * self.store.segment_bytes());
            self.make_room_for(for_held + self.spaces.get(id).may_add(&self.store, branch));
        }
        let others = self.charge() - self.spaces.get(id).charge();
        let before = if broken(Canary::U13RefusesDelete) { 0 } else { self.measure().data };
        let data = data_limit(capacity).max(before + run.credit);
        Some(Allowance { capacity, ceiling: self.ceiling(capacity), data, others })
    }

    /// Makes room for so many more bytes of data, or refuses them.
    pub(super) fn admit_bytes(&mut self, bytes: u64) -> Result<(), Error> {
        let Some(capacity) = self.capacity() else { return Ok(()) };
        self.free_deleted_spaces(bytes, capacity);
        if self.measure().data + bytes > data_limit(capacity) {
            return Err(full(capacity));
        }
        self.make_room_for(bytes);
        Ok(())
    }

    /// A grant's reply is data until it is collected, and is held twice.
    pub(super) fn budget_for_grant(&self) -> Option<Budget> {
        let capacity = self.capacity()?;
        let free = history_limit(capacity).saturating_sub(self.measure().data);
        Some(Budget::new((free.min(capacity / 8) / 2) as usize, full(capacity)))
    }

    /// What a compaction keeps of its own revision's changes.
    pub(super) fn kept_revision_bytes(&self) -> u64 {
        self.capacity().map_or(u64::MAX, |_| KEPT_REVISION_SEGMENTS * self.store.segment_bytes())
    }

    /// Their entries count as data until they are freed.
    fn free_deleted_spaces(&mut self, bytes: u64, capacity: u64) {
        while self.measure().data + bytes > data_limit(capacity)
            && self.spaces.all().any(Space::is_deleted)
            && self.free_garbage()
        {}
    }

    pub(super) fn make_room_for(&mut self, bytes: u64) {
        let Some(capacity) = self.capacity().filter(|_| bytes > 0) else { return };
        let bytes = bytes.min(FREED_SEGMENTS * self.store.segment_bytes());
        self.free_deleted_spaces(bytes, capacity);
        // No history goes for a request that cannot fit.
        if self.measure().data + bytes <= capacity {
            self.force_below(self.ceiling(capacity) - bytes);
        }
    }

    /// After each request: frees twice what it has added, while the footprint is high.
    pub(super) fn settle(&mut self) {
        let Some(capacity) = self.capacity() else { return };
        let added = self.measure().all().saturating_sub(self.footprint_before);
        self.free_down_to(self.footprint_before.saturating_sub(added).max(history_limit(capacity)));
        self.force_below(self.ceiling(capacity));
    }

    pub(super) fn exceeds_capacity(&self) -> bool {
        self.capacity().is_some_and(|capacity| self.measure().all() > capacity)
    }

    /// One batch's share of the way down to a new capacity.
    pub(super) fn approach_capacity(&mut self) {
        if self.exceeds_capacity() {
            self.force_below(self.measure().all() - self.store.segment_bytes());
        }
    }

    /// Frees until the footprint is at most `target`. Each space keeps a small last revision.
    fn free_down_to(&mut self, target: u64) {
        loop {
            let now = self.measure();
            let Some(excess @ 1..) = now.all().checked_sub(target) else { return };
            // A segment that is nearly full is costly to rewrite, so the larger part gives way.
            // While there is little room, removed items get most of it.
            let is_worth = now.dead > now.history && now.dead > (target / 6).min(6 * now.history);
            let has_freed = self.free_garbage()
                || (is_worth && self.store.rewrite_sparsest())
                || self.drop_history(excess);
            if !has_freed {
                return;
            }
        }
    }

    /// As [`Self::free_down_to`], but spares only the data.
    fn force_below(&mut self, target: u64) {
        loop {
            self.free_down_to(target);
            if self.measure().all() <= target
                || !(self.store.rewrite_sparsest() || self.drop_last_revision())
            {
                return;
            }
        }
    }

    /// Frees a little of what is dropped already. Returns whether there was any.
    fn free_garbage(&mut self) -> bool {
        let Some(id) = self.spaces.with_garbage() else { return false };
        let (space, mut work) = (self.spaces.get_mut(id), SWEPT_PER_STEP);
        space.sweep(&mut self.store, &mut work);
        if space.is_deleted() {
            space.sweep_entries(&mut self.store, &mut work);
        }
        true
    }

    /// The space for which `cost` is highest, unless it is 0 for all.
    fn largest(&self, cost: impl Fn(&Space) -> u64) -> Option<SpaceId> {
        let costs = self.spaces.all().map(|space| (cost(space), space.head.id));
        costs.max().filter(|(cost, _)| *cost > 0).map(|(_, id)| id)
    }

    /// Drops about so many bytes of the largest history. Returns whether it has dropped any.
    fn drop_history(&mut self, bytes: u64) -> bool {
        let (segment, spared) = (self.store.segment_bytes(), self.kept_revision_bytes());
        // A mass deletion must not cost all other spaces their history.
        let may_go = |space: &Space| {
            let last = space.history.cost_from(space.head.revision);
            space.history.cost() - if last > spared { 0 } else { last }
        };
        let Some(id) = self.largest(may_go) else { return false };
        let space = self.spaces.get_mut(id);
        let kept = space.history.cost().saturating_sub(bytes.clamp(segment / 16, segment).max(1));
        let has_dropped =
            space.history.first_within(kept).is_some_and(|first| space.give_way(first))
                || space.cut_oldest(spared);
        self.on_history_dropped(id);
        has_dropped
    }

    fn drop_last_revision(&mut self) -> bool {
        let Some(id) = self.largest(|space| space.history.cost()) else { return false };
        let space = self.spaces.get_mut(id);
        space.give_way(space.head.revision);
        let has_dropped = space.cut_oldest(0);
        self.on_history_dropped(id);
        has_dropped
    }

    fn on_history_dropped(&mut self, id: SpaceId) {
        self.spaces.note_upkeep(id);
        if !self.spaces.get(id).is_hidden() && self.may_warn(id) {
            let (name, first) = (self.spaces.name(id), self.spaces.get(id).first_change());
            (self.warn)(&format!(
                "the service is near its capacity, so the changes of the space {name} before \
                 revision {first} were dropped; to keep more history, use `difato settings \
                 --capacity SIZE`"
            ));
        }
    }
}
