//! A change of a space that names only some of its options and limits (U24).
//!
//! A client that reads all options, alters one and writes all back undoes what another client has
//! changed meanwhile, such as the removal of a reader. So the service merges the named fields.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Compaction, Error, Mistake, SpaceLimits, SpaceOptions, Who};

/// What a change does with one right. Variants keep their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RightChange {
    /// The right stays as it is.
    #[default]
    Keep,
    /// Exactly these clients have the right afterwards.
    Set(Who),
    /// These clients get the right, and all others keep what they have.
    Add(BTreeSet<u32>),
    /// These clients lose the right. It is refused if all clients have the right.
    Remove(BTreeSet<u32>),
}

impl RightChange {
    fn applied_to(&self, present: &Who) -> Result<Who, Error> {
        Ok(match (self, present) {
            (RightChange::Keep, _) | (RightChange::Add(_), Who::All) => present.clone(),
            (RightChange::Set(who), _) => who.clone(),
            (RightChange::Add(added), Who::Only(clients)) => Who::Only(clients | added),
            (RightChange::Remove(removed), Who::Only(clients)) => Who::Only(clients - removed),
            (RightChange::Remove(_), Who::All) => return Err(Mistake::RemovedFromAll.into()),
        })
    }
}

/// The fields of [`SpaceOptions`] and [`SpaceLimits`] that are to change. The default names none.
// Servers store it in requests, so its fields keep their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SpaceChange {
    /// See [`SpaceOptions::read`].
    pub read: RightChange,
    /// See [`SpaceOptions::add`].
    pub add: RightChange,
    /// See [`SpaceOptions::take`].
    pub take: RightChange,
    /// See [`SpaceOptions::administer`].
    pub administer: RightChange,
    /// See [`SpaceOptions::owner_only`].
    pub owner_only: Option<bool>,
    /// See [`SpaceOptions::bytes`]. A share that covers the whole space grows with it.
    pub bytes: Option<u64>,
    /// See [`SpaceOptions::per_client`]. `Some(None)` returns to the default.
    pub per_client: Option<Option<u64>>,
    /// See [`SpaceOptions::drop_oldest`].
    pub drop_oldest: Option<bool>,
    /// See [`SpaceLimits::max_entry_bytes`]. `Some(None)` returns to the default.
    pub max_entry_bytes: Option<Option<u64>>,
    /// See [`SpaceLimits::history_bytes`]. `Some(None)` returns to the default.
    pub history_bytes: Option<Option<u64>>,
    /// See [`SpaceLimits::compaction`].
    pub compaction: Option<Compaction>,
}

impl SpaceChange {
    /// The change that lets one more client read, add and take.
    pub fn admitting(client: u32) -> SpaceChange {
        let added = RightChange::Add(BTreeSet::from([client]));
        SpaceChange { read: added.clone(), add: added.clone(), take: added, ..Default::default() }
    }

    /// Whether it names one of the four rights.
    pub fn names_rights(&self) -> bool {
        let rights = [&self.read, &self.add, &self.take, &self.administer];
        rights.into_iter().any(|right| *right != RightChange::Keep)
    }

    /// Whether it names a field of [`SpaceLimits`].
    pub fn names_limits(&self) -> bool {
        self.max_entry_bytes.is_some() || self.history_bytes.is_some() || self.compaction.is_some()
    }

    /// The options that a space with the `present` ones has afterwards.
    ///
    /// # Errors
    ///
    /// [`Mistake::RemovedFromAll`].
    pub fn applied_to(&self, present: &SpaceOptions) -> Result<SpaceOptions, Error> {
        let bytes = self.bytes.unwrap_or(present.bytes);
        // A share that covers the whole space means that one client may fill it, at any size.
        let grown = |share: u64| if share >= present.bytes { share.max(bytes) } else { share };
        Ok(SpaceOptions {
            read: self.read.applied_to(&present.read)?,
            add: self.add.applied_to(&present.add)?,
            take: self.take.applied_to(&present.take)?,
            administer: self.administer.applied_to(&present.administer)?,
            owner_only: self.owner_only.unwrap_or(present.owner_only),
            bytes,
            per_client: self.per_client.unwrap_or(present.per_client.map(grown)),
            drop_oldest: self.drop_oldest.unwrap_or(present.drop_oldest),
        })
    }

    /// The limits that a space with the `present` ones has afterwards.
    pub fn applied_to_limits(&self, present: SpaceLimits) -> SpaceLimits {
        SpaceLimits {
            max_entry_bytes: self.max_entry_bytes.unwrap_or(present.max_entry_bytes),
            history_bytes: self.history_bytes.unwrap_or(present.history_bytes),
            compaction: self.compaction.unwrap_or(present.compaction),
        }
    }
}
