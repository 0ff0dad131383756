//! One space: its options, its entries, and the history of their changes.
//!
//! Writes and deletions go into the next revision, which is then committed or undone. The end of
//! the history serves as the undo log.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::entries::Entries;
use super::interest::Interest;
use super::items::{Item, Summary, Version};
use super::store::{ItemId, Store};
use super::tickets::Handle;
use super::waits::QueueId;
use crate::limits::HISTORY_BYTES;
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
    /// The history has all changes from this revision on, and no others. At most `revision + 1`.
    pub(super) oldest: Revision,
    /// The last field that the service has filled in.
    pub(super) last_number: i64,
}

pub(super) struct Change {
    pub(super) at: Position,
    pub(super) key: Key,
    /// The previous version. It leaves the store with this change.
    pub(super) old: Option<ItemId>,
    /// The new version, or the note of the deletion.
    item: ItemId,
    deleted: bool,
    bytes: u64,
}

impl Change {
    pub(super) fn new_version(&self) -> Option<ItemId> {
        (!self.deleted).then_some(self.item)
    }
}

/// A change that is in the store, and not yet in the indexes.
#[derive(Clone, Copy)]
pub(super) enum Stored {
    Written { new: Summary, replaced: Option<Summary> },
    Deleted(ItemId),
}

pub(super) struct Space {
    pub(super) head: SpaceHead,
    pub(super) options: SpaceOptions,
    pub(super) entries: Entries,
    history: VecDeque<Change>,
    history_bytes: u64,
    pub(super) queues: Interest<QueueId>,
    pub(super) watches: Interest<Handle>,
}

impl Space {
    pub(super) fn new(store: &Store, head: SpaceHead, options: SpaceOptions) -> Space {
        let mut entries = Entries::default();
        entries.track_age(store, options.drop_oldest);
        let (queues, watches) = (Interest::new(), Interest::new());
        Space {
            head,
            options,
            entries,
            history: VecDeque::new(),
            history_bytes: 0,
            queues,
            watches,
        }
    }

    pub(super) fn info(&self, name: &str) -> SpaceInfo {
        SpaceInfo {
            id: self.head.id,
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

    /// Writes the entry of `key`. For `replaced`, see [`Entries::set`].
    pub(super) fn write(
        &mut self,
        store: &mut Store,
        key: &Key,
        version: Version<'_>,
        replaced: Option<Summary>,
    ) {
        let (revision, new) = (self.next_revision(), version.summary(store.next_id()));
        store.insert(&Item::Written(self.head.id, revision, version));
        self.apply(store, revision, key.clone(), Stored::Written { new, replaced });
    }

    pub(super) fn delete(&mut self, store: &mut Store, key: Key) {
        let revision = self.next_revision();
        let item = store.insert(&Item::Deleted(self.head.id, revision, key.clone()));
        self.apply(store, revision, key, Stored::Deleted(item));
    }

    /// Enters a stored change into the indexes. A restore calls this for each, oldest first.
    pub(super) fn apply(&mut self, store: &Store, revision: Revision, key: Key, change: Stored) {
        let (item, new, replaced) = match change {
            Stored::Written { new, replaced } => (new.id, Some(new), replaced),
            Stored::Deleted(item) => (item, None, None),
        };
        let (old, deleted) = (self.entries.set(store, &key, new, replaced), new.is_none());
        if revision < self.head.oldest {
            return;
        }
        let previous = self.history.back().filter(|last| last.at.revision == revision);
        let at = Position { revision, index: previous.map_or(0, |last| last.at.index + 1) };
        let bytes = (key.as_bytes().len() + old.map_or(0, |id| store.get(id).len())) as u64;
        self.history_bytes += bytes;
        self.history.push_back(Change { at, key, old, item, deleted, bytes });
    }

    /// The changes from `from` on, also those of the next revision.
    pub(super) fn changes_from(&self, from: Position) -> impl ExactSizeIterator<Item = &Change> {
        self.history.range(self.history.partition_point(|change| change.at < from)..)
    }

    pub(super) fn uncommitted(&self) -> impl ExactSizeIterator<Item = &Change> {
        let newest = self.history.back().filter(|last| last.at.revision > self.head.revision);
        let count = newest.map_or(0, |last| last.at.index as usize + 1);
        self.history.range(self.history.len() - count..)
    }

    pub(super) fn undo(&mut self, store: &mut Store) {
        let committed = self.history.len() - self.uncommitted().len();
        for change in self.history.drain(committed..).rev() {
            let old = change.old.map(|id| Summary::load(store, id));
            self.entries.set(store, &change.key, old, None);
            self.history_bytes -= change.bytes;
            store.remove(change.item);
        }
    }

    /// Drops whole revisions until the history is within its limits.
    pub(super) fn trim(&mut self, store: &mut Store, most_changes: usize) {
        while self.history.len() > most_changes || self.history_bytes > HISTORY_BYTES {
            self.forget(store, self.history[0].at.revision + 1);
        }
        self.history.shrink_to(4 * most_changes);
    }

    pub(super) fn forget(&mut self, store: &mut Store, before: Revision) {
        self.head.oldest = before;
        let count = self.history.iter().take_while(|change| change.at.revision < before).count();
        for change in self.history.drain(..count) {
            self.history_bytes -= change.bytes;
            let note = change.deleted.then_some(change.item);
            change.old.into_iter().chain(note).for_each(|id| store.remove(id));
        }
    }

    pub(super) fn check_history(&self, from: Position) -> Result<(), Error> {
        self.check_exists(from.revision.saturating_sub(1))?;
        self.check_kept(from.revision)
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
