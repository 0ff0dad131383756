//! The keys of encrypted spaces (S1, S2, S8), in `keys/spaces`. Backups and servers never get them.
//!
//! A space has one *present* key. A key that it had before, or is about to get, is a *spare*. No
//! change here loses a key, because some backup may need it. The *next* key is the spare to which
//! running clients may switch (S14).

pub mod holders;
mod next;
pub mod renewal;

use std::collections::BTreeMap;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::Result;
use coordination::KeyId;
use coordination_client::key_file::{self, FOLDER, KeyFile, NEXT, PRESENT, SPARE};
use shared_registers::cluster::Paths;
use zeroize::Zeroizing;

use crate::error::bad_input;
use crate::files::cannot_replace;
use crate::files::read_current;
use crate::kinds::{self, Rule, name_in};
use crate::new_folder::add_file;
use crate::state::read_whole;
use crate::{LockedFolder, folder, steps};

/// In the refusal of a bundle that has an earlier key of a space than the folder.
pub const NOT_OLDER: &str = "is not older than the bundle's";

/// The key files of a folder, of a bundle, or of the saved keys.
#[derive(Clone, Default)]
pub struct SpaceKeys {
    present: BTreeMap<String, KeyFile>,
    spares: BTreeMap<(String, KeyId), KeyFile>,
    next: BTreeMap<String, KeyFile>,
}

/// Whether this path in a cluster's folder is that of such a file.
pub(crate) fn is_key_file(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.+".contains(&byte);
    let file = name.strip_prefix(FOLDER).and_then(|rest| rest.strip_prefix('/'));
    let parts = file.filter(|it| it.bytes().all(plain)).and_then(|it| it.rsplit_once('.'));
    parts.is_some_and(|(stem, extension)| {
        !stem.is_empty() && [PRESENT, SPARE, NEXT].contains(&extension)
    })
}

impl SpaceKeys {
    /// Reads those of a folder. A damaged file is an error.
    pub fn read(paths: &Paths) -> Result<SpaceKeys> {
        let mut keys = SpaceKeys::default();
        for name in kinds::find(paths, Rule::Saved)?.iter().filter(|name| is_key_file(name)) {
            let path = paths.dir().join(name);
            keys.add(name, &read_current(paths, &path)?).ok_or_else(|| damaged(&path))?;
        }
        Ok(keys)
    }

    /// The same for files by their paths in a folder. `None` if one is damaged.
    pub(crate) fn among(files: &BTreeMap<String, Zeroizing<Vec<u8>>>) -> Option<SpaceKeys> {
        let (mut keys, mut own) =
            (SpaceKeys::default(), files.iter().filter(|it| is_key_file(it.0)));
        own.try_for_each(|(name, bytes)| keys.add(name, bytes)).map(|()| keys)
    }

    fn add(&mut self, name: &str, bytes: &[u8]) -> Option<()> {
        let (file, nowhere) = (KeyFile::parse(bytes)?, Paths::new(""));
        if key_file::path(&nowhere, &file.space) == Path::new(name) {
            self.present.insert(file.space.clone(), file);
        } else if key_file::next_path(&nowhere, &file.space) == Path::new(name) {
            file.key.as_ref()?;
            self.spares.insert((file.space.clone(), file.id), file.clone());
            self.next.insert(file.space.clone(), file);
        } else if name.ends_with(SPARE) {
            self.spares.insert((file.space.clone(), file.id), file);
        } else {
            return None;
        }
        Some(())
    }

    /// Files that block these spaces.
    pub(crate) fn blocking(spaces: &[(String, KeyId)]) -> SpaceKeys {
        let file = |(space, id): &(String, KeyId)| (space.clone(), KeyFile::blocking(space, *id));
        SpaceKeys { present: spaces.iter().map(file).collect(), ..SpaceKeys::default() }
    }

    pub fn of(files: impl IntoIterator<Item = KeyFile>) -> SpaceKeys {
        let present = files.into_iter().map(|file| (file.space.clone(), file)).collect();
        SpaceKeys { present, ..SpaceKeys::default() }
    }

    /// The present keys, by the names of their spaces.
    pub fn present(&self) -> impl Iterator<Item = &KeyFile> {
        self.present.values()
    }

    /// The file with this key of this space, present or spare.
    pub fn find(&self, space: &str, id: KeyId) -> Option<&KeyFile> {
        let all = [self.present.get(space), self.spares.get(&(space.to_owned(), id))];
        all.into_iter().flatten().find(|file| file.id == id && file.key.is_some())
    }

    /// The spaces whose newest key is only a spare, which no client gets. Such a space may have
    /// switched to it before `difato space encrypt` was interrupted.
    pub fn unfinished(&self) -> Vec<&str> {
        let has_next = |space: &str| self.next.get(space).is_some_and(|next| self.is_ahead(next));
        let newest = self.spares.values().filter(|it| self.is_ahead(it) && !has_next(&it.space));
        let mut spaces = Vec::from_iter(newest.map(|file| file.space.as_str()));
        spaces.dedup();
        spaces
    }

    /// What a client gets: all present and next keys, or these. The other spaces are blocked.
    pub fn for_client(&self, spaces: Option<&[String]>) -> Result<SpaceKeys> {
        let lacks = |space: &&String| {
            self.present.get(*space).or(self.next.get(*space)).is_none_or(|it| it.key.is_none())
        };
        if let Some(space) = spaces.into_iter().flatten().find(lacks) {
            return Err(bad_input(format!(
                "this folder has no key for the space {space:?}; name only encrypted spaces"
            )));
        }
        Ok(self.only(|space| spaces.is_none_or(|named| named.iter().any(|name| name == space))))
    }

    /// The present and next keys of the spaces that are `given`. The other spaces are blocked.
    pub fn only(&self, is_given: impl Fn(&str) -> bool) -> SpaceKeys {
        let mut keys = SpaceKeys::of(self.present().map(|file| {
            if is_given(&file.space) {
                file.clone()
            } else {
                KeyFile::blocking(&file.space, file.id)
            }
        }));
        keys.next = self.next.clone();
        keys.next.retain(|space, file| self.is_ahead(file) && is_given(space));
        keys
    }

    /// The present and the next keys, without the files that only block a space.
    pub fn usable(&self) -> impl Iterator<Item = &KeyFile> {
        self.present().chain(self.next.values()).filter(|file| file.key.is_some())
    }

    /// Adds other keys. Of two present keys of a space, the older becomes a spare. A next key stays
    /// only as a spare, so that saved keys bring back none that was withdrawn.
    pub fn merge(&mut self, other: SpaceKeys) {
        self.next.clear();
        self.spares.extend(other.spares);
        for (space, mut file) in other.present {
            let own = self.present.entry(space.clone()).or_insert_with(|| file.clone());
            if file.id.counter > own.id.counter {
                std::mem::swap(own, &mut file);
            }
            self.spares.extend(file.key.is_some().then_some(((space, file.id), file)));
        }
        // Only the key with the same id fills a file that blocks its space.
        for file in self.present.values_mut() {
            *file = self.spares.remove(&(file.space.clone(), file.id)).unwrap_or(file.clone());
        }
    }

    /// All files by their paths in a folder. The spares come first.
    pub(crate) fn files(&self) -> Vec<(String, Zeroizing<String>)> {
        let nowhere = &Paths::new("");
        let spares =
            self.spares.values().map(|it| (key_file::spare_path(nowhere, &it.space, it.id), it));
        let all = spares.chain(self.present().map(|it| (key_file::path(nowhere, &it.space), it)));
        let next = self.next.values().map(|it| (key_file::next_path(nowhere, &it.space), it));
        all.chain(next).map(|(path, file)| (name_in(nowhere, &path), file.to_text())).collect()
    }

    /// Adds them to a folder that nobody uses yet.
    pub(crate) fn add_to(&self, paths: &Paths) -> io::Result<()> {
        let add = |(name, text): &(String, Zeroizing<String>)| {
            add_file(paths, &paths.dir().join(name), text.as_bytes())
        };
        self.files().iter().try_for_each(add)
    }
}

fn damaged(path: &Path) -> anyhow::Error {
    if path.extension().is_some_and(|it| it == NEXT) {
        return bad_input(format!(
            "the next key in {} is damaged; put a copy of that space's newest `.spare` file there",
            path.display()
        ));
    }
    bad_input(format!(
        "the key file {} of an encrypted space is damaged, or has another space's key; give the \
         saved keys to `difato cluster restore-keys`",
        path.display()
    ))
}

/// A space's present key, unless its file is missing or beyond use.
pub(crate) fn present_in(paths: &Paths, space: &str) -> Result<Option<KeyFile>> {
    usable_file(&key_file::path(paths, space), space)
}

fn usable_file(path: &Path, space: &str) -> Result<Option<KeyFile>> {
    let bytes = path.exists().then(|| read_whole(path)).transpose()?;
    Ok(bytes.and_then(|bytes| KeyFile::parse(&bytes)).filter(|file| file.space == space))
}

/// The programs that read the clients' keys also need the spaces'. So a new file is like those, if
/// they are all alike.
pub(crate) fn model_for(paths: &Paths) -> Option<PathBuf> {
    let names = kinds::find(paths, Rule::InClientBundle).ok()?;
    let mut keys =
        names.iter().filter(|it| it.starts_with("keys/client-")).map(|it| paths.dir().join(it));
    let access = |key: &Path| key.metadata().ok().map(|it| (it.uid(), it.gid(), it.mode()));
    let first = keys.next()?;
    keys.all(|key| access(&key) == access(&first)).then_some(first)
}

impl LockedFolder {
    /// Stores a key that its space is about to get.
    pub(crate) fn add_spare_key(&self, file: &KeyFile) -> Result<()> {
        self.write_space_key(&key_file::spare_path(&self.paths, &file.space, file.id), file)
    }

    /// Removes a key that its space has certainly never had.
    pub(crate) fn remove_unused_key(&self, file: &KeyFile) -> Result<()> {
        if next::next_in(&self.paths, &file.space)?.is_some_and(|it| it.id == file.id) {
            next::remove(&key_file::next_path(&self.paths, &file.space))?;
        }
        let is_present = present_in(&self.paths, &file.space)?.is_some_and(|it| it.id == file.id);
        let path = match is_present {
            true => key_file::path(&self.paths, &file.space),
            false => key_file::spare_path(&self.paths, &file.space, file.id),
        };
        steps::remove(&path).map_err(|error| cannot_replace(&path, error))
    }

    /// Makes this the present key of its space. The previous one becomes a spare.
    pub fn set_space_key(&self, file: &KeyFile) -> Result<()> {
        let next = next::next_in(&self.paths, &file.space)?;
        // A file that only blocks the space takes no key away.
        let file = next.as_ref().filter(|next| next.id == file.id).unwrap_or(file);
        let old = present_in(&self.paths, &file.space)?;
        if let Some(old) = old.filter(|old| old.id != file.id && old.key.is_some()) {
            self.add_spare_key(&old)?;
        }
        self.write_space_key(&key_file::path(&self.paths, &file.space), file)?;
        self.retire_next_key(file)?;
        let spare = key_file::spare_path(&self.paths, &file.space, file.id);
        match file.key {
            Some(_) => steps::remove(&spare).map_err(|error| cannot_replace(&spare, error)),
            None => Ok(()),
        }
    }

    /// The present keys among `offered` that are news here.
    ///
    /// # Errors
    ///
    /// If one is older than this folder's, or another with the same counter, unless the folder
    /// `takes_older` keys.
    pub(crate) fn newer_space_keys(
        &self,
        offered: &SpaceKeys,
        takes_older: bool,
    ) -> Result<Vec<KeyFile>> {
        let mut newer = Vec::new();
        for file in offered.present() {
            match present_in(&self.paths, &file.space)? {
                Some(own) if own.id == file.id && (own.key.is_some() || file.key.is_none()) => {}
                Some(own)
                    if own.id != file.id && own.id.counter >= file.id.counter && !takes_older =>
                {
                    let advice = match own.key.is_some() && own.id.counter > file.id.counter {
                        true => {
                            "it may be the only copy, so give it to `difato cluster restore-keys` \
                             on the operator's machine, and export the bundle again"
                        }
                        false => "if the bundle is new, move that file away, and keep it",
                    };
                    return Err(bad_input(format!(
                        "nothing was changed, because {} has another key for the space {:?}, which \
                         {NOT_OLDER}; {advice}",
                        key_file::path(&self.paths, &file.space).display(),
                        file.space
                    )));
                }
                _ => newer.push(file.clone()),
            }
        }
        Ok(newer)
    }

    /// Adds all keys that the folder lacks.
    pub(crate) fn merge_space_keys(&self, other: SpaceKeys) -> Result<()> {
        let own = other.present().filter_map(|it| present_in(&self.paths, &it.space).transpose());
        let mut all = SpaceKeys::of(own.collect::<Result<Vec<_>>>()?);
        all.merge(other);
        all.spares.values().try_for_each(|file| self.add_spare_key(file))?;
        all.present().try_for_each(|file| self.set_space_key(file))
    }

    fn write_space_key(&self, path: &Path, file: &KeyFile) -> Result<()> {
        self.create_spaces_folder()?;
        folder::write(&self.paths, path, file.to_text().as_bytes())
    }

    /// Creates `keys/spaces`, which a cluster without encrypted spaces lacks.
    pub(crate) fn create_spaces_folder(&self) -> Result<()> {
        let (keys, spaces) = (self.paths.keys(), self.paths.dir().join(FOLDER));
        // A client that cannot look into the folder is blocked from every space.
        let like_keys = |keys: Metadata| {
            let _ = chown(&spaces, Some(keys.uid()), Some(keys.gid()));
            fs::set_permissions(&spaces, Permissions::from_mode(keys.mode() & 0o2777))
        };
        if fs::read_dir(&spaces).map_or(true, |mut files| files.next().is_none()) {
            steps::create_folder(&spaces)
                .and_then(|()| like_keys(keys.metadata()?))
                .and_then(|()| steps::sync(&keys))
                .map_err(|error| cannot_replace(&spaces, error))?;
        }
        Ok(())
    }
}
