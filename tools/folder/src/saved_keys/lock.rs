//! Lets only one command at a time update the saved keys.
//!
//! An update reads the file, adds the folder's keys and replaces the file. Each folder has a lock of
//! its own, so two folders could both read the old file, and the later one would drop the other's
//! new key. Only existing files are locked, so that no lock file stays beside the keys.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};
use shared_registers::cluster::Paths;

use crate::state::parent_of;

/// The locks of one update. They end when this is dropped.
pub(super) struct UpdateLock {
    /// Covers the file's creation and replacement. On NFS, it holds only within one machine.
    _directory: Option<Flock<File>>,
    /// Holds between machines too.
    _file: Option<Flock<File>>,
}

impl UpdateLock {
    /// Waits until no other command updates the file. The caller has locked the folder `own`.
    pub(super) fn take(path: &Path, own: &Paths) -> Result<UpdateLock> {
        let target = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let directory = parent_of(&target)?;
        let take_both = || -> io::Result<UpdateLock> {
            // Links may lead to a directory that the caller has locked already.
            let is_held = [own.dir(), &own.keys()].map(identity).contains(&identity(directory));
            let _directory = if is_held { None } else { Some(wait_for(File::open(directory)?)?) };
            Ok(UpdateLock { _directory, _file: lock_present_file(&target)? })
        };
        take_both().with_context(|| format!("nothing was saved: cannot lock {}", path.display()))
    }
}

/// Anything but a regular file gets no lock, because opening a pipe could block.
fn lock_present_file(path: &Path) -> io::Result<Option<Flock<File>>> {
    while path.is_file() {
        // NFS locks only a file that is open for writing. A read-only file can still be replaced.
        let file = match File::options().read(true).write(true).open(path) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => File::open(path),
            opened => opened,
        };
        let lock = wait_for(file?)?;
        // The command that had the lock may have replaced the file.
        if Some(device_and_inode(lock.metadata()?)) == identity(path) {
            return Ok(Some(lock));
        }
    }
    Ok(None)
}

fn wait_for(file: File) -> io::Result<Flock<File>> {
    Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, why)| why.into())
}

fn identity(path: &Path) -> Option<(u64, u64)> {
    path.metadata().ok().map(device_and_inode)
}

fn device_and_inode(found: Metadata) -> (u64, u64) {
    (found.dev(), found.ino())
}
