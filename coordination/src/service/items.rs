//! The items of the store. They are the snapshot's format: variants and fields keep their order.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::leases::Lease;
use super::moving::{Move, Notes};
use super::space::SpaceId;
use super::store::{ItemId, Store};
use super::tickets::{Handle, Pending};
use crate::limits::ENTRY_COST_BYTES;
use crate::{Entry, Key, KeyId, LeaseId, Range, Revision, SpaceOptions, codec, key};

#[derive(Serialize, Deserialize)]
pub(super) enum Item<'a> {
    /// A current entry, or an old version that the history needs.
    Written(SpaceId, Revision, #[serde(borrow)] Version<'a>),
    /// A deletion in the history.
    Deleted(SpaceId, Revision, Key),
    /// An entry that a grant has deleted, and that returns unless the client collects it.
    Held(SpaceId, Handle, #[serde(borrow)] Version<'a>),
    Space(&'a str, Cow<'a, SpaceOptions>),
    Lease(SpaceId, LeaseId, Lease),
    Ticket(Handle, Cow<'a, Pending>),
    /// A mass deletion in the history.
    DeletedAll(SpaceId, Revision, Cow<'a, Doomed>),
    /// From level 2 on: the key of an encrypted space, and its policy.
    Protection(SpaceId, KeyId, #[serde(with = "serde_bytes")] &'a [u8]),
    /// From level 3 on: a space takes no writes until the lease clock reaches this.
    Hold(SpaceId, u64),
    /// From level 4 on: the latest move of the space with this name.
    Move(&'a str, Cow<'a, Move>),
    /// From level 5 on, in the place of `Move`.
    NotedMove(&'a str, Cow<'a, Move>, Cow<'a, Notes>),
}

/// The entries of a mass deletion, among those that are current before it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Doomed {
    Lease(LeaseId),
    /// Those in the range up to the key `last`, of one owner or of all.
    Range {
        range: Range,
        last: Key,
        owner: Option<u32>,
    },
}

/// An [`Entry`] whose key and value are borrowed. Both have the same encoding.
#[derive(Serialize, Deserialize)]
pub(crate) struct Version<'a> {
    #[serde(with = "serde_bytes")]
    pub(crate) key: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub(crate) value: &'a [u8],
    pub(super) created: Revision,
    pub(super) changed: Revision,
    pub(super) version: u64,
    pub(super) owner: u32,
    pub(super) readers: Option<Vec<u32>>,
    pub(super) lease: Option<LeaseId>,
    pub(super) secret: bool,
}

/// What the indexes need to know of a stored entry.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    pub(super) id: ItemId,
    pub(super) owner: u32,
    pub(super) lease: Option<LeaseId>,
    /// See [`Version::cost`].
    pub(super) cost: u32,
    /// The length of its item.
    pub(super) item_bytes: u32,
    /// The number of fields in its key.
    pub(super) fields: u8,
}

impl Summary {
    pub(super) fn load(store: &Store, id: ItemId) -> Summary {
        Version::load(store, id).summary(id, store.get(id).len())
    }
}

impl<'a> Version<'a> {
    pub(super) fn load(store: &'a Store, id: ItemId) -> Version<'a> {
        match codec::parse(store.get(id)) {
            Some(Item::Written(_, _, version) | Item::Held(_, _, version)) => version,
            _ => unreachable!("item {id} is an entry"),
        }
    }

    pub(super) fn of(entry: &'a Entry) -> Version<'a> {
        let &Entry { created, changed, version, owner, lease, secret, .. } = entry;
        let (key, value, readers) = (entry.key.as_bytes(), &entry.value, entry.readers.clone());
        Version { key, value, created, changed, version, owner, readers, lease, secret }
    }

    pub(super) fn into_entry(self, key: &Key) -> Entry {
        let value = Bytes::copy_from_slice(self.value);
        self.into_entry_with(key.clone(), value)
    }

    pub(crate) fn into_entry_with(self, key: Key, value: Bytes) -> Entry {
        let Version { created, changed, version, owner, readers, lease, secret, .. } = self;
        Entry { key, value, created, changed, version, owner, readers, lease, secret }
    }

    /// Its summary, if it is stored as the item `id`.
    pub(super) fn summary(&self, id: ItemId, item_bytes: usize) -> Summary {
        let (cost, item_bytes) = (self.cost() as u32, item_bytes as u32);
        let fields = key::split(self.key).count() as u8;
        Summary { id, owner: self.owner, lease: self.lease, cost, item_bytes, fields }
    }

    pub(super) fn readers_bytes(&self) -> usize {
        self.readers.as_ref().map_or(0, |readers| size_of_val(&readers[..]))
    }

    /// What it takes of its space.
    pub(super) fn cost(&self) -> u64 {
        ENTRY_COST_BYTES + (self.key.len() + self.value.len() + self.readers_bytes()) as u64
    }
}
