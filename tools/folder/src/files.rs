//! Opens and syncs the files in a cluster's folder, given their paths.
//!
//! Opening needs care, because `difato retire` runs as root on files that another user owns.

use std::fs::{File, Metadata};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use anyhow::{Result, anyhow};
pub use guard::read_file::open_regular;
use nix::unistd::{Uid, setgid, setgroups, setuid, syncfs};
use serde::Serialize;
use shared_registers::cluster::decode;
use zeroize::Zeroizing;

use crate::error::bad_input;

/// Above this number of files, the whole file system is synced instead of each file.
const MANY: usize = 100;

/// Whether this is an ordinary name of a file. No such name leads out of its folder.
pub fn is_plain_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    name.starts_with(char::is_alphanumeric) && name.chars().all(plain)
}

/// Syncs a file, or the entries of a folder, to disk.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs a folder and its contents. `files` is the approximate number of files.
pub fn sync_all(folder: &Path, files: usize) -> io::Result<()> {
    // For thousands of files, syncing the whole file system is faster.
    match files {
        0..=MANY => sync_each(folder),
        _ => Ok(syncfs(File::open(folder)?)?),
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

/// Writes a TOML file that only its owner can read, atomically and durably.
pub fn replace_private(path: &Path, contents: &impl Serialize) -> Result<()> {
    replace_private_text(path, &Zeroizing::new(toml::to_string(contents)?))
}

/// The same for any text.
pub fn replace_private_text(path: &Path, text: &str) -> Result<()> {
    let folder = path.with_file_name(".");
    let write = || {
        let mut file = tempfile::Builder::new().prefix(".new-").tempfile_in(&folder)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        sync(&folder)
    };
    write().map_err(|error| cannot_replace(path, error))
}

/// The error for a file that cannot be created or replaced. It names a mount that is in the way.
pub fn cannot_replace(path: &Path, error: io::Error) -> anyhow::Error {
    let at = path.display();
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem => anyhow!(
            "cannot write {at}: it is on a read-only mount; run this command on the original of \
             the cluster's folder"
        ),
        ErrorKind::ResourceBusy => anyhow!(
            "cannot write {at}: a file that is mounted by itself cannot be replaced; mount its \
             folder instead"
        ),
        _ => anyhow::Error::new(error).context(format!("cannot write {at}")),
    }
}

/// If this process runs as root, it goes on as the owner of `file`.
pub fn become_owner(file: &Metadata) -> nix::Result<()> {
    if Uid::effective().is_root() && file.uid() != 0 {
        setgroups(&[])?;
        setgid(file.gid().into())?;
        setuid(file.uid().into())?;
    }
    Ok(())
}

/// More than an offer or a plan has, with the largest client list.
pub const MAX_FILE_BYTES: u64 = 80 << 20;
/// Reads a text file, or stdin for `-`.
pub fn read_text(path: &Path) -> Result<String> {
    let mut bytes = Vec::new();
    let mut read = |from: &mut dyn Read| from.take(MAX_FILE_BYTES).read_to_end(&mut bytes);
    let done = match path == Path::new("-") {
        true => read(&mut io::stdin()),
        false => File::open(path).and_then(|mut file| read(&mut file)),
    };
    let text = done.map_err(|error| error.to_string()).and_then(|_| decode(&bytes));
    text.map_err(|why| bad_input(format!("cannot read {}: {why}", path.display())))
}
