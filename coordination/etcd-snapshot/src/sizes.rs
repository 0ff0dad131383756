//! The changes of a snapshot go in, and the room that its keys need comes out.
//!
//! A change replaces an earlier one of unknown size, so this has to remember every key. To bound
//! the memory, it divides the keys by their hash, and reads the changes once for each part.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use crate::error::Result;
use crate::limits::{KEYS_PER_PASS, MEASURED_POINTS};
use crate::{Change, Snapshot, Source};

/// The costs of all keys that exist at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// After the last change.
    pub last: u64,
    /// The most at any measured point of the history.
    pub peak: u64,
}

impl<S: Source> Snapshot<S> {
    /// Measures its keys. `count` is the number of changes, and `cost` is that of a write.
    pub fn sizes(&self, count: u64, cost: impl Fn(&Change) -> u64) -> Result<Sizes> {
        self.sizes_within(KEYS_PER_PASS, count, cost)
    }

    pub(crate) fn sizes_within(
        &self,
        most_keys: usize,
        count: u64,
        cost: impl Fn(&Change) -> u64,
    ) -> Result<Sizes> {
        let per_point = count.div_ceil(MEASURED_POINTS as u64).max(1);
        let (hasher, mut costs) = (RandomState::new(), HashMap::<u64, u64>::new());
        let (mut parts, mut part, mut growth) = (1, 0, vec![0_i64; MEASURED_POINTS]);
        while part < parts {
            costs.clear();
            let (mut changes, mut index) = (self.changes()?, 0);
            while costs.len() <= most_keys
                && let Some(change) = changes.next_change()?
            {
                let key = hasher.hash_one(&change.key);
                if key % parts == part {
                    let new = change.new.as_ref().map(|_| cost(&change));
                    let old = match new {
                        Some(new) => costs.insert(key, new),
                        None => costs.remove(&key),
                    };
                    let point = ((index / per_point) as usize).min(MEASURED_POINTS - 1);
                    growth[point] += new.unwrap_or(0) as i64 - old.unwrap_or(0) as i64;
                }
                index += 1;
            }
            part += 1;
            if costs.len() > most_keys {
                // Starts again, with parts that are small enough if the rest is like the beginning.
                (parts, part) = (parts * (count / index + 1).max(2), 0);
                growth.fill(0);
            }
        }
        Ok(growth.into_iter().fold(Sizes { last: 0, peak: 0 }, |sizes, growth| {
            let last = sizes.last.saturating_add_signed(growth);
            Sizes { last, peak: sizes.peak.max(last) }
        }))
    }
}
