//! `keys/spaces/exposed`: the space keys that somebody may have who should not.
//!
//! A key stays exposed for ever, and a restore can bring it back into use. So these items are never
//! closed, and the saved keys have them too. The file lies beside the space keys, where stored
//! saved keys have it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use coordination_client::key_file::FOLDER;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::Paths;
use zeroize::Zeroizing;

use super::Item;
use crate::state::read_whole;
use crate::{LockedFolder, folder};

const FILE: &str = "keys/spaces/exposed";
/// The most items in the file. The oldest ones make room.
const MAX_EXPOSURES: usize = 1 << 14;

/// The files of the saved keys, by their paths in a folder.
type Files = BTreeMap<String, Zeroizing<Vec<u8>>>;

/// It is TOML, because `restore-keys` takes any other file in `keys` for damaged, and replaces it.
#[derive(Serialize, Deserialize)]
struct Lines {
    items: Vec<Item>,
}

fn parse(bytes: &[u8]) -> Vec<Item> {
    // If another encoding counted as damage, the next change would drop all items.
    let lines = toml::from_str::<Lines>(&migration::transcode(bytes));
    lines.map(|lines| lines.items).unwrap_or_default()
}

/// The folder's items, the oldest first. A damaged file counts as none.
pub fn load(paths: &Paths) -> Vec<Item> {
    parse(&read_whole(&paths.dir().join(FILE)).unwrap_or_default())
}

/// Those of the `new` items that add something to the `known` ones. For each key and each kind, one
/// client is enough to name the cause.
pub(super) fn news(known: &[Item], new: impl IntoIterator<Item = Item>) -> Vec<Item> {
    let without_client = |item: Item| item.0 ^ (u64::from(item.client()) << super::SUBJECT_BITS);
    let mut known: BTreeSet<u64> = known.iter().copied().map(without_client).collect();
    new.into_iter().filter(|item| known.insert(without_client(*item))).collect()
}

impl LockedFolder {
    /// Adds these items to the folder's file.
    pub fn note_exposed(&self, new: impl IntoIterator<Item = Item>) -> Result<()> {
        let mut items = load(&self.paths);
        let count = items.len();
        items.extend(news(&items, new));
        if items.len() == count || !self.paths.dir().join(FOLDER).is_dir() {
            return Ok(());
        }
        items.drain(..items.len().saturating_sub(MAX_EXPOSURES));
        folder::write_toml(&self.paths, &self.paths.dir().join(FILE), &Lines { items })
    }

    /// Takes the items of the saved keys, and their notes of who was given which key.
    pub(crate) fn take_exposed(&self, saved: &Files) -> Result<()> {
        self.take_holders(saved)?;
        self.note_exposed(saved.get(FILE).map(|bytes| parse(bytes)).unwrap_or_default())
    }

    /// Gives the folder and the saved keys each other's items and notes.
    pub(crate) fn save_exposed(&self, saved: &mut Files) -> Result<()> {
        self.take_exposed(saved)?;
        self.save_holders(saved)?;
        let items = load(&self.paths);
        if !items.is_empty() {
            saved.insert(FILE.to_owned(), toml::to_string(&Lines { items })?.into_bytes().into());
        }
        Ok(())
    }
}
