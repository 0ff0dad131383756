//! Puts key files back into the operator's folder, from the saved keys or from a client's copy.
//!
//! No good key is replaced, except that a space's older key becomes a spare.

use std::path::Path;

use anyhow::Result;
use client::directory;
use client::generation::{has_only_clients, request_keys};
use coordination_client::key_file::{self, KeyFile};
use shared_registers::cluster::{Paths, load_keys};
use shared_registers::ids::ClientId;

use super::forms::{self, Files};
use super::{SavedKeys, is_merged, is_whole, short};
use crate::clients::list::listed_key;
use crate::clients::{KeyFiles, operator_keys};
use crate::error::bad_input;
use crate::files::read_current;
use crate::kinds::{self, Kind, Rule};
use crate::shell::quote_path;
use crate::space_keys::{SpaceKeys, is_key_file, present_in};
use crate::state::read_whole;
use crate::{Folder, LockedFolder, folder, machines, steps};

/// What [`put_back`] has changed.
pub struct PutBack {
    /// The names of the new files.
    pub names: Vec<String>,
    /// Says which key a single file has displaced, and how to undo that.
    pub displaced: Option<String>,
}

/// Gives the folder `dir` what it lacks of `file`. The admin key and the keys of servers that run
/// elsewhere come only `with_offline`.
pub fn put_back(dir: &Path, file: &Path, with_offline: bool) -> Result<PutBack> {
    let mut displaced = None;
    let paths = Paths::new(dir);
    let before = key_files(&paths);
    match read_source(file)? {
        Source::Space(key) => {
            let folder = lock(dir)?;
            displaced = compare(&paths, &key, file)?;
            let keys = SpaceKeys::of([key]);
            keep_damaged(&paths, &keys)?;
            folder.merge_space_keys(keys)?;
        }
        Source::Saved(saved) => {
            if !paths.cluster_toml().exists() {
                saved.create_folder(dir)?;
            }
            let mut folder = lock(dir)?;
            saved.check_cluster(&folder.cluster, dir)?;
            keep_damaged(&paths, &saved.space_keys())?;
            folder.merge_space_keys(saved.space_keys())?;
            saved.write_lost(&folder, with_offline)?;
            saved.complete(&mut folder)?;
            derive_operator_key(&folder)?;
            if folder.saved_keys_are_outdated() && !folder.has_changed_since(&saved.note()) {
                saved.note_in(&folder)?;
            }
        }
    }
    let mut after = key_files(&paths);
    after.retain(|name, bytes| before.get(name) != Some(bytes));
    Ok(PutBack { names: after.into_keys().collect(), displaced })
}

/// A key file does not name its cluster. So this refuses a rival of the folder's key, and returns
/// the way back from a newer one.
fn compare(paths: &Paths, new: &KeyFile, file: &Path) -> Result<Option<String>> {
    let space = &new.space;
    let own = present_in(paths, space)?;
    let Some(own) = own.filter(|own| own.id != new.id && own.id.counter <= new.id.counter) else {
        return Ok(None);
    };
    let path = quote_path(&key_file::path(paths, space));
    let spare = quote_path(&key_file::spare_path(paths, space, own.id));
    if own.id.counter == new.id.counter {
        let make_room = match own.key {
            Some(_) => format!("rename {path} to {spare}"),
            None => format!("remove {path}"),
        };
        let why = format!(
            "has the key {}, but the space {space:?} has {} here; name a file of this cluster, or \
             first {make_room} if that one is wrong",
            new.id, own.id
        );
        return Err(forms::refused(file, &why));
    }
    let way_back = match own.key {
        Some(_) => format!("go back with:\n  mv {spare} {path}"),
        None => format!("remove {path}, and run this again with the right file."),
    };
    Ok(Some(format!(
        "The space {space:?} now has the key {} here, in place of {}.\n\
         If the file was of another cluster, {way_back}",
        new.id, own.id
    )))
}

enum Source {
    Saved(Box<SavedKeys>),
    Space(KeyFile),
}

fn read_source(file: &Path) -> Result<Source> {
    if file.is_dir() {
        return Ok(Source::Saved(SavedKeys::read(file)?.into()));
    }
    let bytes = forms::read_bytes(file)?;
    match forms::open(&bytes) {
        Ok(opened) => Ok(Source::Saved(SavedKeys::checked(file, opened)?.into())),
        Err(why) => match KeyFile::parse(migration::transcode(&bytes).as_bytes()) {
            Some(key) if key.key.is_some() => Ok(Source::Space(key)),
            Some(_) => Err(forms::refused(
                file,
                "has no key; use the key file of a client that can read the space",
            )),
            None => Err(forms::refused(file, &why)),
        },
    }
}

/// A client or a host must not get all keys by mistake.
fn lock(dir: &Path) -> Result<LockedFolder> {
    let folder = Folder::lock_as_owner(dir)?;
    let paths = &folder.paths;
    let is_operators = Folder::is_operators(paths)
        || folder.saved_keys_path().is_some()
        || paths.client_keys(ClientId(0)).exists();
    let is_hosts = folder.servers().count() == 1 && folder.cluster.n() > 1;
    if !is_operators && (is_hosts || has_only_clients(paths)) {
        return Err(bad_input(format!(
            "{} is the folder of a client or a server, and was not changed; name the operator's \
             folder, or one that does not exist yet",
            dir.display()
        )));
    }
    Ok(folder)
}

/// Those that can be read.
fn key_files(paths: &Paths) -> Files {
    let mut names = kinds::find(paths, Rule::Saved).unwrap_or_default();
    names.retain(|name| name.ends_with(".key") || is_key_file(name) || name == machines::FILE);
    let read = |name: String| read_whole(&paths.dir().join(&name)).ok().map(|it| (name, it));
    names.into_iter().filter_map(read).collect()
}

/// A damaged file may be all that is left of a newer key, so a copy stays.
fn keep_damaged(paths: &Paths, offered: &SpaceKeys) -> Result<()> {
    for space in offered.present().map(|file| &file.space) {
        let path = key_file::path(paths, space);
        if !path.is_file() {
            continue;
        }
        let bytes = read_current(paths, &path)?;
        if KeyFile::parse(&bytes).is_none_or(|file| file.space != *space) {
            folder::write(paths, &path.with_extension("damaged"), &bytes)?;
        }
    }
    Ok(())
}

/// The saved one may be of another generation, or of a former key of client 0.
fn derive_operator_key(folder: &LockedFolder) -> Result<()> {
    let client_0 = load_keys(&folder.paths.client_keys(ClientId(0)))?;
    let keys = request_keys(&folder.cluster, ClientId(0), &client_0)?;
    folder.write_operator_keys(&operator_keys(&keys))
}

impl SavedKeys {
    /// Writes the missing and the damaged key files, except those of spaces and the outdated ones.
    fn write_lost(&self, folder: &LockedFolder, with_offline: bool) -> Result<()> {
        let paths = &folder.paths;
        let outdated = self.outdated_files(folder)?;
        for (name, bytes) in &self.files {
            let kind = Kind::of(name);
            let runs_here = folder.servers().any(|id| Some(u32::from(id.0)) == kind.id);
            let is_wanted = name.starts_with("keys/")
                && !is_merged(name)
                && !outdated.contains(&name.as_str())
                && (with_offline || runs_here || !kind.is(Rule::Offline));
            let path = paths.dir().join(name);
            if is_wanted && !(path.exists() && is_whole(name, &read_current(paths, &path)?)) {
                steps::create_folder(&paths.keys())?;
                folder::write(paths, &path, bytes)?;
            }
        }
        Ok(())
    }

    /// Its files that the folder's generation or client list has replaced.
    fn outdated_files(&self, folder: &Folder) -> Result<Vec<&str>> {
        let mut names = Vec::new();
        if self.cluster.plan() != folder.cluster.plan() {
            let all = self.files.keys().map(String::as_str);
            names.extend(all.filter(|name| Kind::of(name).is(Rule::EndsAtSwitch)));
        }
        if self.client_list() < directory::load(&folder.paths)?.version {
            names.push("keys/clients.key");
        }
        let lists = folder.list().ok().flatten().into_iter().chain(self.signed_list());
        let newest = lists.max_by_key(|list| list.roster.version);
        let changed = newest.map(|list| list.roster.members).unwrap_or_default();
        // The key of a client that only a rival list has would keep that id from being added.
        let is_rival = self.is_rival_of(folder).unwrap_or(false);
        let known = machines::client_count(&folder.paths).filter(|_| is_rival);
        for (name, id, keys) in short::clients(&self.files) {
            let public = listed_key(&keys);
            if known.is_some_and(|count| id >= count)
                || changed.get(&id).is_some_and(|it| it.key.is_some_and(|key| key != public))
            {
                names.push(name);
            }
        }
        Ok(names)
    }
}
