//! One space: its options, its entries, and the history of their changes.
//!
//! Writes and deletions go into the next revision, which is then committed or undone. The end of
//! the history serves as the undo log.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::entries::Entries;
use super::history::{Before, Change, History};
use super::interest::Interest;
use super::items::{Doomed, Item, Summary, Version};
use super::protection::Protected;
use super::retention::Retention;
use super::store::{ItemId, Store};
use super::switching::Hold;
use super::tickets::Handle;
use super::waits::QueueId;
use crate::limits::{BYTES_PER_SWEPT, HISTORY_BYTES};
use crate::usage::{Fill, Usage};
use crate::{Error, Key, Position, Revision, SpaceInfo, SpaceOptions};

/// Stands for a space's name in items. It is never used again.
pub(super) type SpaceId = u64;

/// The small, often changing part of a space. Every snapshot holds it anew.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct SpaceHead {
    pub(super) id: SpaceId,
    /// The item with its name and options.
    pub(super) item: ItemId,
    pub(super) revision: Revision,
    /// The history has all changes from this revision on. At most `revision + 1`.
    pub(super) oldest: Revision,
    /// The last field that the service has filled in.
    pub(super) last_number: i64,
}

/// What a space that was created from level 6 on knows of its beginning. Every snapshot holds it
/// anew. An older space has the default.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Origin {
    /// U25: the revision at which the space was created. It is 0 after an import or a conversion.
    pub(super) first_revision: Revision,
    /// U26: the space was created for its creator alone, and has since only admitted front ends.
    pub(super) has_default_rights: bool,
}

/// A change that is in the store, and not yet in the indexes.
pub(super) enum Stored<'a> {
    Written(Key, Summary),
    Deleted(Key, ItemId),
    DeletedAll(&'a Doomed, ItemId),
}

pub(super) struct Space {
    pub(super) head: SpaceHead,
    pub(super) origin: Origin,
    pub(super) options: SpaceOptions,
    pub(super) entries: Entries,
    /// With `retention`, it may begin with changes before `head.oldest` that are not freed yet.
    pub(super) history: History,
    /// Set in a cluster with large limits.
    pub(super) retention: Option<Retention>,
    /// Set if the space is encrypted.
    pub(super) protected: Option<Protected>,
    pub(super) hold: Option<Hold>,
    pub(super) queues: Interest<QueueId>,
    pub(super) watches: Interest<Handle>,
}

impl Space {
    pub(super) fn new(head: SpaceHead, options: SpaceOptions) -> Space {
        let mut entries = Entries::default();
        entries.track_age(options.drop_oldest);
        let (queues, watches) = (Interest::new(), Interest::new());
        Space {
            head,
            origin: Origin::default(),
            options,
            entries,
            history: History::default(),
            retention: None,
            protected: None,
            hold: None,
            queues,
            watches,
        }
    }

    /// The id that clients know.
    pub(super) fn shown_id(&self) -> SpaceId {
        self.retention.as_ref().and_then(|retention| retention.shown_id).unwrap_or(self.head.id)
    }

    pub(super) fn info(&self, name: &str) -> SpaceInfo {
        SpaceInfo {
            id: self.shown_id(),
            name: name.to_owned(),
            options: self.options.clone(),
            revision: self.head.revision,
            oldest: self.head.oldest,
            entries: self.entries.len() as u64,
            used_bytes: self.entries.used(None),
        }
    }

    pub(super) fn usage(&self) -> Usage {
        Usage {
            space: Fill { used: self.entries.used(None), limit: self.options.bytes },
            share: Fill { used: self.entries.largest_share(), limit: self.options.share() },
            drops_oldest: self.options.drop_oldest,
        }
    }

    pub(super) fn next_revision(&self) -> Revision {
        self.head.revision + 1
    }

    pub(super) fn write(&mut self, store: &mut Store, key: &Key, version: Version<'_>) {
        let (revision, new) = (self.next_revision(), version.summary(store.next_id(), 0));
        store.insert(&Item::Written(self.head.id, revision, version));
        let new = Summary { item_bytes: store.get(new.id).len() as u32, ..new };
        store.history += self.apply(store, revision, Stored::Written(key.clone(), new));
    }

    pub(super) fn delete(&mut self, store: &mut Store, key: Key) {
        let revision = self.next_revision();
        let note = store.insert(&Item::Deleted(self.head.id, revision, key.clone()));
        store.history += self.apply(store, revision, Stored::Deleted(key, note));
    }

    /// Deletes many entries, and at least one, with a single item.
    pub(super) fn delete_all(&mut self, store: &mut Store, doomed: &Doomed) {
        let revision = self.next_revision();
        let note = store.insert(&Item::DeletedAll(self.head.id, revision, Cow::Borrowed(doomed)));
        store.history += self.apply(store, revision, Stored::DeletedAll(doomed, note));
    }

    /// Enters a stored change into the indexes. A restore calls this for each, oldest first.
    /// Returns the bytes of the store that only the history needs from now on.
    pub(super) fn apply(&mut self, store: &Store, revision: Revision, change: Stored<'_>) -> u64 {
        let (key, item, new) = match change {
            Stored::Written(key, new) => (key, new.id, Some(new)),
            Stored::Deleted(key, note) => (key, note, None),
            Stored::DeletedAll(doomed, note) => {
                let removed = self.entries.remove_all(doomed);
                return self.history.push_mass(store, (revision, note), removed);
            }
        };
        let (old, deleted) = (self.entries.set(&key, new), new.is_none());
        let is_freed = match &self.retention {
            Some(retention) => item < retention.swept,
            None => revision < self.head.oldest,
        };
        if is_freed { 0 } else { self.history.push(store, (revision, key), old, (item, deleted)) }
    }

    /// The changes of the next revision, without its mass deletions.
    pub(super) fn uncommitted(&self) -> impl Iterator<Item = Change<'_>> {
        self.history.singles_after(self.head.revision)
    }

    /// The number of all changes in the next revision.
    pub(super) fn count_uncommitted(&self) -> usize {
        self.history.count_of_newest(self.next_revision())
    }

    /// The waits and watches that the next revision concerns.
    pub(super) fn concerned(&self) -> (BTreeSet<QueueId>, BTreeSet<Handle>) {
        if self.queues.is_empty() && self.watches.is_empty() {
            return Default::default();
        }
        let mut keys = Vec::from_iter(self.uncommitted().map(|change| change.key.clone()));
        keys.sort_unstable();
        let (mut queues, mut watches) =
            (self.queues.concerned(&keys), self.watches.concerned(&keys));
        for removed in self.history.mass_deletions_after(self.head.revision) {
            self.queues.add_concerned(removed, &mut queues);
            self.watches.add_concerned(removed, &mut watches);
        }
        (queues, watches)
    }

    pub(super) fn undo(&mut self, store: &mut Store) {
        while let Some(undone) = self.history.undo_after(self.head.revision) {
            match undone.before {
                Before::One(key, old) => {
                    self.entries.set(&key, old.map(|id| Summary::load(store, id)));
                }
                Before::Mass(removed) => self.entries.put_back(removed),
            }
            store.history -= undone.stored_bytes;
            store.remove(undone.item);
        }
    }

    /// Without large limits: drops whole revisions until the history is within its limits.
    pub(super) fn trim(&mut self, store: &mut Store, most_changes: usize) {
        while self.history.exceeds(most_changes, HISTORY_BYTES)
            && let Some((first, _)) = self.history.first()
        {
            self.forget(store, first + 1);
        }
    }

    /// With large limits, the changes are freed later, in steps.
    pub(super) fn forget(&mut self, store: &mut Store, before: Revision) {
        self.head.oldest = before;
        if self.retention.is_none() {
            self.sweep(store, &mut { usize::MAX });
        }
    }

    /// Frees the dropped changes, until `work` is used up.
    pub(super) fn sweep(&mut self, store: &mut Store, work: &mut usize) {
        while *work > 0
            && let Some(change) = self.history.drop_oldest_before(self.first_change())
        {
            store.history -= change.stored_bytes;
            let moved: usize = change.items.into_iter().flatten().map(|id| store.remove(id)).sum();
            *work = work.saturating_sub(1 + moved / BYTES_PER_SWEPT);
            if let (Some(retention), Some(item)) = (&mut self.retention, change.record) {
                retention.swept = item + 1;
            }
        }
    }

    pub(super) fn check_history(&self, from: Position) -> Result<(), Error> {
        self.check_exists(from.revision.saturating_sub(1))?;
        let oldest = self.first_change();
        if from.revision < oldest { Err(Error::TooOld { oldest }) } else { Ok(()) }
    }

    pub(super) fn check_exists(&self, asked: Revision) -> Result<(), Error> {
        let current = self.head.revision;
        if asked > current { Err(Error::FutureRevision { asked, current }) } else { Ok(()) }
    }

    pub(super) fn check_kept(&self, revision: Revision) -> Result<(), Error> {
        let oldest = self.head.oldest;
        if revision < oldest { Err(Error::TooOld { oldest }) } else { Ok(()) }
    }
}
