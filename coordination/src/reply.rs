//! What the service answers. Snapshots hold these types, so variants and fields keep their order.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Error, Key, LeaseId, Position, Revision, Settings, SpaceOptions, Ticket};

/// The reply to any request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The space's revision right after the request, before waiting batches were served. It is 0
    /// if the request names no space in which the caller has a right.
    pub revision: Revision,
    /// The last order number that concerned the caller's waits and watches, or 0.
    pub news: u64,
    /// How soon any lease of the service can end, in microseconds. A client that waits or watches
    /// sends a tick then.
    pub next_expiry_us: Option<u64>,
    /// The result.
    pub answer: Result<Answer, Error>,
}

/// The result of a request that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// There is nothing more to say.
    Done,
    /// A batch has run.
    Batch(BatchOutcome),
    /// A wait or a watch has begun.
    Pending,
    /// Grants and changes.
    Collected(Collected),
    /// A wait or watch has ended. Holds its grant, sent or not, unless that was acknowledged.
    Cancelled(Option<Grant>),
    /// A page of the history.
    Changes(Changes),
    /// One lease.
    Lease(LeaseInfo),
    /// A page of leases.
    Leases {
        /// The leases, without their keys.
        leases: Vec<LeaseInfo>,
        /// Whether another page follows.
        more: bool,
    },
    /// One space.
    Space(SpaceInfo),
    /// A page of spaces.
    Spaces {
        /// The spaces.
        spaces: Vec<SpaceInfo>,
        /// Whether another page follows.
        more: bool,
    },
    /// The service's settings.
    Settings(Settings),
}

/// An entry of a space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its key.
    pub key: Key,
    /// Its value.
    pub value: Bytes,
    /// The revision that created it. For a lock, this is the fencing token.
    pub created: Revision,
    /// The revision that last changed it.
    pub changed: Revision,
    /// How many times it was written.
    pub version: u64,
    /// The client that wrote its value.
    pub owner: u32,
    /// Who of the space's readers may read it besides its owner. `None` is all of them.
    pub readers: Option<Vec<u32>>,
    /// The lease with which it ends.
    pub lease: Option<LeaseId>,
    /// Whether its owner has encrypted the value.
    pub secret: bool,
}

/// What a batch did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchOutcome {
    /// Whether all tests passed.
    pub passed: bool,
    /// One for each operation of the branch that ran.
    pub outcomes: Vec<Outcome>,
}

/// What an operation did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The result of a get.
    Get(Found),
    /// The result of a put.
    Put {
        /// The field that the service appended to a numbered key.
        number: Option<i64>,
        /// The previous entry, if there was one and the put asked for it.
        old: Option<Entry>,
    },
    /// The result of a delete.
    Delete {
        /// How many entries it deleted.
        deleted: u64,
        /// Those entries, if the delete asked for them.
        old: Vec<Entry>,
    },
    /// The result of a nested batch.
    Batch(#[serde(deserialize_with = "crate::codec::nested")] BatchOutcome),
}

/// One page of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The entries.
    pub entries: Vec<Entry>,
    /// How many entries the range has from `resume` on, readable or not, whatever the limit.
    pub count: u64,
    /// Set if a pattern has more candidates than one read examines. `count` then covers only the
    /// entries before this key. Resume here to count the rest.
    pub uncounted: Option<Key>,
    /// Where the next page begins, if the read ended early. A page may be empty.
    pub next: Option<Key>,
}

/// One change of one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its revision, and its place in that revision.
    pub at: Position,
    /// The entry's key.
    pub key: Key,
    /// The entry afterwards. `None` if it was deleted, or if the caller may no longer read it.
    pub new: Option<Entry>,
    /// The entry before, if there was one that the caller asked for and may read.
    pub old: Option<Entry>,
}

/// A page of the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The changes, oldest first.
    pub events: Vec<Event>,
    /// No change before this place is missing. A page may end inside a revision.
    pub next: Position,
    /// Whether the history goes on at `next`.
    pub more: bool,
}

impl Changes {
    /// The revision up to which the changes are complete.
    pub fn complete(&self) -> Revision {
        self.next.revision.saturating_sub(1)
    }
}

/// The result of a waiting batch that was served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The wait.
    pub ticket: Ticket,
    /// The wait's lease.
    pub lease: LeaseId,
    /// The space's revision after the batch.
    pub revision: Revision,
    /// What the batch did.
    pub outcome: Result<BatchOutcome, Error>,
}

/// The changes for one watch. They begin with the first change that is not acknowledged, so they
/// may repeat earlier ones, and never leave a gap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The watch.
    pub ticket: Ticket,
    /// The changes. An error is repeated until the client cancels the watch.
    pub changes: Result<Changes, Error>,
}

/// The answer to a collect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// The order number of this collect. Unless `more` is set, the reply has all news up to it.
    pub covers: u64,
    /// Whether something did not fit. The client then collects again at once.
    pub more: bool,
    /// The numbers of the run's waits, grants and watches that existed when the request arrived,
    /// ascending. Others have ended with their lease. A grant that is listed here and that this
    /// request acknowledged is final: what it deleted does not return.
    pub open: Vec<u64>,
    /// The grants that are not acknowledged.
    pub grants: Vec<Grant>,
    /// The changes that are not acknowledged.
    pub updates: Vec<Update>,
}

/// Small grants and changes that servers send along with news, for all runs of a client. Some may
/// be missing, so the client collects anyway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    /// As in [`Collected`].
    pub grants: Vec<Grant>,
    /// As in [`Collected`].
    pub updates: Vec<Update>,
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseInfo {
    /// Its number.
    pub number: LeaseId,
    /// The order number that created it. This tells apart leases with the same chosen number.
    pub created: u64,
    /// The client that created it.
    pub owner: u32,
    /// How long it lasts after each renewal, in milliseconds.
    pub ttl_ms: u64,
    /// How long it lasts at least without a renewal, in milliseconds.
    pub left_ms: u64,
    /// The keys that are bound to it, if the request asked for them.
    pub keys: Vec<Key>,
}

/// A space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceInfo {
    /// Tells it from every earlier and later space of the same name.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its options.
    pub options: SpaceOptions,
    /// Its revision.
    pub revision: Revision,
    /// The history has the changes from this revision on. It is 0 if nothing was dropped.
    pub oldest: Revision,
    /// The number of its entries.
    pub entries: u64,
    /// What they take of `options.bytes`.
    pub used_bytes: u64,
}
