//! Measures the state (U12). The store and the indexes go in, and bytes come out.
//!
//! It counts what a snapshot reproduces, and never what this process has allocated. So all servers
//! get the same result.

use std::ops::{Add, Sub};

use super::Service;
use super::space::Space;
use super::store::Store;
use super::tickets::{Pending, State};
use crate::limits::{INDEX_CHARGE, RIGHT_CHARGE, TABLE_CHARGE};
use crate::{Key, Operation, Range, SpaceOptions, Who, codec};

/// The most bytes of an item's header and numbers.
pub(super) const ITEM_BYTES: u64 = 96;
/// A lease is in two indexes.
pub(super) const LEASE_CHARGE: u64 = 2 * INDEX_CHARGE;

/// What indexes add to the footprint.
#[derive(Clone, Copy, Default)]
pub(super) struct Charge {
    data: u64,
    history: u64,
}

impl Add for Charge {
    type Output = Charge;

    fn add(self, other: Charge) -> Charge {
        Charge { data: self.data + other.data, history: self.history + other.history }
    }
}

impl Sub for Charge {
    type Output = Charge;

    fn sub(self, other: Charge) -> Charge {
        Charge { data: self.data - other.data, history: self.history - other.history }
    }
}

/// The three parts of the footprint.
#[derive(Clone, Copy)]
pub(super) struct Footprint {
    pub(super) data: u64,
    pub(super) history: u64,
    /// Removed items that segments still hold.
    pub(super) dead: u64,
}

impl Footprint {
    pub(super) fn of(store: &Store, charge: Charge) -> Footprint {
        let (data, history) = (store.data_bytes() + charge.data, store.history + charge.history);
        Footprint { data, history, dead: store.dead_bytes() }
    }

    pub(super) fn all(self) -> u64 {
        self.data + self.history + self.dead
    }
}

/// The charge of a space with these options. With `drop_oldest`, its `entries` have a further index.
pub(super) fn options_bytes(options: &SpaceOptions, entries: usize) -> u64 {
    let rights = [&options.read, &options.add, &options.take, &options.administer];
    let listed = rights.map(|who| if let Who::Only(list) = who { list.len() as u64 } else { 0 });
    let by_age = u64::from(options.drop_oldest) * 2 * entries as u64;
    TABLE_CHARGE + RIGHT_CHARGE * listed.iter().sum::<u64>() + INDEX_CHARGE * by_age
}

/// The most that one change adds to the footprint.
pub(super) fn put_bytes(key: &Key, content_bytes: usize) -> u64 {
    // A numbered key gets one more field.
    let key_bytes = key.as_bytes().len() + 2 * size_of::<i64>();
    (3 * key_bytes + content_bytes) as u64 + ITEM_BYTES + 4 * INDEX_CHARGE
}

impl Space {
    pub(super) fn charge(&self) -> Charge {
        let data = self.entries.charge() + options_bytes(&self.options, 0);
        Charge { data, history: self.history.charge(self.options.drop_oldest) }
    }

    /// The most that the puts of a branch add to the footprint.
    pub(super) fn may_add(&self, store: &Store, branch: &[Operation]) -> u64 {
        let kept = |key| self.entries.get(key).map_or(0, |id| store.get(id).len());
        let bytes = branch.iter().map(|operation| match operation {
            Operation::Put(put) => put_bytes(
                &put.key,
                put.content.as_ref().map_or_else(|| kept(&put.key), codec::size),
            ),
            Operation::Batch(inner) => {
                self.may_add(store, &inner.then).max(self.may_add(store, &inner.otherwise))
            }
            Operation::Get(_) | Operation::Delete(_) => 0,
        });
        bytes.sum()
    }
}

impl Pending {
    /// Its decoded form and its indexes. This stays the same while it is sent and acknowledged.
    pub(super) fn charge(&self) -> u64 {
        let of_range = |range: &Range| {
            let fields = if let Range::Pattern(fields) = range { fields.len() as u64 } else { 0 };
            TABLE_CHARGE + 2 * INDEX_CHARGE * fields + 4 * codec::size(range) as u64
        };
        let own = match &self.state {
            State::Waiting(wait) => {
                let ranges = wait.tests.iter().map(|test| of_range(&test.range));
                ranges.sum::<u64>() + codec::size(wait) as u64
            }
            State::Granted(grant) => grant.size() as u64,
            State::Watching(watch) => of_range(&watch.range),
        };
        4 * INDEX_CHARGE + own
    }
}

impl Service {
    pub(super) fn charge(&self) -> Charge {
        let data = self.leases.len() as u64 * LEASE_CHARGE + self.tickets.charge;
        self.spaces.charge() + Charge { data, history: 0 }
    }

    pub(super) fn measure(&self) -> Footprint {
        Footprint::of(&self.store, self.charge())
    }
}
