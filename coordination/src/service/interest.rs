//! Finds the waits or watches that a change concerns, without looking at the others.
//!
//! Ranges go in, filed under the bytes with which all their keys begin. A changed key then needs
//! one look-up for each length of such a prefix.

use std::collections::{BTreeMap, BTreeSet};

use super::entries::ByKey;
use crate::limits::{BYTES_PER_EXAMINED, FILTERED_PER_CHANGE, INDEXED_PREFIX_BYTES};
use crate::range::{Selection, Span};
use crate::{Key, Range};

type Group<T> = BTreeMap<T, Vec<Selection>>;

pub(super) struct Interest<T> {
    /// By the length of the prefix, then by the prefix. No inner map is empty.
    groups: BTreeMap<usize, BTreeMap<Vec<u8>, Group<T>>>,
}

fn prefix(selection: &Selection) -> Vec<u8> {
    selection.span.common_prefix().iter().copied().take(INDEXED_PREFIX_BYTES).collect()
}

/// `within` gives the changed keys of a span. In a large revision, this may say yes for a pattern
/// that matches no key.
fn touches<'a, Keys: Iterator<Item = &'a Key>>(
    ranges: &'a [Selection],
    within: impl Fn(&'a Span) -> Keys,
) -> bool {
    let mut filtered = 0;
    ranges.iter().any(|range| {
        within(&range.span).any(|key| {
            filtered += 1 + key.as_bytes().len() / BYTES_PER_EXAMINED;
            filtered > FILTERED_PER_CHANGE || range.admits(key)
        })
    })
}

fn within<'a>(sorted: &'a [Key], span: &'a Span) -> impl Iterator<Item = &'a Key> {
    let first = sorted.partition_point(|key| key.as_bytes() < &span.start[..]);
    sorted[first..].iter().take_while(|key| span.contains(key.as_bytes()))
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
                    if !found.contains(who) && touches(ranges, |span| within(keys, span)) {
                        found.insert(who.clone());
                    }
                }
            }
        }
        found
    }

    /// Adds those that a mass deletion concerns. It has more keys than there are ranges, as a rule.
    pub(super) fn add_concerned(&self, removed: &ByKey, found: &mut BTreeSet<T>) {
        let within = |span| removed.between(removed.places(span)).map(|(key, _)| key);
        for (who, ranges) in self.groups.values().flat_map(BTreeMap::values).flatten() {
            if touches(ranges, within) {
                found.insert(who.clone());
            }
        }
    }
}
