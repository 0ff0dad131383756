//! The changes of one space, in their order and by key. The versions themselves are in the store.
//!
//! Item ids grow with time. So an id tells whether a version is older than a revision.

use std::collections::{BTreeMap, VecDeque, vec_deque};
use std::ops::Bound::{Excluded, Included};

use super::store::{HEADER_BYTES, ItemId, Store};
use crate::limits::CHANGE_COST_BYTES;
use crate::range::Span;
use crate::{Key, Position, Revision};

/// A history never shrinks its buffer below this many changes.
const SPARE_CHANGES: usize = 1024;

pub(super) struct Change {
    pub(super) at: Position,
    pub(super) key: Key,
    /// The previous version. It leaves the store with this change.
    pub(super) old: Option<ItemId>,
    /// The new version, or the note of the deletion.
    pub(super) item: ItemId,
    deleted: bool,
    /// What the store holds for this change alone.
    pub(super) stored_bytes: u32,
    /// The value of [`History::total_bytes`] before this change.
    bytes_before: u64,
}

impl Change {
    pub(super) fn new_version(&self) -> Option<ItemId> {
        (!self.deleted).then_some(self.item)
    }

    /// The items that leave the store with this change.
    pub(super) fn items(&self) -> impl Iterator<Item = ItemId> {
        self.old.into_iter().chain(self.deleted.then_some(self.item))
    }
}

/// The earlier versions of one key, oldest first, each with the item that has replaced it.
#[derive(Default)]
pub(super) struct Versions(VecDeque<(ItemId, ItemId)>);

impl Versions {
    /// The version that was current just before this item was stored.
    pub(super) fn before(&self, item: ItemId) -> Option<ItemId> {
        let first = self.0.partition_point(|&(_, replaced_by)| replaced_by < item);
        self.0.get(first).map(|&(version, _)| version).filter(|&version| version < item)
    }
}

#[derive(Default)]
pub(super) struct History {
    changes: VecDeque<Change>,
    /// Has only keys with an earlier version.
    by_key: BTreeMap<Key, Versions>,
    /// Bytes of keys and previous versions so far. Only differences have a meaning.
    total_bytes: u64,
}

impl History {
    pub(super) fn len(&self) -> usize {
        self.changes.len()
    }

    pub(super) fn first(&self) -> Option<&Change> {
        self.changes.front()
    }

    /// Appends a change, and returns its [`Change::stored_bytes`].
    pub(super) fn push(
        &mut self,
        store: &Store,
        (revision, key): (Revision, Key),
        old: Option<ItemId>,
        (item, deleted): (ItemId, bool),
    ) -> u64 {
        let previous = self.changes.back().filter(|last| last.at.revision == revision);
        let at = Position { revision, index: previous.map_or(0, |last| last.at.index + 1) };
        let [old_bytes, note_bytes] =
            [old, deleted.then_some(item)].map(|id| id.map(|id| store.get(id).len()));
        let stored = old_bytes.into_iter().chain(note_bytes).map(|bytes| HEADER_BYTES + bytes);
        let (stored_bytes, bytes_before) = (stored.sum::<usize>() as u32, self.total_bytes);
        self.total_bytes += (key.as_bytes().len() + old_bytes.unwrap_or(0)) as u64;
        if let Some(old) = old {
            // Most keys have one earlier version.
            let new = || Versions(VecDeque::with_capacity(1));
            self.by_key.entry(key.clone()).or_insert_with(new).0.push_back((old, item));
        }
        self.changes.push_back(Change { at, key, old, item, deleted, stored_bytes, bytes_before });
        stored_bytes.into()
    }

    pub(super) fn pop_newest_if(&mut self, wanted: impl Fn(&Change) -> bool) -> Option<Change> {
        let change = self.changes.back().is_some_and(wanted).then(|| self.changes.pop_back())??;
        self.total_bytes = change.bytes_before;
        self.unindex(&change, VecDeque::pop_back);
        Some(change)
    }

    pub(super) fn pop_oldest_before(&mut self, revision: Revision) -> Option<Change> {
        self.first().filter(|first| first.at.revision < revision)?;
        let change = self.changes.pop_front()?;
        self.unindex(&change, VecDeque::pop_front);
        shrink(&mut self.changes, SPARE_CHANGES);
        Some(change)
    }

    fn unindex<T>(&mut self, change: &Change, pop: fn(&mut VecDeque<(ItemId, ItemId)>) -> T) {
        let Some(Versions(all)) = change.old.and_then(|_| self.by_key.get_mut(&change.key)) else {
            return;
        };
        pop(all);
        shrink(all, 1);
        if all.is_empty() {
            self.by_key.remove(&change.key);
        }
    }

    fn index_of(&self, from: Position) -> usize {
        self.changes.partition_point(|change| change.at < from)
    }

    /// The changes from `from` on, also those of the next revision.
    pub(super) fn from(&self, from: Position) -> vec_deque::Iter<'_, Change> {
        self.changes.range(self.index_of(from)..)
    }

    /// The changes of the newest revision, if that is later than `revision`.
    pub(super) fn newest_after(&self, revision: Revision) -> vec_deque::Iter<'_, Change> {
        let newest = self.changes.back().filter(|last| last.at.revision > revision);
        let count = newest.map_or(0, |last| last.at.index as usize + 1);
        self.changes.range(self.len() - count..)
    }

    /// The keys of a span that have earlier versions.
    pub(super) fn versions_within<'a>(
        &'a self,
        span: &Span,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a Versions)> + use<'a> {
        let (start, end) = (&span.start[..], &span.end[..]);
        self.by_key.range::<[u8], _>((Included(start), Excluded(end.max(start))))
    }

    /// The last item that has replaced or deleted a version of this key.
    pub(super) fn last_replaced_by(&self, key: &Key) -> Option<ItemId> {
        self.by_key.get(key)?.0.back().map(|&(_, replaced_by)| replaced_by)
    }

    /// Bytes of all keys and previous versions.
    pub(super) fn bytes(&self) -> u64 {
        self.first().map_or(0, |first| self.total_bytes - first.bytes_before)
    }

    fn cost_from_index(&self, index: usize) -> u64 {
        let bytes =
            self.changes.get(index).map_or(0, |first| self.total_bytes - first.bytes_before);
        bytes + (self.len() - index) as u64 * CHANGE_COST_BYTES
    }

    /// What the changes from this revision on take of a budget.
    pub(super) fn cost_from(&self, revision: Revision) -> u64 {
        self.cost_from_index(self.index_of(Position { revision, index: 0 }))
    }

    /// The same for all changes, also those that only wait to be freed.
    pub(super) fn cost(&self) -> u64 {
        self.cost_from_index(0)
    }

    /// The first revision from which the changes fit into `budget`, unless all do.
    pub(super) fn first_within(&self, budget: u64) -> Option<Revision> {
        let (mut fitting, mut below) = (self.len(), 0);
        if self.cost() <= budget {
            return None;
        }
        while below + 1 < fitting {
            let middle = below.midpoint(fitting);
            *(if self.cost_from_index(middle) <= budget { &mut fitting } else { &mut below }) =
                middle;
        }
        Some(self.changes[below].at.revision + 1)
    }
}

/// Gives memory back once three quarters of it are unused.
fn shrink<T>(queue: &mut VecDeque<T>, spare: usize) {
    let wanted = 2 * queue.len().max(spare);
    if queue.capacity() > 2 * wanted {
        queue.shrink_to(wanted);
    }
}
