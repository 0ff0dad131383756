//! The changes of one space, in their order and by key. The versions themselves are in the store.
//!
//! Item ids grow with time. So an id tells whether a version is older than a revision.
//!
//! A *mass deletion* is one record for many changes. The entries that it took from the space's
//! index are sorted by key, so they serve as its list of changes and as its index.

mod invariants;

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included};

use itertools::Either;

use super::entries::{ByKey, Removed};
use super::items::Summary;
use super::sorted::Sorted;
use super::store::{HEADER_BYTES, ItemId, Store};
use crate::limits::{CHANGE_COST_BYTES, INDEX_CHARGE};
use crate::range::Span;
use crate::{Key, Position, Revision};

/// One change of one key.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) at: Position,
    pub(super) key: &'a Key,
    pub(super) old: Option<ItemId>,
    pub(super) new: Option<ItemId>,
}

/// The newest record, taken back.
pub(super) struct Undone {
    /// The new version, or the note of the deletion.
    pub(super) item: ItemId,
    pub(super) before: Before,
    /// What the store held for this record alone.
    pub(super) stored_bytes: u64,
}

/// What a record has replaced.
pub(super) enum Before {
    One(Key, Option<ItemId>),
    Mass(Removed),
}

/// The oldest change, dropped.
pub(super) struct Dropped {
    /// The previous version and the note of a deletion, which leave the store now.
    pub(super) items: [Option<ItemId>; 2],
    /// The item of its record, if the record is gone with it.
    pub(super) record: Option<ItemId>,
    /// What the store held for this change alone.
    pub(super) stored_bytes: u64,
}

/// A sum over changes. Only differences have a meaning.
#[derive(Clone, Copy, Default)]
struct Totals {
    changes: u64,
    /// Bytes of keys and previous versions.
    bytes: u64,
}

impl Totals {
    /// What the changes take of a budget.
    fn cost(self) -> u64 {
        self.bytes + self.changes * CHANGE_COST_BYTES
    }
}

enum Kind {
    One { key: Key, old: Option<ItemId>, deleted: bool },
    Mass,
}

struct Record {
    /// The new version, or the note of the deletion.
    item: ItemId,
    kind: Kind,
    /// What the store holds for it alone, without the entries of a mass deletion.
    stored_bytes: u32,
    before: Totals,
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
    /// By the position of their first change.
    records: Sorted<Position, Record>,
    /// Has only keys with an earlier version outside the mass deletions.
    by_key: BTreeMap<Key, Versions>,
    /// By the items of their records. None is empty.
    mass_deletions: BTreeMap<ItemId, Removed>,
    totals: Totals,
    /// What the indexes add to the footprint (U12).
    charge: u64,
    /// The entries of all mass deletions.
    pub(super) mass_entries: u64,
}

/// A change has a record, and its previous version is in `by_key`.
fn charge_of(key: &Key, old: Option<ItemId>) -> u64 {
    (1 + u64::from(old.is_some())) * (INDEX_CHARGE + key.as_bytes().len() as u64)
}

fn charge_of_all(removed: &Removed) -> u64 {
    (removed.by_key.len() + removed.leased) as u64 * INDEX_CHARGE + removed.key_bytes
}

fn bytes_of(key: &Key, entry: &Summary) -> u64 {
    key.as_bytes().len() as u64 + u64::from(entry.item_bytes)
}

fn stored_bytes_of(entry: &Summary) -> u64 {
    HEADER_BYTES as u64 + u64::from(entry.item_bytes)
}

fn stored_bytes_of_all(removed: &Removed) -> u64 {
    (removed.by_key.len() * HEADER_BYTES) as u64 + removed.item_bytes
}

impl History {
    /// The revision and the item of the oldest change.
    pub(super) fn first(&self) -> Option<(Revision, ItemId)> {
        self.records.iter().next().map(|(at, first)| (at.revision, first.item))
    }

    fn append(&mut self, revision: Revision, item: ItemId, kind: Kind, stored_bytes: usize) {
        let at = Position { revision, index: self.count_of_newest(revision) as u32 };
        let (stored_bytes, before) = (stored_bytes as u32, self.totals);
        self.records.insert(at, Record { item, kind, stored_bytes, before });
    }

    /// Appends a change, and returns what the store holds for it alone.
    pub(super) fn push(
        &mut self,
        store: &Store,
        (revision, key): (Revision, Key),
        old: Option<Summary>,
        (item, deleted): (ItemId, bool),
    ) -> u64 {
        let note_bytes = if deleted { HEADER_BYTES + store.get(item).len() } else { 0 };
        let stored = note_bytes + old.as_ref().map_or(0, stored_bytes_of) as usize;
        let bytes = old.map_or(key.as_bytes().len() as u64, |old| bytes_of(&key, &old));
        let old = old.map(|old| old.id);
        self.charge += charge_of(&key, old);
        if let Some(old) = old {
            // Most keys have one earlier version.
            let new = || Versions(VecDeque::with_capacity(1));
            self.by_key.entry(key.clone()).or_insert_with(new).0.push_back((old, item));
        }
        self.append(revision, item, Kind::One { key, old, deleted }, stored);
        self.totals.changes += 1;
        self.totals.bytes += bytes;
        stored as u64
    }

    /// Like [`Self::push`], for a mass deletion of at least one entry.
    pub(super) fn push_mass(
        &mut self,
        store: &Store,
        (revision, note): (Revision, ItemId),
        removed: Removed,
    ) -> u64 {
        let note_bytes = HEADER_BYTES + store.get(note).len();
        self.append(revision, note, Kind::Mass, note_bytes);
        let stored = note_bytes as u64 + stored_bytes_of_all(&removed);
        self.totals.changes += removed.by_key.len() as u64;
        self.totals.bytes += removed.key_bytes + removed.item_bytes;
        self.charge += charge_of_all(&removed);
        self.mass_entries += removed.by_key.len() as u64;
        self.mass_deletions.insert(note, removed);
        stored
    }

    pub(super) fn undo_after(&mut self, revision: Revision) -> Option<Undone> {
        self.records.last().filter(|(at, _)| at.revision > revision)?;
        let (_, Record { item, kind, stored_bytes, before }) = self.records.pop_last()?;
        self.totals = before;
        let stored_bytes = u64::from(stored_bytes);
        let Kind::One { key, old, .. } = kind else {
            let removed = self.mass_deletions.remove(&item)?;
            self.charge -= charge_of_all(&removed);
            self.mass_entries -= removed.by_key.len() as u64;
            let stored_bytes = stored_bytes + stored_bytes_of_all(&removed);
            return Some(Undone { item, before: Before::Mass(removed), stored_bytes });
        };
        self.charge -= charge_of(&key, old);
        old.inspect(|_| self.unindex(&key, VecDeque::pop_back));
        Some(Undone { item, before: Before::One(key, old), stored_bytes })
    }

    /// A mass deletion goes one change at a time.
    pub(super) fn drop_oldest_before(&mut self, revision: Revision) -> Option<Dropped> {
        let (_, item) = self.first().filter(|(first, _)| *first < revision)?;
        let mut last = None;
        if let Some(removed) = self.mass_deletions.get_mut(&item) {
            let (key, entry) = removed.pop()?;
            self.charge -= charge_of(&key, None) + u64::from(entry.lease.is_some()) * INDEX_CHARGE;
            self.mass_entries -= 1;
            if removed.by_key.len() > 0 {
                let before = &mut self.records.first_value_mut()?.before;
                before.changes += 1;
                before.bytes += bytes_of(&key, &entry);
                let (items, stored_bytes) = ([Some(entry.id), None], stored_bytes_of(&entry));
                return Some(Dropped { items, record: None, stored_bytes });
            }
            self.mass_deletions.remove(&item);
            last = Some(entry);
        }
        let (_, Record { kind, stored_bytes, .. }) = self.records.pop_first()?;
        let items = match kind {
            Kind::One { key, old, deleted } => {
                self.charge -= charge_of(&key, old);
                old.inspect(|_| self.unindex(&key, VecDeque::pop_front));
                [old, deleted.then_some(item)]
            }
            Kind::Mass => [last.map(|entry| entry.id), Some(item)],
        };
        let stored_bytes = u64::from(stored_bytes) + last.as_ref().map_or(0, stored_bytes_of);
        Some(Dropped { items, record: Some(item), stored_bytes })
    }

    /// Forgets the first or the last of the earlier versions of a key.
    fn unindex<T>(&mut self, key: &Key, pop: fn(&mut VecDeque<(ItemId, ItemId)>) -> T) {
        let Some(Versions(all)) = self.by_key.get_mut(key) else { return };
        pop(all);
        if all.is_empty() {
            self.by_key.remove(key);
        } else if all.capacity() > 4 * all.len() {
            all.shrink_to(2 * all.len());
        }
    }

    /// The first record from this revision on.
    fn record_from(&self, revision: Revision) -> Option<&Record> {
        let place = self.records.place(|at| at.revision < revision);
        self.records.from(place).next().map(|(_, record)| record)
    }

    /// The sums over this record and all later ones.
    fn totals_from(&self, record: Option<&Record>) -> Totals {
        let before = record.map_or(self.totals, |first| first.before);
        let Totals { changes, bytes } = self.totals;
        Totals { changes: changes - before.changes, bytes: bytes - before.bytes }
    }

    fn totals_of_all(&self) -> Totals {
        self.totals_from(self.records.iter().next().map(|(_, first)| first))
    }

    /// The number of changes from this revision on.
    pub(super) fn count_from(&self, revision: Revision) -> usize {
        self.totals_from(self.record_from(revision)).changes as usize
    }

    /// The number of changes in this revision, if there is no later one.
    pub(super) fn count_of_newest(&self, revision: Revision) -> usize {
        let last = self.records.last().filter(|(at, _)| at.revision == revision);
        last.map_or(0, |(at, last)| {
            at.index as usize + self.totals_from(Some(last)).changes as usize
        })
    }

    /// The item of the first change from this revision on.
    pub(super) fn first_item_from(&self, revision: Revision) -> Option<ItemId> {
        self.record_from(revision).map(|record| record.item)
    }

    /// The changes from `from` on, also those of the next revision. Of a mass deletion it has those
    /// in `span`, and the first, so that the reader pays for each record.
    pub(super) fn from<'a>(
        &'a self,
        from: Position,
        span: &Span,
    ) -> impl Iterator<Item = Change<'a>> {
        // The record before may be a mass deletion that reaches `from`.
        let next = self.records.place(|at| *at <= from);
        let records = self.records.before(next).into_iter().chain(self.records.from(next));
        records.flat_map(move |&(at, ref record)| {
            if let Some(change) = record.single(at) {
                return Either::Left((at >= from).then_some(change).into_iter());
            }
            let (entries, Position { revision, index }) =
                (&self.mass_deletions[&record.item].by_key, at);
            let skipped = match from.revision.cmp(&revision) {
                Ordering::Less => 0,
                Ordering::Equal => from.index.saturating_sub(index) as usize,
                Ordering::Greater => entries.len(),
            };
            let (places, second) = (entries.places(span), entries.at_rank(skipped + 1));
            let parts = [entries.at_rank(skipped)..second, places.start.max(second)..places.end];
            Either::Right(parts.into_iter().flat_map(move |places| {
                let indexes = index + entries.rank(places.start) as u32..;
                entries.between(places).zip(indexes).map(move |((key, entry), index)| Change {
                    at: Position { revision, index },
                    key,
                    old: Some(entry.id),
                    new: None,
                })
            }))
        })
    }

    /// The changes after this revision that are no part of a mass deletion, newest first.
    pub(super) fn singles_after(&self, revision: Revision) -> impl Iterator<Item = Change<'_>> {
        let later = self.records.iter().rev().take_while(move |(at, _)| at.revision > revision);
        later.filter_map(|(at, record)| record.single(*at))
    }

    /// What the mass deletions from this item on have removed.
    pub(super) fn mass_deletions_from(&self, item: ItemId) -> impl Iterator<Item = &ByKey> {
        self.mass_deletions.range(item..).map(|(_, removed)| &removed.by_key)
    }

    /// What the mass deletions after this revision have removed.
    pub(super) fn mass_deletions_after(&self, revision: Revision) -> impl Iterator<Item = &ByKey> {
        let any = self.mass_deletions.first_key_value();
        let first = any.and_then(|_| self.first_item_from(revision + 1));
        self.mass_deletions_from(first.unwrap_or(ItemId::MAX))
    }

    /// The keys of a span that have earlier versions outside the mass deletions.
    pub(super) fn versions_within<'a>(
        &'a self,
        span: &Span,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a Versions)> + use<'a> {
        let (start, end) = (&span.start[..], &span.end[..]);
        self.by_key.range::<[u8], _>((Included(start), Excluded(end.max(start))))
    }

    /// Whether this item or a later one has replaced or deleted a version of the key.
    pub(super) fn is_replaced_from(&self, item: ItemId, key: &Key) -> bool {
        let last = self.by_key.get(key).and_then(|versions| versions.0.back());
        last.is_some_and(|&(_, replaced_by)| replaced_by >= item)
            || self.mass_deletions_from(item).any(|removed| removed.get(key).is_some())
    }

    /// Whether it has more changes than this, or more bytes of keys and previous versions.
    pub(super) fn exceeds(&self, changes: usize, bytes: u64) -> bool {
        let all = self.totals_of_all();
        all.changes > changes as u64 || all.bytes > bytes
    }

    /// What the changes from this revision on take of a budget.
    pub(super) fn cost_from(&self, revision: Revision) -> u64 {
        self.totals_from(self.record_from(revision)).cost()
    }

    /// The same for all changes, also those that only wait to be freed.
    pub(super) fn cost(&self) -> u64 {
        self.totals_of_all().cost()
    }

    /// What the indexes add to the footprint. A mass deletion keeps its part of the index by age.
    pub(super) fn charge(&self, has_ages: bool) -> u64 {
        self.charge + u64::from(has_ages) * 2 * INDEX_CHARGE * self.mass_entries
    }

    /// The first revision from which the changes fit into `budget`, unless all do.
    pub(super) fn first_within(&self, budget: u64) -> Option<Revision> {
        if self.cost() <= budget {
            return None;
        }
        let is_beyond = |(_, it): &(Position, Record)| self.totals_from(Some(it)).cost() > budget;
        self.records.before(self.records.place_of_entry(is_beyond)).map(|(at, _)| at.revision + 1)
    }
}

impl Record {
    fn single(&self, at: Position) -> Option<Change<'_>> {
        let Kind::One { key, old, deleted } = &self.kind else { return None };
        Some(Change { at, key, old: *old, new: (!deleted).then_some(self.item) })
    }
}
