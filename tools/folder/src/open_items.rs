//! The *open items* (F9): consequences of a change of access that are still to be carried out, such
//! as a machine that has not got its new key. Servers cannot see those, so `difato status` needs a
//! record of them.
//!
//! The record works like a write-ahead log. A command notes an item before it makes the change, and
//! closes the item when the step is done, so an interruption leaves it open. The folder hands its
//! items to the hosts, where the `status` of every operator sees them, and any folder closes them.
//! An item only causes a warning. No command decides by it who gets a key.
//!
//! | module | job |
//! |---|---|
//! | `changes` | which items each change opens, and which a visit to a machine closes |
//! | [`exposed`] | the space keys that somebody has who should not; these never close |
//! | [`host`] | a host's copy |

mod changes;
pub mod exposed;
pub mod host;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::Result;
use coordination::KeyId;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::Paths;

pub use self::changes::{Delivery, may_have_key};
use crate::state::read_whole;
use crate::{LockedFolder, folder};

/// An item is one word, so that a guest can report it: its kind, a client, and a subject.
const SUBJECT_BITS: u32 = 40;
const CLIENT_BITS: u32 = 16;
/// The most items in each set of a folder. That is several for each possible client.
const MAX_ITEMS: usize = 1 << 15;
/// The hosts' last slots are kept for the items that say that an old key still works. Otherwise
/// many dead machines could hide those from the other operators.
const SLOTS_FOR_OLD_KEYS: usize = 32;
/// The very last of these slots are kept for the items that concern all keys at once.
const SLOTS_FOR_ALL_KEYS: usize = 4;

/// What is open. The numbers are stored, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The client's machine lacks the key from the client list whose version is the subject.
    ClientKey = 1,
    /// The machine lacks that list, and so shares secrets with other keys than the present ones.
    ClientList = 2,
    /// The machine lacks the space key whose [`key_tag`] is the subject.
    SpaceKey = 3,
    /// The machine is new in the list, or its entry gives it more than before.
    Files = 4,
    /// The machine's front end is yet to be admitted and started.
    FrontEnd = 5,
    /// The machine has the addresses of earlier servers.
    Addresses = 6,
    /// The machine has not followed a restore.
    Restore = 7,
    /// The client may have that space key, and is revoked.
    KeyOfRevoked = 8,
    /// The files that the client had before a rotation may have that space key.
    KeyOfRotated = 9,
    /// The client's machine has that space key, although its entry no longer names the space.
    KeyOfNarrowed = 10,
    /// The client's revocation has lost against the list of another folder (F1).
    UndoneRevocation = 11,
    /// The same for a rotation. The subject is the version of the list that has won.
    UndoneRotation = 12,
    /// `difato cluster replace-keys` has begun.
    Replacement = 13,
    /// A restore has used outdated keys (G9). The subject is from the fingerprint of its admin key.
    RevivedKeys = 14,
}

impl Kind {
    /// The kinds that a visit to the client's machine can close.
    pub const OF_MACHINES: [Kind; 7] = [
        Kind::Restore,
        Kind::ClientKey,
        Kind::SpaceKey,
        Kind::FrontEnd,
        Kind::Files,
        Kind::Addresses,
        Kind::ClientList,
    ];
    /// The kinds that name an [`exposed`] space key.
    pub(crate) const EXPOSURES: [Kind; 3] =
        [Kind::KeyOfRevoked, Kind::KeyOfRotated, Kind::KeyOfNarrowed];
}

/// One open item. A word of an unknown kind is kept, and means nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Item(pub u64);

impl Item {
    /// The one item of the kind [`Kind::Replacement`].
    pub const REPLACEMENT: Item = Item::new(Kind::Replacement, 0, 0);

    /// No bit that matters is dropped: client ids are below 4,096, versions have 32 bits, and
    /// [`key_tag`] is made to fit.
    pub const fn new(kind: Kind, client: u32, subject: u64) -> Item {
        let kind = (kind as u64) << (CLIENT_BITS + SUBJECT_BITS);
        let client = (client as u64 % (1 << CLIENT_BITS)) << SUBJECT_BITS;
        Item(kind | client | (subject % (1 << SUBJECT_BITS)))
    }

    pub fn is(self, kind: Kind) -> bool {
        self.0 >> (CLIENT_BITS + SUBJECT_BITS) == kind as u64
    }

    pub fn is_exposure(self) -> bool {
        Kind::EXPOSURES.into_iter().any(|kind| self.is(kind))
    }

    /// The item goes to the hosts only while they have fewer items than this.
    fn usable_slots(self) -> usize {
        if self.is(Kind::Replacement) || self.is(Kind::RevivedKeys) {
            host::MAX_ITEMS
        } else if Kind::OF_MACHINES.into_iter().any(|kind| self.is(kind)) {
            host::MAX_ITEMS - SLOTS_FOR_OLD_KEYS
        } else {
            host::MAX_ITEMS - SLOTS_FOR_ALL_KEYS
        }
    }

    pub fn client(self) -> u32 {
        ((self.0 >> SUBJECT_BITS) % (1 << CLIENT_BITS)) as u32
    }

    pub fn subject(self) -> u64 {
        self.0 % (1 << SUBJECT_BITS)
    }
}

/// Names a space key in an item. Two keys with one tag would cost a needless warning, which a new
/// key ends.
pub fn key_tag(id: KeyId) -> u64 {
    let digest = blake3::hash(id.to_string().as_bytes());
    let first_bytes = digest.as_bytes().first_chunk().expect("a digest has 32 bytes");
    u64::from_le_bytes(*first_bytes) % (1 << SUBJECT_BITS)
}

/// `open-items.json` in an operator's folder.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenItems {
    /// The items that only this folder knows.
    pub unshared: BTreeSet<Item>,
    /// The items that the hosts had when this folder last looked.
    pub on_hosts: BTreeSet<Item>,
    /// The items that this folder has closed, and that the hosts still have.
    pub closed: BTreeSet<Item>,
}

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join("open-items.json")
}

impl OpenItems {
    /// A damaged file counts as none, because it must not hold up a revocation.
    pub fn load(paths: &Paths) -> OpenItems {
        serde_json::from_slice(&read_whole(&path(paths)).unwrap_or_default()).unwrap_or_default()
    }

    pub fn open(&mut self, item: Item) {
        self.closed.remove(&item);
        if self.unshared.len() < MAX_ITEMS {
            self.unshared.insert(item);
        }
    }

    /// The unshared items for which the hosts have room once they have dropped the `obsolete` ones.
    /// The most important items come first.
    pub fn to_share(&self, obsolete: &BTreeSet<Item>) -> Vec<Item> {
        let staying =
            self.on_hosts.difference(obsolete).filter(|item| !self.unshared.contains(item));
        let mut waiting: Vec<Item> = self.unshared.iter().copied().collect();
        waiting.sort_by_key(|item| Reverse(item.usable_slots()));
        let with_slots = waiting.into_iter().zip(staying.count()..);
        with_slots
            .take_while(|(item, slot)| *slot < item.usable_slots())
            .map(|(item, _)| item)
            .collect()
    }

    /// Closes the items for which `is_done` holds.
    pub fn close(&mut self, is_done: impl Fn(Item) -> bool) {
        self.unshared.retain(|item| !is_done(*item));
        let room = MAX_ITEMS.saturating_sub(self.closed.len());
        self.closed.extend(self.on_hosts.iter().filter(|item| is_done(**item)).take(room));
        self.on_hosts.retain(|item| !is_done(*item));
    }
}

impl LockedFolder {
    /// Changes the folder's items. It writes only if `change` has changed something.
    pub fn change_open_items(&self, change: impl FnOnce(&mut OpenItems)) -> Result<()> {
        let before = OpenItems::load(&self.paths);
        let mut items = before.clone();
        change(&mut items);
        if items == before {
            return Ok(());
        }
        folder::write(&self.paths, &path(&self.paths), &serde_json::to_vec(&items)?)
    }

    fn open_items(&self, new: impl IntoIterator<Item = Item>) -> Result<()> {
        self.change_open_items(|items| new.into_iter().for_each(|item| items.open(item)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f9_an_item_is_stored_as_one_word() {
        let item = Item::new(Kind::SpaceKey, 4095, 0xff_0000_0001);
        assert_eq!(item, Item(0x030f_ffff_0000_0001));
        assert!(item.is(Kind::SpaceKey) && !item.is_exposure());
        assert_eq!((item.client(), item.subject()), (4095, 0xff_0000_0001));
    }

    #[test]
    fn f9_only_an_item_that_the_hosts_have_needs_closing_there() {
        let [local, shared] = [1, 2].map(|client| Item::new(Kind::Files, client, 0));
        let mut items = OpenItems { on_hosts: [shared].into(), ..OpenItems::default() };
        items.open(local);
        items.close(|_| true);
        assert!(items.unshared.is_empty() && items.on_hosts.is_empty());
        assert_eq!(items.closed, [shared].into());
        items.open(shared);
        assert!(items.closed.is_empty());
    }
}
