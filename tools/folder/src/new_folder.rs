//! Creates the folder of a cluster. A path and a function that writes the files go in.
//!
//! The files are written to a hidden folder first. Usually that is a sibling, which is then
//! renamed, so the folder appears whole or not at all. A volume cannot be replaced like that. There
//! the hidden folder is inside, and its entries move up, with `cluster.toml` last.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result};
use serde::Serialize;
use shared_registers::cluster::Paths;
use zeroize::Zeroizing;

use crate::error::bad_input;
use crate::hidden::{HIDDEN, Hidden};
use crate::kinds::{Kind, Rule};
use crate::steps::{sync, sync_parent};
use crate::{Folder, kept, steps};

/// Fails unless `dir` is missing or empty. A new volume's `lost+found` and an interrupted command's
/// hidden folder do not count. Nor do the marks that `rm -r DIR/*` leaves.
pub fn check_unused(dir: &Path) -> Result<()> {
    match fs::symlink_metadata(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(cannot_create(dir, &error)),
        Ok(_) if !dir.is_dir() => return Err(exists(dir)),
        Ok(_) => {}
    }
    let is_leftover = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name == "lost+found" || name.starts_with(HIDDEN)
    };
    let entries = entries(dir).map_err(|error| cannot_create(dir, &error))?;
    let is_hidden = |path: &PathBuf| is_leftover(path) && !path.ends_with("lost+found");
    if entries.iter().all(|path| is_leftover(path) || kept::is_mark(path)) {
        Ok(())
    } else if entries.iter().any(is_hidden) && !Paths::new(dir).cluster_toml().exists() {
        let at = dir.display();
        Err(bad_input(format!(
            "the creation of {at} was interrupted or still runs; empty the folder"
        )))
    } else {
        Err(exists(dir))
    }
}

/// Creates `dir` with the files that `write` makes and syncs. Never changes an existing cluster.
pub(crate) fn create(dir: &Path, write: impl FnOnce(&Paths) -> Result<()>) -> Result<()> {
    check_unused(dir)?;
    let write = |paths: &Paths| write(paths).and_then(|()| kept::update(paths));
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    if !parent.is_dir() {
        return Err(bad_input(format!("there is no folder {}; create it first", parent.display())));
    }
    // A rename cannot replace a mount point, a link, the current folder, or a folder with entries.
    let can_replace =
        || Hidden::create_in(parent).and_then(|empty| steps::rename(empty.path(), dir)).is_ok();
    if dir.exists() && !can_replace() {
        return fill(dir, write);
    }
    let hidden = Hidden::create_in(parent).map_err(|error| {
        bad_input(format!("cannot create a folder in {}: {error}", parent.display()))
    })?;
    write(&Paths::new(hidden.path()))?;
    steps::rename(hidden.path(), dir).map_err(|error| match error.kind() {
        ErrorKind::DirectoryNotEmpty | ErrorKind::NotADirectory => exists(dir),
        _ => cannot_create(dir, &error),
    })?;
    hidden.keep();
    sync_parent(parent).with_context(|| format!("cannot sync {}", parent.display()))
}

/// Puts the files into a folder that stays, with its owner and its mode.
fn fill(dir: &Path, write: impl FnOnce(&Paths) -> Result<()>) -> Result<()> {
    let cannot = |error| cannot_create(dir, &error);
    // Several containers may start with the same volume at once.
    let _lock = Folder::lock_host(dir)?;
    check_unused(dir)?;
    kept::erase(&Paths::new(dir)).map_err(cannot)?;
    let hidden = Hidden::create_in(dir).map_err(cannot)?;
    let paths = Paths::new(hidden.path());
    write(&paths)?;
    let mut entries = entries(hidden.path()).map_err(cannot)?;
    entries.sort_by_key(|path| *path == paths.cluster_toml());
    for path in entries {
        let moved = steps::rename(&path, dir.join(path.file_name().unwrap_or_default()));
        moved.and_then(|()| sync(dir)).map_err(cannot)?;
    }
    Ok(())
}

/// Adds a file to a folder that nobody uses yet. Syncs nothing.
pub(crate) fn add_file(paths: &Paths, path: &Path, bytes: &[u8]) -> io::Result<()> {
    path.parent().filter(|it| !it.exists()).map_or(Ok(()), steps::create_folder)?;
    let mode = if Kind::at(paths, path).is(Rule::Secret) { 0o600 } else { 0o666 };
    steps::create(path, bytes, mode).map(drop)
}

/// The same for a key file.
pub(crate) fn add_keys(paths: &Paths, path: &Path, keys: &impl Serialize) -> Result<()> {
    let text = Zeroizing::new(toml::to_string(keys).context("cannot write a key file")?);
    add_file(paths, path, text.as_bytes())
        .with_context(|| format!("cannot write {}", path.display()))
}

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}

fn exists(dir: &Path) -> anyhow::Error {
    let at = dir.display();
    bad_input(format!("{at} exists already and was not changed; choose a new or empty folder"))
}

fn cannot_create(dir: &Path, error: &io::Error) -> anyhow::Error {
    bad_input(format!("cannot create a cluster in {}: {error}", dir.display()))
}
