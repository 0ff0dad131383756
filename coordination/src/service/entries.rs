//! The current entries of a space, with their indexes: by key, by lease, by age and by owner.
//!
//! The entries themselves are in the store. Everything here is rebuilt from it after a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::ops::Range;

use itertools::Itertools;

use super::items::{Doomed, Summary};
use super::sorted::{Place, Sorted};
use super::store::{ItemId, Store};
use super::tickets::Handle;
use crate::limits::INDEX_CHARGE;
use crate::range::{Selection, Span};
use crate::{Key, LeaseId};

/// A held entry is in three indexes.
pub(super) const HELD_CHARGE: u64 = 3 * INDEX_CHARGE;

pub(super) type ByKey = Sorted<Key, Summary>;
type ByLease = Sorted<(LeaseId, Key), Summary>;
/// Each entry is under its owner, and again under `None`.
type Age = (Option<u32>, ItemId);
type ByAge = Sorted<Age, (Key, Summary)>;

impl ByKey {
    pub(super) fn places(&self, span: &Span) -> Range<Place> {
        let place = |bound: &[u8]| self.place(|key| key.as_bytes() < bound);
        place(&span.start)..place(&span.end)
    }
}

/// Entries that were deleted at once, with their parts of the other indexes. Freeing those parts
/// takes longer than the deletion may.
#[derive(Default)]
pub(super) struct Removed {
    pub(super) by_key: ByKey,
    /// Bytes of the keys, and of the items, at the time of the deletion.
    pub(super) key_bytes: u64,
    pub(super) item_bytes: u64,
    /// How many had a lease then.
    pub(super) leased: usize,
    /// Their cost by owner.
    costs: BTreeMap<u32, u64>,
    by_lease: ByLease,
    by_age: ByAge,
}

impl Removed {
    /// Takes out the last entry, and frees its share of the other indexes.
    pub(super) fn pop(&mut self) -> Option<(Key, Summary)> {
        drop((self.by_lease.pop_last(), self.by_age.pop_last(), self.by_age.pop_last()));
        self.by_key.pop_last()
    }
}

/// How many of some entries have a lease, and the lowest and highest of those leases.
struct Leased {
    entries: usize,
    lowest: LeaseId,
    highest: LeaseId,
}

#[derive(Default)]
pub(super) struct Entries {
    current: ByKey,
    by_lease: ByLease,
    /// The entries without a lease, oldest first. Only a space with `drop_oldest` has this.
    by_age: Option<ByAge>,
    /// What grants have deleted and clients have not collected. Between requests, no key is both
    /// here and in `current`.
    held: BTreeMap<Key, (Handle, ItemId)>,
    held_by_grant: BTreeSet<(Handle, Key)>,
    held_by_lease: BTreeSet<(LeaseId, Key)>,
    /// The cost of all current and held entries.
    used: u64,
    /// The same by owner.
    used_by: BTreeMap<u32, u64>,
    /// The bytes of all current and held keys.
    key_bytes: u64,
}

fn keys_of<T: Copy + Ord>(index: &BTreeSet<(T, Key)>, of: T) -> impl Iterator<Item = &Key> {
    let from = index.range((of, Key::default())..);
    from.take_while(move |(other, _)| *other == of).map(|(_, key)| key)
}

fn ages(key: &Key, entry: Summary) -> [(Age, (Key, Summary)); 2] {
    [None, Some(entry.owner)].map(|of| ((of, entry.id), (key.clone(), entry)))
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.current.len()
    }

    pub(super) fn get(&self, key: &Key) -> Option<ItemId> {
        self.current.get(key).map(|entry| entry.id)
    }

    pub(super) fn within<'a>(
        &'a self,
        span: &Span,
    ) -> impl DoubleEndedIterator<Item = &'a (Key, Summary)> + use<'a> {
        self.current.between(self.current.places(span))
    }

    /// Counts the entries of a span without visiting them.
    pub(super) fn count(&self, span: &Span) -> usize {
        self.current.count(self.current.places(span))
    }

    /// Makes `new` the entry of `key`, and returns the previous one.
    pub(super) fn set(&mut self, key: &Key, new: Option<Summary>) -> Option<Summary> {
        let old = match new {
            Some(new) => self.current.insert(key.clone(), new),
            None => self.current.remove(key),
        };
        if let Some(old) = old {
            self.key_bytes -= key.as_bytes().len() as u64;
            self.account(old.owner, |used| used - u64::from(old.cost));
            if let Some(lease) = old.lease {
                self.by_lease.remove(&(lease, key.clone()));
            } else if let Some(by_age) = &mut self.by_age {
                by_age.remove(&(None, old.id));
                by_age.remove(&(Some(old.owner), old.id));
            }
        }
        if let Some(new) = new {
            self.key_bytes += key.as_bytes().len() as u64;
            self.account(new.owner, |used| used + u64::from(new.cost));
            if let Some(lease) = new.lease {
                self.by_lease.insert((lease, key.clone()), new);
            } else if let Some(by_age) = &mut self.by_age {
                ages(key, new).into_iter().for_each(|(age, entry)| _ = by_age.insert(age, entry));
            }
        }
        old
    }

    /// Takes many entries out of the indexes, with at most one pass over each.
    pub(super) fn remove_all(&mut self, doomed: &Doomed) -> Removed {
        match doomed {
            Doomed::Lease(lease) => self.extract_lease(*lease),
            Doomed::Range { range, last, owner } => {
                let mut selection = range.selection();
                selection.span.end = [last.as_bytes(), &[0]].concat();
                self.extract_range(&selection, *owner)
            }
        }
    }

    /// Accounts for entries that have left `current`.
    fn add_up(&mut self, by_key: ByKey) -> (Removed, Leased) {
        let mut leased = Leased { entries: 0, lowest: LeaseId::MAX, highest: LeaseId::MIN };
        let mut removed = Removed::default();
        let costs = by_key.iter().map(|(key, entry)| {
            removed.key_bytes += key.as_bytes().len() as u64;
            removed.item_bytes += u64::from(entry.item_bytes);
            if let Some(lease) = entry.lease {
                leased.entries += 1;
                leased.lowest = lease.min(leased.lowest);
                leased.highest = lease.max(leased.highest);
            }
            (entry.owner, u64::from(entry.cost))
        });
        costs
            .coalesce(|a, b| if a.0 == b.0 { Ok((a.0, a.1 + b.1)) } else { Err((a, b)) })
            .for_each(|(owner, cost)| *removed.costs.entry(owner).or_default() += cost);
        removed.costs.iter().for_each(|(&owner, cost)| self.account(owner, |used| used - cost));
        self.key_bytes -= removed.key_bytes;
        (Removed { by_key, leased: leased.entries, ..removed }, leased)
    }

    /// Undoes [`Self::remove_all`].
    pub(super) fn put_back(&mut self, removed: Removed) {
        let Removed { by_key, key_bytes, costs, by_lease, by_age, .. } = removed;
        self.key_bytes += key_bytes;
        self.current.absorb(by_key);
        self.by_lease.absorb(by_lease);
        if let Some(all) = &mut self.by_age {
            all.absorb(by_age);
        }
        costs.into_iter().for_each(|(owner, cost)| self.account(owner, |used| used + cost));
    }

    fn extract_range(&mut self, selection: &Selection, owner: Option<u32>) -> Removed {
        let is_admitted = |key: &Key, entry: &Summary| {
            owner.is_none_or(|owner| owner == entry.owner)
                && selection.admits_counted(key, entry.fields)
        };
        let is_doomed = |key: &Key, entry: &Summary| {
            selection.span.contains(key.as_bytes()) && is_admitted(key, entry)
        };
        let by_key = self.current.extract(self.current.places(&selection.span), is_admitted);
        let (mut removed, Leased { entries, lowest, highest }) = self.add_up(by_key);
        let places = self.places_of_lease(lowest).start..self.places_of_lease(highest).end;
        // Reading the keys is the slowest part.
        let takes_all = self.by_lease.count(places.clone()) == entries;
        removed.by_lease =
            self.by_lease.extract(places, |(_, key), it| takes_all || is_doomed(key, it));
        if let Some(by_age) = &mut self.by_age {
            removed.by_age = by_age.extract(by_age.all(), |_, (key, it)| is_doomed(key, it));
        }
        removed
    }

    fn extract_lease(&mut self, lease: LeaseId) -> Removed {
        let by_lease = self.by_lease.extract(self.places_of_lease(lease), |_, _| true);
        let [first, last] =
            [by_lease.iter().next(), by_lease.last()].map(|entry| entry.map(|((_, key), _)| key));
        let places = self.current.place(|key| Some(key) < first)
            ..self.current.place(|key| Some(key) <= last);
        let by_key = self.current.extract(places, |_, entry| entry.lease == Some(lease));
        Removed { by_lease, ..self.add_up(by_key).0 }
    }

    fn account(&mut self, owner: u32, apply: impl Fn(u64) -> u64) {
        for used in [&mut self.used, self.used_by.entry(owner).or_default()] {
            *used = apply(*used);
        }
    }

    /// What the entries of one owner cost, or with `None` those of all.
    pub(super) fn used(&self, owner: Option<u32>) -> u64 {
        owner.map_or(self.used, |owner| self.used_by.get(&owner).copied().unwrap_or(0))
    }

    /// What the indexes add to the footprint (U12).
    pub(super) fn charge(&self) -> u64 {
        let by_age = self.by_age.as_ref().map_or(0, Sorted::len);
        let count = self.current.len() + self.by_lease.len() + by_age;
        count as u64 * INDEX_CHARGE + self.held.len() as u64 * HELD_CHARGE + self.key_bytes
    }

    /// The most that the entries of one owner cost.
    pub(super) fn largest_share(&self) -> u64 {
        self.used_by.values().copied().max().unwrap_or(0)
    }

    /// Builds or drops the index that [`Self::oldest`] needs.
    pub(super) fn track_age(&mut self, wanted: bool) {
        if wanted == self.by_age.is_some() {
            return;
        }
        let all = self.current.iter();
        let aged = all.filter(|(_, it)| it.lease.is_none()).flat_map(|(key, it)| ages(key, *it));
        self.by_age = wanted.then(|| aged.collect());
    }

    /// The oldest entry without a lease that was written before `before`, of one owner or of all.
    pub(super) fn oldest(&self, owner: Option<u32>, before: ItemId) -> Option<Key> {
        let by_age = self.by_age.as_ref()?;
        let [start, end] = [0, before].map(|id| by_age.place(|age| *age < (owner, id)));
        by_age.between(start..end).next().map(|(_, (key, _))| key.clone())
    }

    fn places_of_lease(&self, lease: LeaseId) -> Range<Place> {
        self.by_lease.place(|(of, _)| *of < lease)..self.by_lease.place(|(of, _)| *of <= lease)
    }

    pub(super) fn count_of_lease(&self, lease: LeaseId) -> usize {
        self.by_lease.count(self.places_of_lease(lease))
    }

    /// The first key of a lease that is not before `from`.
    pub(super) fn first_of_lease(&self, lease: LeaseId, from: &Key) -> Option<&Key> {
        let place = self.by_lease.place(|(of, key)| (*of, key) < (lease, from));
        self.by_lease.from(place).next().and_then(|((of, key), _)| (*of == lease).then_some(key))
    }

    /// The keys of a lease that follow `after`.
    pub(super) fn of_lease(
        &self,
        lease: LeaseId,
        after: Option<Key>,
    ) -> impl Iterator<Item = &Key> {
        let after = (lease, after.unwrap_or_default());
        let places = self.by_lease.place(|other| *other <= after)..self.places_of_lease(lease).end;
        self.by_lease.between(places).map(|((_, key), _)| key)
    }

    pub(super) fn held(&self, key: &Key) -> Option<ItemId> {
        self.held.get(key).map(|(_, id)| *id)
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn held_within(&self, span: &Span) -> impl Iterator<Item = (&Key, ItemId)> {
        let (start, end) = (&span.start[..], &span.end[..]);
        let held = self.held.range::<[u8], _>((Included(start), Excluded(end.max(start))));
        held.map(|(key, (_, id))| (key, *id))
    }

    /// The held keys that `other` does not hold for the same grant.
    pub(super) fn held_beyond<'a>(&'a self, other: &'a Entries) -> impl Iterator<Item = &'a Key> {
        self.held_by_grant.difference(&other.held_by_grant).map(|(_, key)| key)
    }

    pub(super) fn held_for(&self, grant: Handle) -> Vec<Key> {
        keys_of(&self.held_by_grant, grant).cloned().collect()
    }

    pub(super) fn held_of_lease(&self, lease: LeaseId) -> Vec<Key> {
        keys_of(&self.held_by_lease, lease).cloned().collect()
    }

    pub(super) fn hold(&mut self, store: &Store, key: Key, grant: Handle, id: ItemId) {
        let entry = Summary::load(store, id);
        self.account(entry.owner, |used| used + u64::from(entry.cost));
        self.key_bytes += key.as_bytes().len() as u64;
        self.held_by_lease.extend(entry.lease.map(|lease| (lease, key.clone())));
        self.held_by_grant.insert((grant, key.clone()));
        self.held.insert(key, (grant, id));
    }

    /// Discards the held entry of `key`, if there is one.
    pub(super) fn release(&mut self, store: &mut Store, key: &Key) {
        let Some((grant, id)) = self.held.remove(key) else { return };
        let entry = Summary::load(store, id);
        self.account(entry.owner, |used| used - u64::from(entry.cost));
        if let Some(lease) = entry.lease {
            self.held_by_lease.remove(&(lease, key.clone()));
        }
        self.key_bytes -= key.as_bytes().len() as u64;
        self.held_by_grant.remove(&(grant, key.clone()));
        store.remove(id);
    }

    /// Takes the last entry out of the indexes.
    pub(super) fn pop(&mut self) -> Option<ItemId> {
        let key = self.current.last()?.0.clone();
        self.set(&key, None).map(|entry| entry.id)
    }

    /// Removes all entries from the store.
    pub(super) fn discard(self, store: &mut Store) {
        let current = self.current.iter().map(|(_, entry)| entry.id);
        current.chain(self.held.values().map(|(_, id)| *id)).for_each(|id| _ = store.remove(id));
    }
}
