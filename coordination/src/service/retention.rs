//! How long a space keeps its history in a cluster with large limits: budgets and compaction.
//!
//! Dropping history only moves the space's oldest revision. The changes are freed in small steps
//! with later batches of requests, and so are the entries of a deleted space.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::importing::Import;
use super::space::{Space, SpaceId};
use super::store::{ItemId, Store};
use crate::limits::{
    BYTES_PER_SWEPT, COMPACTIONS_PER_PERIOD, HISTORY_TOTAL_BYTES, HISTORY_WARNING_US,
    RECENT_HISTORY_US, SWEPT_PER_BATCH,
};
use crate::{Compaction, Revision, SpaceLimits};

/// What a space has in addition with large limits. Every snapshot holds it anew.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Retention {
    pub(super) limits: SpaceLimits,
    /// The changes whose items are before this one are freed.
    pub(super) swept: ItemId,
    /// For a delayed compaction: readings of the lease clock, with its target at that time.
    pub(super) marks: VecDeque<(u64, Revision)>,
    /// The space has no name any more, and exists only to be freed.
    pub(super) is_deleted: bool,
    /// The space has no name yet, because this import is filling it.
    pub(super) import: Option<Import>,
    /// After an import: the id of the space that this one has replaced. With it, watches go on.
    pub(super) shown_id: Option<SpaceId>,
    /// From level 1 on: the changes before this revision are dropped, even those of `head.oldest`.
    /// A snapshot has it apart.
    #[serde(skip)]
    pub(super) cut: Revision,
    /// Likewise: the last compaction that anybody has asked for, if history has given way since.
    #[serde(skip)]
    pub(super) asked: Option<Revision>,
}

impl Space {
    pub(super) fn limits(&self) -> SpaceLimits {
        self.retention.as_ref().map(|retention| retention.limits).unwrap_or_default()
    }

    pub(super) fn history_budget(&self) -> u64 {
        self.limits().history_bytes.unwrap_or(self.options.bytes)
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.retention.as_ref().is_some_and(|retention| retention.is_deleted)
    }

    /// Whether no name leads to it.
    pub(super) fn is_hidden(&self) -> bool {
        self.is_deleted() || self.import().is_some()
    }

    /// The history has all changes from this revision on.
    pub(super) fn first_change(&self) -> Revision {
        self.retention.as_ref().map_or(0, |retention| retention.cut).max(self.head.oldest)
    }

    /// Drops the changes of the oldest revision if they cost more than `kept`, and returns whether
    /// it did. That revision stays readable, but no watch can begin there.
    pub(super) fn cut_oldest(&mut self, kept: u64) -> bool {
        let next = self.head.oldest.saturating_add(1);
        let cost = self.history.cost_from(self.first_change()) - self.history.cost_from(next);
        self.retention.as_mut().filter(|_| cost > kept).map(|it| it.cut = next).is_some()
    }

    /// Whether something is dropped, and not yet freed.
    pub(super) fn has_garbage(&self) -> bool {
        self.history.first().is_some_and(|(first, _)| first < self.first_change())
            || (self.is_deleted() && self.entries.len() > 0)
    }

    /// The revision that the automatic compaction is to reach, and after how many microseconds.
    /// Below level 4, each commit compacts by revisions at once.
    fn compaction_target(&self) -> Option<(Revision, u64)> {
        let revision = self.head.revision;
        match self.limits().compaction {
            Compaction::Manual => None,
            Compaction::Periodic { ms } => Some((revision, ms.saturating_mul(1000))),
            Compaction::Revisions(kept) => Some((revision.saturating_sub(kept), RECENT_HISTORY_US)),
        }
    }

    /// Whether later batches have something to compact or to free.
    pub(super) fn needs_upkeep(&self) -> bool {
        self.is_hidden()
            || self.has_garbage()
            || self.compaction_target().is_some_and(|(target, _)| self.head.oldest < target)
    }

    /// Drops history before this revision. The current revision's changes stay, so that a watch can
    /// always begin there. Returns whether anything was dropped.
    pub(super) fn compact(&mut self, before: Revision) -> bool {
        let oldest = self.head.oldest;
        self.head.oldest = before.min(self.head.revision).max(oldest);
        self.head.oldest > oldest
    }

    /// As [`Self::compact`], for lack of room. Nobody knows of it, so a later compaction that it has
    /// overtaken still succeeds.
    pub(super) fn give_way(&mut self, before: Revision) -> bool {
        self.retention.iter_mut().for_each(|it| _ = it.asked.get_or_insert(self.head.oldest));
        self.compact(before)
    }

    fn compact_by_time(&mut self, now_us: u64, kept: u64) {
        let Some((revision, period)) = self.compaction_target() else { return };
        let Some(Retention { marks, .. }) = &mut self.retention else { return };
        let mut due = 0;
        let step = period / COMPACTIONS_PER_PERIOD;
        let is_new = marks.back().is_none_or(|&(at, of)| of < revision && now_us - at >= step);
        if is_new && self.head.oldest < revision {
            marks.push_back((now_us, revision));
        }
        while let Some(&(_, revision)) = marks.front().filter(|(at, _)| now_us - at >= period) {
            due = revision;
            marks.pop_front();
        }
        if self.compact(due) {
            self.cut_oldest(kept);
        }
    }

    /// Frees entries of a deleted space, until `work` is used up.
    pub(super) fn sweep_entries(&mut self, store: &mut Store, work: &mut usize) {
        while *work > 0
            && let Some(id) = self.entries.pop()
        {
            *work = work.saturating_sub(1 + store.remove(id) / BYTES_PER_SWEPT);
        }
    }
}

impl Service {
    /// Applies a space's budget and compaction, after a commit or a change of its options.
    pub(super) fn retain_history(&mut self, id: SpaceId, added_changes: usize) {
        let space = self.spaces.get_mut(id);
        if space.retention.is_none() {
            return space.trim(&mut self.store, self.sizes.history_changes);
        }
        if let Compaction::Revisions(count) = space.limits().compaction
            && (!self.rules.spares_recent_history || is_broken(ServiceCanary::CompactsAtOnce))
        {
            space.compact(space.head.revision.saturating_sub(count));
        }
        let mut budget = space.history_budget();
        if self.store.history > HISTORY_TOTAL_BYTES {
            let [all, newest] =
                [space.head.oldest, space.head.revision].map(|from| space.history.cost_from(from));
            budget = budget.min(all.saturating_sub(newest));
        }
        // A periodic compaction must still reach the current revision, to free it if it is large.
        let is_periodic = matches!(space.limits().compaction, Compaction::Periodic { .. });
        let last = space.head.revision - u64::from(is_periodic);
        let is_cut = space.history.first_within(budget).is_some_and(|first| {
            match self.rules.history_gives_way {
                true => space.give_way(first.min(last)),
                false => space.compact(first),
            }
        });
        space.sweep(&mut self.store, &mut (2 * added_changes).min(SWEPT_PER_BATCH));
        // Large revisions in a row must not add more than the steps free.
        for _ in 0..2 * added_changes {
            if space.history.cost() <= 2 * budget {
                break;
            }
            space.sweep(&mut self.store, &mut 1);
        }
        let is_hidden = space.is_hidden();
        self.spaces.note_upkeep(id);
        if is_cut && !is_hidden && self.may_warn(id) {
            self.warn_of_budget(id, budget);
        }
    }

    /// Whether it is time to say again that this space has lost history.
    pub(super) fn may_warn(&mut self, id: SpaceId) -> bool {
        let now = self.head.clock_us;
        let is_due = self.warned_us.get(&id).is_none_or(|&at| now - at >= HISTORY_WARNING_US);
        self.warned_us.extend(is_due.then_some((id, now)));
        is_due
    }

    fn warn_of_budget(&self, id: SpaceId, budget: u64) {
        let (name, oldest) = (self.spaces.name(id), self.spaces.get(id).head.oldest);
        (self.warn)(&format!(
            "the history of the space {name} is over its budget of {budget} bytes, so the changes \
             before revision {oldest} were dropped; compact it, or use `difato space change {name} \
             --history SIZE` or `--auto-compaction`"
        ));
    }

    /// Does one batch's share of compacting and freeing.
    pub(super) fn do_upkeep(&mut self) {
        let (mut work, kept) = (SWEPT_PER_BATCH, self.kept_revision_bytes());
        for id in self.spaces.take_upkeep() {
            if self.spaces.get(id).has_stalled_import(self.head.clock_us) {
                self.abandon(id);
            }
            let space = self.spaces.get_mut(id);
            let is_periodic = matches!(space.limits().compaction, Compaction::Periodic { .. });
            if is_periodic || self.rules.spares_recent_history {
                space.compact_by_time(self.head.clock_us, kept);
            }
            space.sweep(&mut self.store, &mut work);
            if space.is_deleted() {
                space.sweep_entries(&mut self.store, &mut work);
                if work > 0 {
                    self.discard_space(id);
                    continue;
                }
            }
            self.spaces.note_upkeep(id);
        }
    }
}
