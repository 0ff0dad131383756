//! The steps with which an import gives a full space a new key (S8).
//!
//! The hidden space gets the entries as they are, but with new values. It has no history, so all of
//! them enter in one revision that nobody can read.

use protocol::canary::{Canary, broken};

use super::Service;
use super::copying::check_copier;
use super::execution::{EntryLimit, check_total};
use super::footprint::put_bytes;
use super::items::Version;
use super::space::{Space, SpaceId};
use super::store::Store;
use crate::{Capacity, Entry, Error, Key, Objection, Revision};

impl Space {
    /// Makes this the oldest revision, and drops its own changes too.
    pub(super) fn begin_without_history(&mut self, revision: Revision) {
        (self.head.revision, self.head.oldest) = (revision, revision);
        self.retention.iter_mut().for_each(|retention| retention.cut = revision + 1);
    }

    /// What its entries would take without encryption.
    fn plain_bytes(&self) -> u64 {
        self.entries.used(None).saturating_sub((self.overhead() * self.entries.len()) as u64)
    }
}

impl Service {
    /// Whether an import brings another key than its target has.
    pub(super) fn converts(&self, hidden: SpaceId, target: SpaceId) -> bool {
        let key = |id| self.spaces.get(id).protected.map(|it| it.key);
        key(hidden) != key(target)
    }

    pub(super) fn convert_entries(
        &mut self,
        (hidden, target): (SpaceId, SpaceId),
        client: u32,
        written: Vec<Entry>,
        deleted: Vec<Key>,
    ) -> Result<(), Error> {
        check_total(&self.store, self.rules)?;
        let current = self.spaces.get(target).head.revision;
        let limit = EntryLimit::of_stored(self.spaces.get(hidden));
        for entry in &written {
            check_copier(client, entry.owner)?;
            limit.check(&entry.key, entry.value.len())?;
            let asked = entry.created.max(entry.changed);
            (asked <= current).then_some(()).ok_or(Error::FutureRevision { asked, current })?;
        }
        let content = |it: &Entry| it.value.len() + Version::of(it).readers_bytes() * 2;
        let puts = written.iter().map(|it| put_bytes(&it.key, content(it)));
        self.make_room_for(puts.chain(deleted.iter().map(|key| put_bytes(key, 0))).sum());
        self.change_copy(hidden, written.len() + deleted.len(), |space, store| {
            for key in deleted {
                if space.entries.get(&key).is_some() {
                    space.delete(store, key);
                }
            }
            written.iter().for_each(|it| space.write(store, &it.key, Version::of(it)));
        });
        self.admit_bytes(0)?;
        // Encryption may take a full space beyond its size. It then stays usable, but cannot grow.
        let old = self.spaces.get(target);
        let fits =
            self.spaces.get(hidden).plain_bytes() <= old.options.bytes.max(old.plain_bytes());
        fits.then_some(()).ok_or(Error::Full(Capacity::Space, old.options.bytes))
    }

    /// Makes up to `count` changes in the hidden space.
    pub(super) fn change_copy(
        &mut self,
        hidden: SpaceId,
        count: usize,
        change: impl FnOnce(&mut Space, &mut Store),
    ) {
        let space = self.spaces.get_mut(hidden);
        // A space writes into its next revision.
        space.head.revision = 0;
        change(space, &mut self.store);
        space.head.revision = 1;
        self.retain_history(hidden, count);
    }

    /// Fails unless the hidden space can be a copy of the target as it is now.
    pub(super) fn check_copy(
        &self,
        (hidden, target): (SpaceId, SpaceId),
        client: u32,
        revision: Revision,
    ) -> Result<(), Error> {
        let (new, old) = (self.spaces.get(hidden), self.spaces.get(target));
        let is_copy = old.head.revision == revision
            && !old.entries.holds_any()
            && !new.entries.holds_any()
            && old.entries.len() == new.entries.len();
        match is_copy || broken(Canary::S8AnyRevision) {
            true => Ok(()),
            false => Err(Objection::Stale.to_error(client)),
        }
    }

    pub(super) fn finish_conversion(&mut self, (hidden, target): (SpaceId, SpaceId), name: &str) {
        self.leases.move_all(&mut self.store, target, hidden);
        let revision = self.spaces.get(target).head.revision;
        self.spaces.get_mut(hidden).begin_without_history(revision);
        self.take_place((hidden, target), name);
    }
}
