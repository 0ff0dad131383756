//! A private folder in which files are prepared, so that they appear whole.
//!
//! A killed command leaves its hidden folder behind, with keys that nobody knows are there. So a
//! command holds a lock on its own, and removes those beside it that nobody holds. The lock is that
//! of `fcntl`, because `flock` is the lock of a cluster's folder, which this one may become.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK, c_int, flock};
use nix::unistd::Uid;
use tempfile::TempDir;

/// The start of a hidden folder's name.
pub(crate) const HIDDEN: &str = ".difato-init-";

/// A hidden folder, which is removed when it is dropped.
pub(crate) struct Hidden {
    folder: TempDir,
    _lock: File,
}

impl Hidden {
    pub(crate) fn create_in(parent: &Path) -> io::Result<Hidden> {
        remove_abandoned(parent);
        let private = Permissions::from_mode(0o700);
        let folder =
            tempfile::Builder::new().prefix(HIDDEN).permissions(private).tempdir_in(parent)?;
        let lock = File::open(folder.path())?;
        // A file system without such locks cannot show them either, so nothing is removed there.
        let _ = fcntl(&lock, FcntlArg::F_OFD_SETLK(&whole_file(F_RDLCK)));
        Ok(Hidden { folder, _lock: lock })
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Call this once the folder has been renamed.
    pub(crate) fn keep(self) {
        let _ = self.folder.keep();
    }
}

fn whole_file(kind: c_int) -> flock {
    flock { l_type: kind as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 }
}

/// A leftover must not stop the command, so this ignores all errors.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_hidden = entry.file_name().to_string_lossy().starts_with(HIDDEN);
        if is_hidden && is_abandoned(&entry.path()).unwrap_or(false) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn is_abandoned(path: &Path) -> io::Result<bool> {
    let found = path.symlink_metadata()?;
    let is_own = found.is_dir() && found.uid() == Uid::effective().as_raw();
    // An empty folder may be so new that its command has not locked it yet.
    if !is_own || fs::read_dir(path)?.next().is_none() {
        return Ok(false);
    }
    let mut lock = whole_file(F_WRLCK);
    fcntl(&File::open(path)?, FcntlArg::F_OFD_GETLK(&mut lock))?;
    Ok(c_int::from(lock.l_type) == F_UNLCK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_killed_command_go_and_those_of_a_running_one_stay() {
        let parent = tempfile::tempdir().unwrap();
        let running = Hidden::create_in(parent.path()).unwrap();
        let [killed, other] = [".difato-init-1", "c"].map(|name| parent.path().join(name));
        for folder in [running.path(), &killed, &other] {
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join("admin.key"), "secret").unwrap();
        }
        let _next = Hidden::create_in(parent.path()).unwrap();
        assert!(!killed.exists());
        assert!(running.path().join("admin.key").exists() && other.join("admin.key").exists());
    }
}
