//! What a client asks of the service. Each request names the [`Answer`](crate::Answer) it gets.
//!
//! Servers store requests and execute them again after a restart. So variants and fields keep
//! their order, and new variants go last.

use serde::{Deserialize, Serialize};

use crate::{Batch, Operation, Range, SpaceOptions, Test, Who};

/// Counts the changes of a space. A new space is at 1, or above the revisions of a deleted space
/// of its name.
pub type Revision = u64;
/// The number of a lease within its space. It is never 0.
pub type LeaseId = i64;

/// The name that a client gives to one of its waits or watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// A random number for each run of the client's program. With it, a program that was started
    /// again does not collect what its predecessor was granted.
    pub run: u64,
    /// A number that the run uses once.
    pub number: u64,
}

/// A place in the history of a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The revision.
    pub revision: Revision,
    /// How many changes of that revision come before.
    pub index: u32,
}

impl Position {
    /// The place of the first change after this revision.
    pub fn after(revision: Revision) -> Position {
        Position { revision: revision.saturating_add(1), index: 0 }
    }
}

/// What client 0 sets for the whole service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Who may create spaces besides client 0.
    pub creators: Who,
    /// The most bytes of a value with its key.
    pub max_entry_bytes: u64,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// A request to the space with this name.
    Space(String, SpaceRequest),
    /// Only moves the lease clock. Answer: `Done`.
    Tick,
    /// Fetches the grants and changes of one run. Answer: `Collected`.
    Collect {
        /// See [`Ticket::run`].
        run: u64,
        /// Acknowledges the reply with this [`covers`](crate::Collected::covers), or nothing if it
        /// is 0. The service forgets what that reply held, unless a later reply has repeated it.
        after: u64,
    },
    /// Ends a wait or a watch. An unknown ticket is no error. Answer: `Cancelled`.
    Cancel {
        /// The wait or watch.
        ticket: Ticket,
        /// Puts the entries back that the wait's grant has deleted. What it has put stays.
        give_back: bool,
    },
    /// Lists the spaces in which the caller has a right, by name. Answer: `Spaces`.
    Spaces {
        /// Continues after this name.
        after: Option<String>,
    },
    /// Reads the settings, or replaces them (client 0 only). Answer: `Settings`.
    Settings(Option<Settings>),
}

/// A request to one space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpaceRequest {
    /// Runs a batch now. Answer: `Batch`.
    Batch(Batch),
    /// Runs a batch when its tests pass. Answer: `Batch` if they pass now. Otherwise `Pending`,
    /// and later a [`Grant`](crate::Grant).
    Wait {
        /// The wait's name.
        ticket: Ticket,
        /// The wait ends with this lease.
        lease: LeaseId,
        /// The conditions. They must pass whether or not uncollected entries return.
        #[serde(deserialize_with = "crate::codec::counted")]
        tests: Vec<Test>,
        /// What happens then.
        #[serde(deserialize_with = "crate::codec::counted")]
        then: Vec<Operation>,
    },
    /// Starts a watch. Answer: `Pending`, and later [`Update`](crate::Update)s.
    Watch {
        /// The watch's name.
        ticket: Ticket,
        /// The watch ends with this lease.
        lease: LeaseId,
        /// The entries.
        range: Range,
        /// Reports the changes after this revision. `None` is the revision of the reply.
        after: Option<Revision>,
        /// Includes the previous entry in each change.
        old: bool,
    },
    /// Reads a page of the history. Answer: `Changes`.
    Changes {
        /// The entries.
        range: Range,
        /// [`Position::after`] a revision, or the previous page's `next`.
        from: Position,
        /// Includes the previous entry in each change.
        old: bool,
    },
    /// Drops the history before this revision, which stays readable. Answer: `Done`.
    Forget(Revision),
    /// Creates a lease. Any right in the space allows it. Answer: `Lease`.
    Lease {
        /// Its number. Without one, the service chooses a positive number, and never again.
        number: Option<LeaseId>,
        /// How long it lasts after each renewal, in milliseconds.
        ttl_ms: u64,
    },
    /// Renews a lease. Answer: `Lease`.
    Keep(LeaseId),
    /// Ends a lease, with its entries, waits and watches. Answer: `Done`.
    End(LeaseId),
    /// Describes one lease. Answer: `Lease`.
    ShowLease {
        /// The lease.
        number: LeaseId,
        /// Lists the keys that are bound to it, as far as the caller may read them.
        keys: bool,
    },
    /// Lists leases by number. Answer: `Leases`.
    Leases {
        /// Continues after this number.
        after: Option<LeaseId>,
    },
    /// Creates the space. The caller becomes one of its administrators. Answer: `Space`.
    Create(SpaceOptions),
    /// Replaces the space's options. Answer: `Space`.
    Change(SpaceOptions),
    /// Describes the space. Answer: `Space`.
    Show,
    /// Deletes the space, with its entries and leases. Answer: `Done`.
    Delete,
}
