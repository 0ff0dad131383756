//! Lets a space that is created again go on above the numbers of the deleted one (U25).
//!
//! A revision is a fencing token, and a condition of writes. If a new space began at 1 again, an
//! old token would outrank the new ones, and an outdated condition could pass. So the service keeps
//! a tombstone for each deleted name. The table is bounded: its lowest tombstone gives way, and
//! then counts for all names. A floor that is too high only skips numbers.

mod invariants;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::space::{Space, SpaceId};
use crate::Revision;
use crate::limits::REMEMBERED_NAMES;

/// The highest numbers that writes have got.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Floor {
    /// It is 0 if nothing was written.
    revision: Revision,
    /// The field that the service appends to a numbered key.
    number: i64,
}

impl Floor {
    fn max(self, other: Floor) -> Floor {
        Floor { revision: self.revision.max(other.revision), number: self.number.max(other.number) }
    }
}

/// The floors of deleted spaces. Every snapshot holds them anew.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Floors {
    /// At most [`REMEMBERED_NAMES`], by a digest of the name. Names with one digest share a floor.
    by_name: BTreeMap<[u8; 8], Floor>,
    of_all_names: Floor,
}

fn digest(name: &str) -> [u8; 8] {
    *blake3::hash(name.as_bytes()).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

impl Floors {
    fn of(&self, name: &str) -> Floor {
        self.by_name.get(&digest(name)).copied().unwrap_or_default().max(self.of_all_names)
    }

    fn raise(&mut self, name: &str, reached: Floor) {
        let floor = self.by_name.entry(digest(name)).or_default();
        *floor = floor.max(reached);
        if self.by_name.len() > REMEMBERED_NAMES
            && let Some((&digest, &lowest)) =
                self.by_name.iter().min_by_key(|(_, floor)| floor.revision)
        {
            self.by_name.remove(&digest);
            if !is_broken(ServiceCanary::ForgetsEvictedFloors) {
                self.of_all_names = self.of_all_names.max(lowest);
            }
        }
    }
}

impl Space {
    /// Whether it is still at the revision at which it was created.
    fn is_unwritten(&self) -> bool {
        self.head.revision <= self.origin.first_revision.max(1)
    }
}

impl Service {
    /// Notes the numbers of a space that is about to lose its name.
    pub(super) fn keep_floor(&mut self, (id, name): (SpaceId, &str)) {
        let space = self.spaces.get(id);
        if self.rules.keeps_floors && !space.is_unwritten() {
            let reached = Floor { revision: space.head.revision, number: space.head.last_number };
            self.floors.raise(name, reached);
        }
    }

    /// Moves a space that was just added above all earlier spaces of its name.
    pub(super) fn begin_above_floor(&mut self, (id, name): (SpaceId, &str)) {
        if !self.rules.keeps_floors || is_broken(ServiceCanary::BeginsAtOne) {
            return;
        }
        let floor = self.floors.of(name);
        let space = self.spaces.get_mut(id);
        if floor.revision > 0 {
            // A watch that has seen the last old revision asks for the next one. It has missed the
            // deletion of all entries, so it must find that revision gone from the history.
            space.head.oldest = space.head.oldest.max(floor.revision + 2);
            space.head.revision = space.head.oldest + 1;
        }
        if !is_broken(ServiceCanary::ReusesNumbers) {
            space.head.last_number = floor.number;
        }
        space.origin.first_revision = space.head.revision;
    }

    /// Whether an import that ends at `revision` goes on from all that was written under this name,
    /// as the data of a move does when it returns from etcd, or when the move is tried again.
    pub(super) fn continues_floor(&self, (id, name): (SpaceId, &str), revision: Revision) -> bool {
        let floor = self.floors.of(name).revision.max(self.revision_floor);
        self.rules.keeps_floors
            && self.spaces.get(id).is_unwritten()
            && (revision >= floor || is_broken(ServiceCanary::MovesBelowFloor))
    }

    /// The old cluster may have numbered further keys after its backup, also in spaces that the
    /// backup lacks. So the numbers jump to the same clock as the revisions.
    pub(super) fn skip_numbers_to(&mut self, number: i64) {
        if !self.rules.keeps_floors || is_broken(ServiceCanary::RestoreReusesNumbers) {
            return;
        }
        self.floors.of_all_names.number = self.floors.of_all_names.number.max(number);
        for head in self.spaces.heads() {
            self.spaces.get_mut(head.id).head.last_number = head.last_number.max(number);
        }
    }
}
