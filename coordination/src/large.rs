//! The large limits: etcd's sizes and etcd's history. Their options and requests have an encoding
//! of their own, which stored logs and snapshots fix.
//!
//! Every level has them. The time before them, and [`LargeRequest::Raise`], are only for replay.
//! Until that request, the service answers all else here with [`Mistake::Encoding`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::{BUNDLED_STEPS, LARGE_ENTRY_BYTES, MAX_SPACE_BYTES, MIN_ENTRY_BYTES};
use crate::validation::{at_most, require};
use crate::{
    Batch, Error, ImportStep, Key, LeaseId, Measure, Mistake, MoveStep, Operation, Range, Scrub,
    SpaceChange, Who,
};

/// These bytes of a cluster's id say that it has the large limits from its start. The first state
/// must never change, because requests are replayed on it. So no setting selects it.
pub(crate) const ID_MARK: (std::ops::Range<usize>, &[u8; 8]) = (16..24, b"large\0\0\x01");

/// Makes a random id into that of a cluster that has the large limits from its start.
pub fn with_large_mark(mut cluster_id: [u8; 32]) -> [u8; 32] {
    cluster_id[ID_MARK.0].copy_from_slice(ID_MARK.1);
    cluster_id
}

/// Whether the cluster with this id has the large limits from its start.
pub fn has_large_mark(cluster_id: &[u8; 32]) -> bool {
    cluster_id[ID_MARK.0] == *ID_MARK.1 || crate::first_settings::is_bound(cluster_id)
}

/// When a space drops history without being asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Compaction {
    /// Only when the history exceeds its budget.
    #[default]
    Manual,
    /// It keeps the changes of this time, on the lease clock.
    Periodic {
        /// The time in milliseconds.
        ms: u64,
    },
    /// It keeps this many revisions before the current one. From level 4 on, it counts back from
    /// the revision of five minutes ago.
    Revisions(u64),
}

/// The options that a space has in a cluster with large limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SpaceLimits {
    /// The most bytes of a value with its key. `None` is the setting of the service.
    pub max_entry_bytes: Option<u64>,
    /// The budget of the history. `None` is as much as the space holds.
    pub history_bytes: Option<u64>,
    /// When history is dropped within that budget.
    pub compaction: Compaction,
}

impl SpaceLimits {
    /// Checks that the sizes are possible.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] or [`Error::TooLarge`].
    pub fn validate(&self) -> Result<(), Error> {
        let entry = self.max_entry_bytes.unwrap_or(MIN_ENTRY_BYTES);
        require(entry >= MIN_ENTRY_BYTES, Mistake::EntryLimit)?;
        at_most(entry, LARGE_ENTRY_BYTES, Measure::Setting)?;
        at_most(self.history_bytes.unwrap_or(0), MAX_SPACE_BYTES, Measure::Setting)
    }
}

/// The limits of a space, and the values that follow from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LimitsInfo {
    /// What was set.
    pub limits: SpaceLimits,
    /// The most bytes of a value with its key.
    pub max_entry_bytes: u64,
    /// The budget of the history.
    pub history_bytes: u64,
    /// What the history takes of it.
    pub history_used_bytes: u64,
}

/// A request that only a cluster with large limits knows. Variants and fields keep their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LargeRequest {
    /// Only for replay: switches to the large limits (client 0 only). Answer: `Done`.
    Raise,
    /// Reads or replaces the limits of a space. Answer: `Done`, with a [`LimitsInfo`].
    Limits(String, Option<SpaceLimits>),
    /// Lists a page of the keys of a lease. Answer: `Lease`, whose keys are none after the last.
    LeaseKeys {
        /// The space's name.
        space: String,
        /// The lease.
        number: LeaseId,
        /// Continues after this key.
        after: Option<Key>,
    },
    /// One step of an import (right `administer`). Answer: `Done`.
    ///
    /// It is refused with `Exists` while the space has entries, and with `Expired` if it is not the
    /// next step of the running import.
    Import {
        /// The space's name.
        space: String,
        /// A random number that all steps of this import have.
        run: u64,
        /// How many steps have come before.
        index: u64,
        /// The step.
        step: ImportStep,
    },
    /// Raises the [level](crate::level), and with it the limits (client 0 only). Answer: `Done`,
    /// with a [`LevelInfo`](crate::LevelInfo). A level that is reached already changes nothing.
    Level {
        /// The new level.
        level: u32,
        /// The first capacity. It is raised if the data needs that.
        capacity: u64,
    },
    /// From level 1 on: reads the capacity, or sets it (client 0 only). Answer: as for `Level`.
    ///
    /// One that is below the least or too small for the data is refused with `Full`.
    Capacity(Option<u64>),
    /// From level 2 on: asks whether a space is encrypted. It needs no envelope. Answer: `Done`,
    /// with a [`Protection`](crate::Protection) if it is.
    Protection {
        /// The space's name.
        space: String,
        /// Whether the answer has the policy.
        with_policy: bool,
    },
    /// From level 2 on: replaces the policy of an encrypted space (right `take`). The envelope must
    /// have the stamp of the present one. Answer: `Done`.
    Policy(String, Bytes),
    /// From level 3 on: renews up to [`LEASES_PER_BUNDLE`](crate::limits::LEASES_PER_BUNDLE) leases
    /// of a space. Answer: `Leases`, with those that exist, in the order of the request. One that
    /// the caller may not renew has a `ttl_ms` of 0.
    Renew(String, #[serde(deserialize_with = "crate::codec::counted")] Vec<LeaseId>),
    /// From level 3 on: runs up to [`WRITES_PER_BUNDLE`](crate::limits::WRITES_PER_BUNDLE) encoded
    /// requests, each with its own envelope and a batch that [fits](Batch::fits_bundle). Answer:
    /// `Done`, with [their replies](crate::Reply::decode_with_bundle).
    Bundle(#[serde(deserialize_with = "crate::codec::counted")] Vec<Bytes>),
    /// From level 3 on: estimates the data at the end of a conversion of this space (right
    /// `administer`). Answer: as for `Level`.
    LevelWithCopy(String),
    /// From level 4 on: repeats the revision and the long answer of one of this client's writes.
    /// It is also a query that needs only `f + 1` equal answers.
    ///
    /// If the history has lost its entries, the answer is `Done` for a write that has changed
    /// something, and `TooOld` for another. Without a receipt, it is refused with `Expired`.
    Recall {
        /// The write's session.
        session: u64,
        /// Its count in that session.
        count: u64,
    },
    /// From level 4 on: one step of a move. Only [`MoveStep::Import`] needs an envelope. Answer:
    /// `Done`, with the space's [latest move](crate::MoveInfo) if it has had one.
    Move {
        /// The space's name.
        space: String,
        /// The random number of the move.
        id: u64,
        /// The step.
        step: MoveStep,
    },
    /// From level 6 on: changes the named options and limits of a space together, and no others
    /// (right `administer`). Answer: `Space`.
    Change(String, SpaceChange),
    /// From level 6 on: lets a front end's client read, add and take (right `administer`). This
    /// does not count as a change of the space's rights. Answer: `Space`.
    Admit {
        /// The space's name.
        space: String,
        /// The client that is admitted.
        client: u32,
        /// Changes nothing if anybody has chosen the rights, at the space's creation or later. The
        /// rights of a space from before level 6 count as chosen.
        if_unchanged: bool,
    },
    /// From level 6 on: deletes a space, unless it has entries, a policy or a running import (right
    /// `administer`). It needs no envelope. Answer: `Done`. The refusal is `NotEmpty`.
    DeleteIfEmpty(String),
    /// From level 6 on: changes the named [settings](crate::Settings), and no others (client 0
    /// only). Answer: `Settings`.
    Configure {
        /// Who may create spaces besides client 0.
        creators: Option<Who>,
        /// The most bytes of a value with its key.
        max_entry_bytes: Option<u64>,
    },
    /// From level 6 on: the step of a scrub that follows this progress (client 0 only). Answer:
    /// `Done`, with the [new progress](crate::Reply::decode_with_scrub).
    Scrub(Scrub),
}

impl Batch {
    /// Whether it may share a request with others: it writes, names only a few single keys, and
    /// returns entries only if a test fails.
    pub fn fits_bundle(&self) -> bool {
        let is_key = |range: &Range| matches!(range, Range::Key(_));
        let is_write = |operation: &Operation| match operation {
            Operation::Put(put) => put.content.is_some() && !put.numbered && !put.old,
            Operation::Delete(delete) => is_key(&delete.range) && !delete.old,
            Operation::Get(_) | Operation::Batch(_) => false,
        };
        let is_write_or_read = |operation: &Operation| match operation {
            Operation::Get(get) => is_key(&get.range) && get.revision.is_none(),
            _ => is_write(operation),
        };
        self.tests.len() + self.then.len() + self.otherwise.len() <= BUNDLED_STEPS
            && !self.then.is_empty()
            && self.tests.iter().all(|test| is_key(&test.range))
            && self.then.iter().all(is_write)
            && self.otherwise.iter().all(is_write_or_read)
    }
}
