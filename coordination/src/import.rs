//! An import: entries from elsewhere enter an empty space with their revisions, all at once.
//!
//! Its steps build a hidden space, and the last one puts that in the place of the empty one. A step
//! that is refused ends the import, and so does a pause of [`IMPORT_PAUSE_US`].
//!
//! A *conversion* is an import that gives a space a new key, and keeps its entries (S8).
//!
//! [`IMPORT_PAUSE_US`]: crate::limits::IMPORT_PAUSE_US

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::{
    LEASES_PER_CLIENT, MAX_IMPORTED_NUMBER, MAX_LISTED_CLIENTS, MAX_STEPS, MAX_TTL_MS,
};
use crate::validation::{self, at_most, require};
use crate::{Capacity, CopyStep, Entry, Error, Key, KeyId, LeaseId, Measure, Mistake, Revision};

/// One step of an import. Variants and fields keep their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ImportStep {
    /// Begins it, and ends any other import into this space.
    Begin {
        /// The changes before this revision are incomplete, so they do not enter the history.
        oldest: Revision,
    },
    /// Up to [`MAX_STEPS`] changes, by their revisions. The last one of a key gives its entry.
    Changes(#[serde(deserialize_with = "crate::codec::counted")] Vec<ImportedChange>),
    /// Makes it take effect. The space's leases end, with their waits and watches. Its id stays.
    Finish {
        /// The space continues from here, unless it or a change is further on.
        revision: Revision,
        /// The numbers of the leases, each with its time in milliseconds. They begin now.
        leases: Vec<(LeaseId, u64)>,
    },
    /// Ends it without effect.
    Abort,
    /// From level 2 on: the encrypted policy that the space gets. Without this step, an import
    /// keeps the space's policy, and a conversion drops it.
    Policy(Bytes),
    /// From level 2 on: like `Begin`, for a conversion to this key. The space may have entries.
    BeginConversion(KeyId),
    /// Up to [`MAX_STEPS`] changes of a conversion's copy. Only client 0 may copy others' entries.
    Entries {
        /// Entries of the space, with values for the new key, oldest first.
        #[serde(deserialize_with = "crate::codec::counted")]
        written: Vec<Entry>,
        /// Keys that were copied, and that the space no longer has.
        #[serde(deserialize_with = "crate::codec::counted")]
        deleted: Vec<Key>,
    },
    /// Makes a conversion take effect. The leases stay. Waits, watches and the history end.
    ///
    /// Unless the space is still at this revision, and holds no entry for a wait, it is refused
    /// as [`Stale`](crate::Objection::Stale). The conversion then stays open.
    FinishConversion(Revision),
    /// From level 3 on: up to [`LEASES_PER_CLIENT`] leases besides those of `Finish`. They begin
    /// together with those.
    Leases(#[serde(deserialize_with = "crate::codec::counted")] Vec<(LeaseId, u64)>),
    /// From level 3 on: a step of a conversion while programs run, in place of `Entries` and
    /// `FinishConversion`. A [`CopyPage`](crate::CopyPage) follows its answer.
    Copy(CopyStep),
}

/// A write or a deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedChange {
    /// The key.
    pub key: Key,
    /// The revision of the change.
    pub revision: Revision,
    /// `None` deletes the key.
    pub new: Option<ImportedVersion>,
}

/// What a write has made of an entry. Its owner is the client that imports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedVersion {
    /// The value.
    pub value: Bytes,
    /// The revision that created the entry.
    pub created: Revision,
    /// How often it has been written.
    pub version: u64,
    /// Its lease.
    pub lease: Option<LeaseId>,
}

impl ImportStep {
    /// Checks the limits that do not depend on the state.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`], [`Error::TooLarge`], or [`Error::Full`] for too many leases.
    pub fn validate(&self) -> Result<(), Error> {
        let number = |number| at_most(number, MAX_IMPORTED_NUMBER, Measure::Setting);
        match self {
            ImportStep::Begin { oldest } => number(*oldest),
            ImportStep::Changes(changes) if changes.len() > MAX_STEPS => {
                Err(Error::TooLarge(Measure::Steps, MAX_STEPS as u64))
            }
            ImportStep::Changes(changes) => changes.iter().try_for_each(|change| {
                validation::key(&change.key)?;
                number(change.revision)?;
                let Some(new) = &change.new else { return Ok(()) };
                number(new.created.max(new.version))?;
                require(new.lease != Some(0), Mistake::ZeroLease)
            }),
            ImportStep::Finish { leases, .. } | ImportStep::Leases(leases)
                if leases.len() > LEASES_PER_CLIENT =>
            {
                Err(Error::Full(Capacity::Leases, LEASES_PER_CLIENT as u64))
            }
            ImportStep::Finish { revision, leases } => {
                number(*revision).and(validate_leases(leases))
            }
            ImportStep::Leases(leases) => validate_leases(leases),
            ImportStep::Entries { written, deleted } => {
                at_most((written.len() + deleted.len()) as u64, MAX_STEPS as u64, Measure::Steps)?;
                deleted.iter().try_for_each(validation::key)?;
                written.iter().try_for_each(|entry| {
                    validation::key(&entry.key)?;
                    number(entry.version)?;
                    let readers = entry.readers.as_ref().map_or(0, Vec::len);
                    at_most(readers as u64, MAX_LISTED_CLIENTS as u64, Measure::Clients)?;
                    require(entry.lease != Some(0), Mistake::ZeroLease)
                })
            }
            // A page has so many entries, and as many waits.
            ImportStep::Copy(step) => {
                at_most(step.values.len() as u64, 2 * MAX_STEPS as u64, Measure::Steps)
            }
            ImportStep::Abort
            | ImportStep::Policy(_)
            | ImportStep::BeginConversion(_)
            | ImportStep::FinishConversion(_) => Ok(()),
        }
    }
}

fn validate_leases(leases: &[(LeaseId, u64)]) -> Result<(), Error> {
    leases.iter().try_for_each(|&(number, ttl_ms)| {
        require(number != 0 && ttl_ms != 0, Mistake::ZeroLease)?;
        at_most(ttl_ms, MAX_TTL_MS, Measure::Ttl)
    })
}
