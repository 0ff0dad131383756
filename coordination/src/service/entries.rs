//! The current entries of a space, with their indexes: by key, by lease, by age and by owner.
//!
//! The entries themselves are in the store. Everything here is rebuilt from it after a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::items::{Summary, Version};
use super::store::{ItemId, Store};
use super::tickets::Handle;
use crate::range::Span;
use crate::{Key, LeaseId};

#[derive(Default)]
pub(super) struct Entries {
    current: indexset::BTreeMap<Key, ItemId>,
    /// Deletions since `current` was built. It never merges its nodes, so it is rebuilt at times.
    deletions: usize,
    /// The rank of the last deletion. The next one of a range is there too.
    deleted_at: usize,
    by_lease: BTreeSet<(LeaseId, Key)>,
    /// The entries without a lease, oldest first: under their owner, and again under `None`. Only
    /// a space with `drop_oldest` has this.
    by_age: Option<BTreeMap<(Option<u32>, ItemId), Key>>,
    /// What grants have deleted and clients have not collected. Between requests, no key is both
    /// here and in `current`.
    held: BTreeMap<Key, (Handle, ItemId)>,
    held_by_grant: BTreeSet<(Handle, Key)>,
    held_by_lease: BTreeSet<(LeaseId, Key)>,
    /// The cost of all current and held entries.
    used: u64,
    /// The same by owner.
    used_by: BTreeMap<u32, u64>,
}

fn keys_of<T: Copy + Ord>(index: &BTreeSet<(T, Key)>, of: T) -> impl Iterator<Item = &Key> {
    let from = index.range((of, Key::default())..);
    from.take_while(move |(other, _)| *other == of).map(|(_, key)| key)
}

impl Entries {
    pub(super) fn len(&self) -> usize {
        self.current.len()
    }

    pub(super) fn get(&self, key: &Key) -> Option<ItemId> {
        self.current.get(key).copied()
    }

    /// The entries of a span. Their number is known without visiting them.
    pub(super) fn within<'a>(
        &'a self,
        span: &Span,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, ItemId)> + ExactSizeIterator + use<'a> {
        (self.current.rank(&span.start[..])..self.current.rank(&span.end[..])).map(|index| {
            let (key, id) = self.current.get_index(index).expect("the index is below a rank");
            (key, *id)
        })
    }

    /// Makes `new` the entry of `key`, and returns the previous one. A caller that has already
    /// decoded the previous entry passes it as `replaced`.
    pub(super) fn set(
        &mut self,
        store: &Store,
        key: &Key,
        new: Option<Summary>,
        replaced: Option<Summary>,
    ) -> Option<ItemId> {
        let old = match new {
            Some(new) => self.current.insert(key.clone(), new.id),
            None => self.remove(key),
        };
        if let Some(id) = old {
            let old =
                replaced.filter(|old| old.id == id).unwrap_or_else(|| Summary::load(store, id));
            self.account(old, |used, cost| used - cost);
            if let Some(lease) = old.lease {
                self.by_lease.remove(&(lease, key.clone()));
            } else if let Some(by_age) = &mut self.by_age {
                by_age.remove(&(None, id));
                by_age.remove(&(Some(old.owner), id));
            }
        }
        if let Some(new) = new {
            self.account(new, |used, cost| used + cost);
            if let Some(lease) = new.lease {
                self.by_lease.insert((lease, key.clone()));
            } else if let Some(by_age) = &mut self.by_age {
                by_age.extend([None, Some(new.owner)].map(|of| ((of, new.id), key.clone())));
            }
        }
        old
    }

    fn remove(&mut self, key: &Key) -> Option<ItemId> {
        self.deletions += 1;
        if self.deletions > 4 * (self.len() + 1024) {
            self.deletions = 0;
            self.current = std::mem::take(&mut self.current).into_iter().collect();
        }
        let is_at = |rank| self.current.get_index(rank).is_some_and(|(other, _)| other == key);
        if !is_at(self.deleted_at) {
            let rank = self.current.rank(key);
            self.deleted_at = is_at(rank).then_some(rank)?;
        }
        Some(self.current.pop_index(self.deleted_at).1)
    }

    fn account(&mut self, entry: Summary, apply: impl Fn(u64, u64) -> u64) {
        for used in [&mut self.used, self.used_by.entry(entry.owner).or_default()] {
            *used = apply(*used, entry.cost);
        }
    }

    /// What the entries of one owner cost, or with `None` those of all.
    pub(super) fn used(&self, owner: Option<u32>) -> u64 {
        owner.map_or(self.used, |owner| self.used_by.get(&owner).copied().unwrap_or(0))
    }

    /// The most that the entries of one owner cost.
    pub(super) fn largest_share(&self) -> u64 {
        self.used_by.values().copied().max().unwrap_or(0)
    }

    /// Builds or drops the index that [`Self::oldest`] needs.
    pub(super) fn track_age(&mut self, store: &Store, wanted: bool) {
        if wanted == self.by_age.is_some() {
            return;
        }
        let all = self.current.iter().map(|(key, &id)| (key, id, Version::load(store, id)));
        let aged = all
            .filter(|(.., version)| version.lease.is_none())
            .flat_map(|(key, id, v)| [None, Some(v.owner)].map(|of| ((of, id), key.clone())));
        self.by_age = wanted.then(|| aged.collect());
    }

    /// The oldest entry without a lease that was written before `before`, of one owner or of all.
    pub(super) fn oldest(&self, owner: Option<u32>, before: ItemId) -> Option<Key> {
        self.by_age.as_ref()?.range((owner, 0)..(owner, before)).next().map(|(_, key)| key.clone())
    }

    pub(super) fn of_lease(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        keys_of(&self.by_lease, lease)
    }

    /// The keys of a lease that follow `after`.
    pub(super) fn of_lease_after(&self, lease: LeaseId, after: Key) -> impl Iterator<Item = &Key> {
        let from = self.by_lease.range((Excluded((lease, after)), Unbounded));
        from.take_while(move |(other, _)| *other == lease).map(|(_, key)| key)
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

    pub(super) fn held_for(&self, grant: Handle) -> Vec<Key> {
        keys_of(&self.held_by_grant, grant).cloned().collect()
    }

    pub(super) fn held_of_lease(&self, lease: LeaseId) -> Vec<Key> {
        keys_of(&self.held_by_lease, lease).cloned().collect()
    }

    pub(super) fn hold(&mut self, store: &Store, key: Key, grant: Handle, id: ItemId) {
        let entry = Summary::load(store, id);
        self.account(entry, |used, cost| used + cost);
        self.held_by_lease.extend(entry.lease.map(|lease| (lease, key.clone())));
        self.held_by_grant.insert((grant, key.clone()));
        self.held.insert(key, (grant, id));
    }

    /// Discards the held entry of `key`, if there is one.
    pub(super) fn release(&mut self, store: &mut Store, key: &Key) {
        let Some((grant, id)) = self.held.remove(key) else { return };
        let entry = Summary::load(store, id);
        self.account(entry, |used, cost| used - cost);
        if let Some(lease) = entry.lease {
            self.held_by_lease.remove(&(lease, key.clone()));
        }
        self.held_by_grant.remove(&(grant, key.clone()));
        store.remove(id);
    }

    /// Takes the last entry out of the indexes.
    pub(super) fn pop(&mut self, store: &Store) -> Option<ItemId> {
        let key = self.current.get_index(self.len().checked_sub(1)?)?.0.clone();
        self.set(store, &key, None, None)
    }

    /// Removes all entries from the store.
    pub(super) fn discard(self, store: &mut Store) {
        let current = self.current.iter().map(|(_, id)| id);
        current.chain(self.held.values().map(|(_, id)| id)).for_each(|&id| _ = store.remove(id));
    }
}
