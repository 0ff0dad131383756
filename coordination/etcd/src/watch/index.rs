//! Finds the watches that may concern a key, without looking at the others.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::keys::Keys;
use crate::limits::INDEXED_BYTES;

type Table = HashMap<Vec<u8>, BTreeSet<u64>>;

/// Holds no empty set, and no empty table of ranges.
#[derive(Default)]
pub(super) struct Index {
    single: Table,
    /// By the length of the prefix that all keys of the range have, and then by that prefix.
    ranges: BTreeMap<usize, Table>,
}

impl Index {
    fn table<'a>(&mut self, keys: Keys<'a>) -> (&mut Table, &'a [u8]) {
        let prefix = keys.common_prefix();
        let length = prefix.len().min(INDEXED_BYTES);
        match keys {
            Keys::One(key) => (&mut self.single, key),
            Keys::Span(..) => (self.ranges.entry(length).or_default(), &prefix[..length]),
        }
    }

    pub(super) fn insert(&mut self, keys: Keys<'_>, watch: u64) {
        let (table, prefix) = self.table(keys);
        table.entry(prefix.to_vec()).or_default().insert(watch);
    }

    pub(super) fn remove(&mut self, keys: Keys<'_>, watch: u64) {
        let (table, prefix) = self.table(keys);
        if table.get_mut(prefix).is_some_and(|set| set.remove(&watch) && set.is_empty()) {
            table.remove(prefix);
        }
        self.ranges.retain(|_, table| !table.is_empty());
    }

    pub(super) fn candidates(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let ranges = self.ranges.range(..=key.len());
        let ranges = ranges.filter_map(|(length, table)| table.get(&key[..*length]));
        ranges.chain(self.single.get(key)).flatten().copied()
    }
}
