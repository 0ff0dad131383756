//! What one client may do in one space. The space's options go in, and `Denied` errors come out.

use super::canary::{ServiceCanary, is_broken};
use super::items::Version;
use crate::{Action, Content, Error, Key, SpaceOptions};

#[derive(Clone, Copy)]
pub(super) struct Rights {
    pub(super) client: u32,
    pub(super) read: bool,
    pub(super) add: bool,
    pub(super) take: bool,
    pub(super) administer: bool,
    /// Whether `take` reaches only the client's own entries and leases.
    own_only: bool,
}

/// Refuses `action` unless it is `allowed`.
pub(super) fn require(client: u32, allowed: bool, action: Action) -> Result<(), Error> {
    if allowed { Ok(()) } else { Err(Error::Denied { client, action }) }
}

impl Rights {
    pub(super) fn of(client: u32, options: &SpaceOptions) -> Rights {
        let administer = client == 0 || options.administer.includes(client);
        Rights {
            client,
            read: options.read.includes(client),
            add: options.add.includes(client),
            take: options.take.includes(client),
            administer,
            own_only: options.owner_only && !administer,
        }
    }

    pub(super) fn to_use(self) -> Result<(), Error> {
        require(self.client, self.read || self.add || self.take || self.administer, Action::Use)
    }

    pub(super) fn to_read(self) -> Result<(), Error> {
        require(self.client, self.read, Action::Read)
    }

    pub(super) fn to_add(self) -> Result<(), Error> {
        require(self.client, self.add, Action::Add)
    }

    pub(super) fn to_take(self) -> Result<(), Error> {
        require(self.client, self.take, Action::Take)
    }

    pub(super) fn to_administer(self) -> Result<(), Error> {
        require(self.client, self.administer, Action::Administer)
    }

    /// The history belongs to everybody, so `take` is enough only if it reaches all entries.
    pub(super) fn to_forget(self) -> Result<(), Error> {
        if self.take && !self.own_only { Ok(()) } else { self.to_administer() }
    }

    /// The one owner whose entries `take` reaches, unless it reaches all.
    pub(super) fn only_owner(self) -> Option<u32> {
        self.own_only.then_some(self.client)
    }

    pub(super) fn to_take_from(self, owner: u32) -> Result<(), Error> {
        self.to_take()?;
        require(self.client, !self.own_only || owner == self.client, Action::TakeFrom(owner))
    }

    /// U23: a writer that forgets to protect a new value would show it to all readers of the space.
    /// Whoever means to do that deletes the entry first.
    pub(super) fn to_overwrite(
        self,
        key: &Key,
        old: &Version<'_>,
        new: &Content,
    ) -> Result<(), Error> {
        let lifts_secret = old.secret && !new.secret;
        let lifts_readers = match (&old.readers, &new.readers) {
            (None, _) => false,
            (Some(_), None) => true,
            // A secret whose writer names no readers has an empty list. It would lock them out.
            (Some(before), Some(after)) => {
                new.secret && after.is_empty() && before.iter().any(|id| *id != self.client)
            }
        };
        let action = if lifts_secret && !is_broken(ServiceCanary::LiftsSecrets) {
            Action::OverwriteSecret(key.clone())
        } else if lifts_readers && !is_broken(ServiceCanary::LiftsReaders) {
            Action::OverwriteReaders(key.clone())
        } else {
            return Ok(());
        };
        Err(Error::Denied { client: self.client, action })
    }

    pub(super) fn reads(self, entry: &Version<'_>) -> bool {
        let listed = entry.readers.as_ref().is_none_or(|readers| readers.contains(&self.client));
        self.read && (listed || entry.owner == self.client)
    }

    pub(super) fn to_read_entry(self, key: &Key, entry: &Version<'_>) -> Result<(), Error> {
        self.to_read()?;
        require(self.client, self.reads(entry), Action::ReadEntry(key.clone()))
    }
}
