//! What holds for the history of a space between two requests, whatever clients send.
//!
//! Only tests, the simulator and the fuzzers check this list.

use std::collections::{BTreeMap, VecDeque};

use super::{History, Kind, Record, bytes_of, charge_of, stored_bytes_of};
use crate::Key;
use crate::limits::INDEX_CHARGE;
use crate::service::items::Summary;
use crate::service::space::Space;
use crate::service::store::{ItemId, Store};

impl History {
    pub(in crate::service) fn check_invariants(&self, space: &Space, store: &Store) {
        self.check_order(space);
        self.check_versions(store);
        self.check_sums();
    }

    fn check_order(&self, space: &Space) {
        // Positions and item ids both grow with time. So a read at an old revision can tell by a
        // version's id alone whether that version existed then.
        let rises = self.records.iter().is_sorted_by(|(at, record), (later_at, later)| {
            at < later_at && record.item < later.item
        });
        assert!(rises, "the history is out of order");

        // The end of the history is the undo log of a running request. Each request commits or
        // undoes its changes, so a watch never sees half of one.
        let is_committed =
            self.records.last().is_none_or(|(at, _)| at.revision <= space.head.revision);
        assert!(is_committed, "a request has left uncommitted changes");

        // A compaction cannot reach into the future, so a watch can always begin now.
        let can_watch = space.first_change() <= space.next_revision();
        assert!(can_watch || space.is_deleted(), "the next revision is compacted");

        // Only large limits free compacted changes in steps. Without them, a snapshot does not say
        // how far that has come, so it must be complete.
        let is_swept = self.first().is_none_or(|(revision, _)| revision >= space.head.oldest);
        assert!(is_swept || space.retention.is_some(), "a compacted change is not freed");
    }

    fn check_versions(&self, store: &Store) {
        let mut by_key: BTreeMap<&Key, VecDeque<(ItemId, ItemId)>> = BTreeMap::new();
        let mut mass_deletions = Vec::new();
        for (_, record) in self.records.iter() {
            // The history holds only ids. Each version stays in the store until the change that has
            // replaced it is dropped, so that watches and old reads can load it.
            let is_stored = |item| store.try_get(item).is_some();
            assert!(is_stored(record.item), "the item of a change has left the store");
            match &record.kind {
                Kind::One { key, old: Some(old), .. } => {
                    assert!(is_stored(*old), "a replaced version has left the store");
                    by_key.entry(key).or_default().push_back((*old, record.item));
                }
                Kind::One { old: None, .. } => {}
                Kind::Mass => mass_deletions.push(record.item),
            }
        }

        // Old reads use the index by key, and watches use the records. Both must tell one story.
        let indexed = self.by_key.iter().map(|(key, versions)| (key, &versions.0));
        let is_same = indexed.eq(by_key.iter().map(|(key, versions)| (*key, versions)));
        assert!(is_same, "the index by key differs from the records");

        // A mass deletion is one record with a list of entries. It goes with its last entry.
        let has_lists = self.mass_deletions.keys().eq(&mass_deletions)
            && self.mass_deletions.values().all(|removed| removed.by_key.len() > 0);
        assert!(has_lists, "the mass deletions differ from their records");
    }

    fn check_sums(&self) {
        // Each record has the running totals before it. So a subtraction gives the size of any part
        // of the history, and a compaction to a budget needs only a binary search.
        let mut after = self.totals;
        let mut charge = 0;
        for (_, record) in self.records.iter().rev() {
            let changes = after.changes.checked_sub(record.before.changes);
            let bytes = after.bytes.checked_sub(record.before.bytes);
            let adds_up = match &record.kind {
                Kind::One { key, old, .. } => {
                    charge += charge_of(key, *old);
                    changes == Some(1) && bytes >= Some(key.as_bytes().len() as u64)
                }
                Kind::Mass => {
                    let removed = || self.removed_by(record);
                    changes == Some(removed().count() as u64)
                        && bytes == Some(removed().map(|(key, entry)| bytes_of(key, entry)).sum())
                }
            };
            assert!(adds_up, "the running totals have drifted");
            after = record.before;
        }

        // The footprint decides which requests are refused. A restored server adds it up anew, so a
        // sum that has drifted would let it answer differently from the others (U12).
        let mut mass_entries = 0;
        for (key, entry) in self.mass_deletions.values().flat_map(|removed| removed.by_key.iter()) {
            charge += charge_of(key, None) + u64::from(entry.lease.is_some()) * INDEX_CHARGE;
            mass_entries += 1;
        }
        let kept = (self.charge, self.mass_entries);
        assert_eq!(kept, (charge, mass_entries), "the history's footprint has drifted");
    }

    /// What the store holds for this history alone, added up from its records.
    pub(in crate::service) fn recount_stored_bytes(&self) -> u64 {
        let of_record = |(_, record): &(_, Record)| {
            let removed = self.removed_by(record).map(|(_, entry)| stored_bytes_of(entry));
            u64::from(record.stored_bytes) + removed.sum::<u64>()
        };
        self.records.iter().map(of_record).sum()
    }

    /// The entries that are left of a mass deletion. Any other record has none.
    fn removed_by(&self, record: &Record) -> impl Iterator<Item = &(Key, Summary)> {
        self.mass_deletions.get(&record.item).into_iter().flat_map(|removed| removed.by_key.iter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Service;
    use crate::service::entries::Removed;
    use crate::service::invariants::tests::caught;
    use crate::service::space::SpaceId;

    fn history(service: &mut Service, space: SpaceId) -> &mut History {
        &mut service.spaces.get_mut(space).history
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        caught("out of order", |service, space| {
            history(service, space).records.first_value_mut().unwrap().item = ItemId::MAX;
        });
        caught("uncommitted", |service, space| service.spaces.get_mut(space).head.revision -= 1);
        caught("is compacted", |service, space| service.spaces.get_mut(space).head.oldest = 99);
        caught("not freed", |service, space| {
            let head = &mut service.spaces.get_mut(space).head;
            head.oldest = head.revision;
        });
        caught("has left the store", |service, space| {
            let (_, item) = history(service, space).first().unwrap();
            service.store.remove(item);
        });
        caught("index by key", |service, space| history(service, space).by_key.clear());
        caught("mass deletions differ", |service, space| {
            history(service, space).mass_deletions.insert(0, Removed::default());
        });
        caught("running totals", |service, space| history(service, space).totals.changes += 1);
        caught("footprint", |service, space| history(service, space).charge += 1);
    }
}
