//! Replaces a file of a cluster's folder. Nothing else does.
//!
//! * After a crash the file is old or new, and after a success the new one is on the disk.
//! * It keeps its owner, its group and its mode. Only a key never stays open to everyone.
//! * A link stays a link, and its target gets the contents.
//! * Root never writes through another user's link. It goes on as that user.

use std::fs::{File, Metadata, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use shared_registers::cluster::Paths;
use zeroize::Zeroizing;

use crate::kinds::{Kind, Rule, name_in};
use crate::{space_keys, steps};

/// Linux follows no longer chain of links.
const MAX_LINKS: usize = 40;

/// Replaces or creates a file, unless it is as wanted. The caller has the folder's lock.
pub(crate) fn replace(paths: &Paths, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, bytes, &Access::for_file(paths, path)?)
}

/// The same for a file with keys that is in no cluster's folder.
pub(crate) fn replace_outside(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let old = path.metadata().ok();
    // An empty file, or one that everyone can read, has its mode from a umask. Nobody has chosen
    // to share the keys with its group.
    let is_chosen = old.as_ref().is_some_and(|old| old.len() > 0 && old.mode() & 0o004 == 0);
    let mut access = Access::secret(old);
    if !is_chosen {
        access.mode = 0o600;
    }
    replace_with(path, bytes, &access)
}

/// Gives `to` the contents of the synced file `from`, with the same rules. The caller syncs the
/// folder, once for many files.
pub(crate) fn move_into_place(paths: &Paths, from: &Path, to: &Path) -> io::Result<()> {
    if !to.is_symlink() {
        Access::for_file(paths, to)?.give_to(&File::open(from)?)?;
        match steps::rename(from, to) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
            moved => return moved,
        }
    }
    replace(paths, to, &Zeroizing::new(fs::read(from)?))?;
    steps::remove(from)
}

fn replace_with(path: &Path, bytes: &[u8], access: &Access) -> io::Result<()> {
    let target = follow_links(path)?;
    let is_same = |old: Metadata| {
        old.is_file()
            && (old.len(), old.mode() & 0o777) == (bytes.len() as u64, access.mode)
            && fs::read(&target).is_ok_and(|found| *Zeroizing::new(found) == bytes)
    };
    if target.metadata().is_ok_and(is_same) {
        // An interrupted run may have ended before this. A read-only mount may refuse it.
        let _ = steps::sync(&folder_of(&target));
        return Ok(());
    }
    // The next run finds what a killed one has left. Folders that link to one file use other names.
    let new = target.with_file_name(format!(".new-{}", folder_of(path).metadata()?.ino()));
    let write = || {
        steps::remove(&new)?;
        let file = steps::create(&new, bytes, 0o600)?;
        access.give_to(&file)?;
        steps::sync_file(&file)?;
        steps::rename(&new, &target)
    };
    write().inspect_err(|_| _ = steps::remove(&new))?;
    steps::sync_parent(&folder_of(&target))
}

fn folder_of(path: &Path) -> PathBuf {
    path.with_file_name(".")
}

/// The file at the end of a chain of links.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        if !path.is_symlink() {
            return Ok(path);
        }
        // The owner of a folder can change the links in it.
        become_owner(&folder_of(&path).metadata()?, &[])?;
        become_owner(&path.symlink_metadata()?, &[])?;
        let (mut next, target) = (folder_of(&path), path.read_link()?);
        for part in &target {
            next.push(part);
            if next.is_symlink() {
                become_owner(&next.symlink_metadata()?, &[])?;
            }
        }
        path = next;
    }
    Err(Errno::ELOOP.into())
}

/// If this process runs as root, it goes on as the owner of `file`, with these further groups.
pub(crate) fn become_owner(file: &Metadata, groups: &[Gid]) -> nix::Result<()> {
    if Uid::effective().is_root() && file.uid() != 0 {
        setgroups(groups)?;
        setgid(file.gid().into())?;
        setuid(file.uid().into())?;
    }
    Ok(())
}

/// Who may read a file.
struct Access {
    /// A user and a group. Without them, those of this process.
    owner: Option<(u32, u32)>,
    mode: u32,
    is_secret: bool,
}

impl Access {
    fn for_file(paths: &Paths, path: &Path) -> io::Result<Access> {
        let kind = Kind::at(paths, path);
        let old = kind.companion(paths).as_deref().unwrap_or(path).metadata().ok();
        let is_space_key = space_keys::is_key_file(&name_in(paths, path));
        let old =
            old.or_else(|| is_space_key.then(|| space_keys::model_for(paths))??.metadata().ok());
        if kind.is(Rule::Secret) {
            return Ok(Access::secret(old));
        }
        // On a volume, the servers often run as a user that does not own the folder.
        let mode = old.as_ref().map_or(kind.mode(), |old| old.mode() & 0o777);
        let owner = old.map_or_else(|| paths.dir().metadata(), Ok)?;
        Ok(Access { owner: Some((owner.uid(), owner.gid())), mode, is_secret: false })
    }

    fn secret(old: Option<Metadata>) -> Access {
        let mode = old.as_ref().map_or(0o600, |old| old.mode() & 0o640 | 0o400);
        Access { owner: old.map(|old| (old.uid(), old.gid())), mode, is_secret: true }
    }

    fn give_to(&self, file: &File) -> io::Result<()> {
        let mut mode = self.mode;
        if let Some((user, group)) = self.owner {
            // This user may not be a member of the group, and its own must not get the key.
            if fchown(file, None, Some(group)).is_err() && self.is_secret {
                mode &= 0o700;
            }
            // Only root can give a file away. That does not matter if everyone can read it.
            let given = fchown(file, Some(user), None);
            if !self.is_secret && mode & 0o004 == 0 {
                given?;
            }
        }
        match file.set_permissions(Permissions::from_mode(mode)) {
            // A key was created private. The file system of a memory stick may have no modes.
            Err(error) if self.is_secret && error.kind() == ErrorKind::PermissionDenied => Ok(()),
            set => set,
        }
    }
}
