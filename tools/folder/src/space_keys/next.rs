//! The next key of a space (S14): storing it, withdrawing it, and clearing up after the switch.

use std::path::Path;

use anyhow::Result;
use coordination_client::key_file::{self, FOLDER, KeyFile};
use shared_registers::cluster::Paths;

use super::{SpaceKeys, present_in, usable_file};
use crate::files::cannot_replace;
use crate::{LockedFolder, steps};

/// A space's next key, unless its file is missing or beyond use.
pub(super) fn next_in(paths: &Paths, space: &str) -> Result<Option<KeyFile>> {
    Ok(usable_file(&key_file::next_path(paths, space), space)?.filter(|it| it.key.is_some()))
}

pub(super) fn remove(path: &Path) -> Result<()> {
    steps::remove(path).map_err(|error| cannot_replace(path, error))
}

fn is_newer(file: &KeyFile, other: Option<&KeyFile>) -> bool {
    other.is_none_or(|other| other.id.counter < file.id.counter)
}

impl SpaceKeys {
    pub(crate) fn has_next(&self) -> bool {
        !self.next.is_empty()
    }

    pub(super) fn is_ahead(&self, file: &KeyFile) -> bool {
        is_newer(file, self.present.get(&file.space))
    }

    /// The keys that are newer than the present key of their space.
    pub(crate) fn ahead(&self) -> impl Iterator<Item = &KeyFile> {
        self.spares.values().filter(|file| self.is_ahead(file))
    }
}

impl LockedFolder {
    /// Stores the key to which this folder's clients switch when its space does.
    pub fn set_next_key(&self, file: &KeyFile) -> Result<()> {
        self.preserve_next_key(&file.space)?;
        self.add_spare_key(file)?;
        self.write_space_key(&key_file::next_path(&self.paths, &file.space), file)
    }

    /// The next keys among `offered` that are news here.
    pub(crate) fn newer_next_keys(&self, offered: &SpaceKeys) -> Result<Vec<KeyFile>> {
        let mut newer = Vec::new();
        for (space, file) in &offered.next {
            let present = present_in(&self.paths, space)?;
            // An operator whose folder was lost may use a counter again.
            let replaces = |own: KeyFile| own.id != file.id && own.id.counter <= file.id.counter;
            if is_newer(file, present.as_ref()) && next_in(&self.paths, space)?.is_none_or(replaces)
            {
                newer.push(file.clone());
            }
        }
        Ok(newer)
    }

    /// A client that loses its key may have the next keys, so no space must get one of them.
    pub(crate) fn withdraw_next_keys(&self) -> Result<()> {
        let folder = self.paths.dir().join(FOLDER);
        for space in key_file::spaces_with_next_key(&self.paths) {
            self.preserve_next_key(&space)?;
            remove(&key_file::next_path(&self.paths, &space))?;
            steps::sync(&folder).map_err(|error| cannot_replace(&folder, error))?;
        }
        Ok(())
    }

    /// Keeps the next keys of these spaces only as spares, and removes the notes that clients have
    /// switched. Otherwise the clients would refuse the earlier keys that a restore has brought
    /// back.
    pub(crate) fn forget_switches(&self, restored: &SpaceKeys) -> Result<()> {
        for space in restored.present.keys() {
            next_in(&self.paths, space)?.iter().try_for_each(|next| self.add_spare_key(next))?;
            for id in key_file::used_keys(&self.paths, space) {
                remove(&key_file::used_path(&self.paths, space, id))?;
            }
            remove(&key_file::next_path(&self.paths, space))?;
        }
        Ok(())
    }

    /// Makes the next key the present one if a client has switched to it, and otherwise a spare.
    pub(super) fn preserve_next_key(&self, space: &str) -> Result<()> {
        let Some(next) = next_in(&self.paths, space)? else { return Ok(()) };
        let is_used = key_file::used_path(&self.paths, space, next.id).exists();
        if is_used && is_newer(&next, present_in(&self.paths, space)?.as_ref()) {
            return self.set_space_key(&next);
        }
        self.add_spare_key(&next)
    }

    /// Removes the files that the `present` key has outdated.
    pub(super) fn retire_next_key(&self, present: &KeyFile) -> Result<()> {
        let space = &present.space;
        let used = key_file::used_keys(&self.paths, space);
        match next_in(&self.paths, space)? {
            Some(next) if is_newer(&next, Some(present)) => {}
            // A damaged file keeps blocking the clients that have switched.
            None if used.iter().any(|id| id.counter > present.id.counter) => {}
            next => {
                if let Some(skipped) = next.filter(|next| next.id != present.id) {
                    self.add_spare_key(&skipped)?;
                }
                remove(&key_file::next_path(&self.paths, space))?;
            }
        }
        let mut passed = used.into_iter().filter(|id| id.counter <= present.id.counter);
        passed.try_for_each(|id| remove(&key_file::used_path(&self.paths, space, id)))
    }
}
