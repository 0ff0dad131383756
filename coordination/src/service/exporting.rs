//! Shows a space as it is stored, whatever the rights. Only a command that has loaded a backup
//! calls this, and never a server.

use super::Service;
use super::items::{Summary, Version};
use crate::{Entry, Key, LeaseInfo, Protection, Range, Revision};

/// All of a space but its entries.
#[non_exhaustive]
pub struct StoredSpace {
    /// Its revision.
    pub revision: Revision,
    /// The id of its key and its encrypted policy, if the space is encrypted.
    pub protection: Option<Protection>,
    /// Its leases, without their keys.
    pub leases: Vec<LeaseInfo>,
}

impl Service {
    /// The space with this name, if it exists.
    pub fn stored_space(&self, name: &str) -> Option<StoredSpace> {
        let id = self.spaces.find(name)?;
        Some(StoredSpace {
            revision: self.spaces.get(id).head.revision,
            protection: self.protection(id, true),
            leases: self.leases.of_space(id, None).map(|it| self.lease_info(it)).collect(),
        })
    }

    /// Its entries, by key. The values of an encrypted space stay encrypted.
    pub fn stored_entries(&self, name: &str) -> impl Iterator<Item = Entry> {
        let space = self.spaces.find(name).map(|id| self.spaces.get(id));
        let entries = space.map(|space| space.entries.within(&Range::ALL.selection().span));
        let load =
            |(key, entry): &(Key, Summary)| Version::load(&self.store, entry.id).into_entry(key);
        entries.into_iter().flatten().map(load)
    }
}
