//! A fresh key for a name whose space does not exist (S4).
//!
//! The key of a deleted space stays in the folder, because backups need it. But `space encrypt`
//! cannot replace the key of a space that is gone, and a thief may have that key. So a new space of
//! the same name must not get it.

use std::fs;

use anyhow::Result;
use coordination::KeyId;
use coordination_client::key_file::{self, FOLDER, KeyFile, counter_after};
use shared_registers::cluster::Paths;

use super::present_in;
use crate::catalog::seen::Seen;
use crate::{Folder, LockedFolder, revived_keys};

/// The result of [`LockedFolder::renew_space_key`].
pub struct RenewedKey {
    new: KeyFile,
    /// The file that was the present one before.
    earlier: Option<KeyFile>,
}

/// The highest counter among the spare keys of a space, or 0.
pub fn highest_spare(paths: &Paths, space: &str) -> u32 {
    let counter = |file: fs::DirEntry| {
        let id: KeyId = file.file_name().to_str()?.rsplit('.').nth(1)?.parse().ok()?;
        (file.path() == key_file::spare_path(paths, space, id)).then_some(id.counter)
    };
    let files = fs::read_dir(paths.dir().join(FOLDER)).into_iter().flatten();
    files.flatten().filter_map(counter).max().unwrap_or(0)
}

/// The counter for the next key of a space. It jumps only where clients may have keys that the
/// folder has never seen: after a restore with outdated keys, or if the name is new to the folder,
/// and a colleague may have deleted a space of that name.
pub fn next_counter(folder: &Folder, highest_known: u32) -> u32 {
    let has_colleagues = Seen::load(&folder.paths).catalog.id() != 0;
    // When `replace-keys` reaches the spaces, the note has ended, but its file is still there.
    let was_restored = folder.paths.dir().join(revived_keys::FILE).exists();
    if was_restored || (highest_known == 0 && has_colleagues) {
        counter_after(highest_known)
    } else {
        highest_known.saturating_add(1)
    }
}

impl LockedFolder {
    /// Makes a new key the present one of this name. All earlier keys stay as spares.
    pub fn renew_space_key(&self, space: &str) -> Result<RenewedKey> {
        // A damaged file may be all that is left of a key, so it must not be overwritten.
        KeyFile::load(&key_file::path(&self.paths, space), space)?;
        self.preserve_next_key(space)?;
        let earlier = present_in(&self.paths, space)?;
        let used = key_file::used_keys(&self.paths, space);
        let known = earlier.iter().map(|file| file.id).chain(used).map(|id| id.counter);
        let highest = known.fold(highest_spare(&self.paths, space), u32::max);
        let counter = if highest == 0 { next_counter(self, 0) } else { counter_after(highest) };
        let new = KeyFile::generate(space, counter)?;
        self.note_new_space_key(&new)?;
        self.set_space_key(&new)?;
        Ok(RenewedKey { new, earlier })
    }

    /// Goes back to the earlier key. Call it only if the space has certainly not got the new one.
    pub fn undo_renewal(&self, RenewedKey { new, earlier }: &RenewedKey) -> Result<()> {
        earlier.as_ref().map_or(Ok(()), |earlier| self.set_space_key(earlier))?;
        self.remove_unused_key(new)
    }
}
