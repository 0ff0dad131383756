//! The single steps of which every change to a folder consists: write, sync, rename and remove.
//! A test can let any of them fail, and all later ones, as a crash does.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::{fs, io};

use nix::unistd::syncfs;

/// Above this number of files, the whole file system is synced instead of each file.
const MANY: usize = 100;

#[cfg(test)]
thread_local! {
    /// How many more steps succeed.
    pub(crate) static LEFT: std::cell::Cell<u32> = const { std::cell::Cell::new(u32::MAX) };
}

fn may_fail() -> io::Result<()> {
    #[cfg(test)]
    LEFT.set(LEFT.get().checked_sub(1).ok_or(ErrorKind::Other)?);
    Ok(())
}

/// Writes a file that does not exist yet. It has its mode from the start.
pub(crate) fn create(path: &Path, bytes: &[u8], mode: u32) -> io::Result<File> {
    may_fail()?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    may_fail()?;
    file.write_all(bytes).map(|()| file)
}

/// Creates a private folder and its parents, unless they exist.
pub(crate) fn create_folder(path: &Path) -> io::Result<()> {
    may_fail()?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

pub(crate) fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    may_fail()?;
    fs::rename(from, to)
}

pub(crate) fn sync_file(file: &File) -> io::Result<()> {
    may_fail()?;
    // The tests take thousands of these steps, and cut no power.
    if cfg!(test) { Ok(()) } else { file.sync_all() }
}

/// Syncs a file, or the entries of a folder, to disk.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    sync_file(&File::open(path)?)
}

/// Syncs a folder and its contents. `files` is the approximate number of files.
pub(crate) fn sync_all(folder: &Path, files: usize) -> io::Result<()> {
    // For thousands of files, syncing the whole file system is faster.
    match files {
        0..=MANY => sync_each(folder),
        _ => may_fail().and_then(|()| Ok(syncfs(File::open(folder)?)?)),
    }
}

fn sync_each(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => sync_each(&entry.path())?,
            false => sync(&entry.path())?,
        }
    }
    sync(folder)
}

pub(crate) fn sync_parent(parent: &Path) -> io::Result<()> {
    match sync(parent) {
        // An unreadable folder cannot be synced. The kernel writes it soon anyway.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

/// Removes a file or a tree, if it is there.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    may_fail()?;
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
