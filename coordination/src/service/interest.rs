//! Finds the waits or watches that a change concerns, without looking at the others.
//!
//! Ranges go in, filed under the bytes with which all their keys begin. A changed key then needs
//! one look-up for each length of such a prefix.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{BYTES_PER_EXAMINED, FILTERED_PER_CHANGE, INDEXED_PREFIX_BYTES};
use crate::range::Selection;
use crate::{Key, Range};

type Group<T> = BTreeMap<T, Vec<Selection>>;

pub(super) struct Interest<T> {
    /// By the length of the prefix, then by the prefix. No inner map is empty.
    groups: BTreeMap<usize, BTreeMap<Vec<u8>, Group<T>>>,
}

fn prefix(selection: &Selection) -> Vec<u8> {
    selection.span.common_prefix().iter().copied().take(INDEXED_PREFIX_BYTES).collect()
}

/// In a large revision, this may say yes for a pattern that matches no key.
fn touches(ranges: &[Selection], sorted: &[Key]) -> bool {
    let mut filtered = 0;
    ranges.iter().any(|range| {
        let first = sorted.partition_point(|key| key.as_bytes() < &range.span.start[..]);
        sorted[first..].iter().take_while(|key| range.span.contains(key.as_bytes())).any(|key| {
            filtered += 1 + key.as_bytes().len() / BYTES_PER_EXAMINED;
            filtered > FILTERED_PER_CHANGE || range.admits(key)
        })
    })
}

impl<T: Clone + Ord> Interest<T> {
    pub(super) fn new() -> Interest<T> {
        Interest { groups: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn add(&mut self, who: &T, range: &Range) {
        let selection = range.selection();
        let prefix = prefix(&selection);
        let group = self.groups.entry(prefix.len()).or_default().entry(prefix).or_default();
        group.entry(who.clone()).or_default().push(selection);
    }

    /// Also removes the other ranges of `who` that have the same prefix.
    pub(super) fn remove(&mut self, who: &T, range: &Range) {
        let prefix = prefix(&range.selection());
        let Some(groups) = self.groups.get_mut(&prefix.len()) else { return };
        let Some(group) = groups.get_mut(&prefix) else { return };
        group.remove(who);
        if group.is_empty() {
            groups.remove(&prefix);
        }
        if groups.is_empty() {
            self.groups.remove(&prefix.len());
        }
    }

    pub(super) fn all(&self) -> BTreeSet<T> {
        self.groups.values().flat_map(BTreeMap::values).flat_map(Group::keys).cloned().collect()
    }

    pub(super) fn concerned(&self, sorted: &[Key]) -> BTreeSet<T> {
        let mut found = BTreeSet::new();
        for (&len, groups) in &self.groups {
            for keys in sorted.chunk_by(|a, b| a.as_bytes().get(..len) == b.as_bytes().get(..len)) {
                let group = keys[0].as_bytes().get(..len).and_then(|prefix| groups.get(prefix));
                for (who, ranges) in group.into_iter().flatten() {
                    if !found.contains(who) && touches(ranges, keys) {
                        found.insert(who.clone());
                    }
                }
            }
        }
        found
    }
}
