//! A host's copy of the open items. Folders send differences, and never whole sets, so two commands
//! at once need no order. The guest reports the items from the header of the write file.

use std::io;
use std::path::PathBuf;

use anyhow::Result;
use guest_replica::in_force::{FIRST_ITEM_WORD, ITEM_WORDS};
use serde::{Deserialize, Serialize};
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use super::Item;
use crate::daily::notice::write_words;
use crate::space_keys::holders::HandOuts;
use crate::state::read_whole;
use crate::{LockedFolder, folder};

pub(crate) const FILE: &str = "catalog.items";
/// How many items a host keeps. A folder keeps further ones to itself.
pub const MAX_ITEMS: usize = ITEM_WORDS;

/// What a folder sends to the hosts.
#[derive(Default, Serialize, Deserialize)]
pub struct Difference {
    pub opened: Vec<Item>,
    pub closed: Vec<Item>,
    /// F14: the host answers with those of all folders. Release 0.7.0 ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hand_outs: Option<HandOuts>,
}

fn path(paths: &Paths) -> PathBuf {
    paths.dir().join(FILE)
}

/// The oldest item comes first. A damaged file counts as none.
fn stored(paths: &Paths) -> Vec<Item> {
    serde_json::from_slice(&read_whole(&path(paths)).unwrap_or_default()).unwrap_or_default()
}

/// Lets the guest report its host's items.
pub(crate) fn announce(paths: &Paths, id: ServerId) -> io::Result<()> {
    let mut words: Vec<u64> = stored(paths).iter().map(|item| item.0).collect();
    words.resize(ITEM_WORDS, 0);
    write_words(paths, id, FIRST_ITEM_WORD, &words)
}

impl LockedFolder {
    pub fn accept_open_items(&self, Difference { opened, closed, .. }: &Difference) -> Result<()> {
        let mut items = stored(&self.paths);
        items.retain(|item| !closed.contains(item) && !opened.contains(item));
        items.extend(opened);
        // Folders leave room. So the excess is what this host has kept while it missed a closing.
        items.drain(..items.len().saturating_sub(MAX_ITEMS));
        folder::write(&self.paths, &path(&self.paths), &serde_json::to_vec(&items)?)
    }
}
