//! Stores the key of a space that a program is about to create (S4).
//!
//! The key is on the disk before a server hears of it, so no data is ever without its key. No step
//! loses a key: that of an earlier space of the same name becomes a spare, because backups need it.
//! The commands of `difato` change the folder under the same lock.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, SystemTime};

use coordination::KeyId;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;
use tokio::time::{Instant, sleep};

use super::{FOLDER, KeyFile, SPARE, USED, ids, next_path, path, spare_path};
use crate::limits::RETRY_PAUSE;
use crate::{Error, Result};

/// The start of 2026, in seconds since 1970.
const COUNTER_EPOCH_SECONDS: u64 = 1_767_225_600;
/// A clock that is centuries ahead must leave counters for later keys.
const MAX_COUNTER_FROM_CLOCK: u64 = 1 << 31;

/// The counter for a key that must be newer than all earlier keys of its name.
///
/// A client takes only a key with a higher counter than its own. Another folder may have given a
/// deleted space keys that this one has never seen, and no server remembers them. So the counter
/// jumps to the time, as revisions do at a restore.
pub fn counter_after(highest_known: u32) -> u32 {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let seconds = now.as_secs().saturating_sub(COUNTER_EPOCH_SECONDS);
    highest_known.saturating_add(1).max(seconds.min(MAX_COUNTER_FROM_CLOCK) as u32)
}

/// The right to change the key files of one space. Nothing else changes the folder meanwhile.
pub(crate) struct LockedKeys {
    paths: Paths,
    space: String,
    _locks: Vec<Flock<File>>,
}

/// The result of [`LockedKeys::store_fresh_key`].
pub(crate) struct FreshKey {
    pub(crate) file: KeyFile,
    /// The file that was the present one before.
    earlier: Option<KeyFile>,
    keys: LockedKeys,
}

impl LockedKeys {
    /// Waits for at most `patience` until no command and no other program changes the folder.
    pub(crate) async fn lock(paths: &Paths, space: &str, patience: Duration) -> Result<LockedKeys> {
        let mut keys =
            LockedKeys { paths: Paths::new(paths.dir()), space: space.into(), _locks: Vec::new() };
        let began = Instant::now();
        // Several folders may link to the same keys, so the target of such a link is locked too.
        let resolve = |path: &Path| path.canonicalize().map_err(|error| keys.failure(error));
        let mut folders = vec![resolve(&paths.dir().join("."))?, resolve(&paths.keys())?];
        folders.dedup();
        for folder in folders {
            let mut file = File::open(&folder).map_err(|error| keys.failure(error))?;
            let lock = loop {
                match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                    Ok(lock) => break lock,
                    Err((same, Errno::EWOULDBLOCK)) if began.elapsed() < patience => file = same,
                    Err((_, Errno::EWOULDBLOCK)) => {
                        let why = "another command is changing the folder; try again";
                        return Err(keys.failure(io::Error::other(why)));
                    }
                    Err((_, error)) => return Err(keys.failure(error.into())),
                }
                sleep(RETRY_PAUSE).await;
            };
            keys._locks.push(lock);
        }
        Ok(keys)
    }

    /// Makes a new key the present one of the name. The caller has checked that no space has it.
    pub(crate) fn store_fresh_key(self) -> Result<FreshKey> {
        let (paths, space) = (&self.paths, self.space.as_str());
        // A damaged file may be all that is left of a key, so it must not be overwritten.
        let earlier = KeyFile::load(&path(paths, space), space)?;
        let next = KeyFile::load(&next_path(paths, space), space)?;
        let mut known: Vec<KeyId> = earlier.iter().chain(&next).map(|file| file.id).collect();
        known.extend([SPARE, USED].into_iter().flat_map(|kind| ids(paths, space, kind)));
        let highest = known.iter().map(|id| id.counter).max().unwrap_or(0);
        let file = KeyFile::generate(space, counter_after(highest))?;

        for old in earlier.iter().chain(&next).filter(|old| old.key.is_some()) {
            self.write(&spare_path(paths, space, old.id), old)?;
        }
        self.write(&path(paths, space), &file)?;
        Ok(FreshKey { file, earlier, keys: self })
    }

    fn write(&self, target: &Path, file: &KeyFile) -> Result<()> {
        let folder = self.paths.dir().join(FOLDER);
        let write = || {
            self.create_folder(&folder)?;
            let new = folder.join(".new-key");
            remove(&new)?;
            let mut opened =
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
            opened.write_all(file.to_text().as_bytes())?;
            self.share_like_client_keys(&opened)?;
            opened.sync_all()?;
            fs::rename(&new, target)?;
            File::open(&folder)?.sync_all()
        };
        write().map_err(|error| self.failure(error))
    }

    /// A client that cannot look into the folder is blocked from every space, so the folder gets
    /// the owner and the mode of `keys`.
    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        if folder.is_dir() {
            return Ok(());
        }
        let parent = File::open(self.paths.keys())?;
        let model = parent.metadata()?;
        DirBuilder::new().mode(0o700).create(folder)?;
        let created = File::open(folder)?;
        // Only root can give a folder away.
        let _ = fchown(&created, Some(model.uid()), Some(model.gid()));
        created.set_permissions(Permissions::from_mode(model.mode() & 0o2777))?;
        parent.sync_all()
    }

    /// The programs that read the clients' keys also need the spaces' keys. So a group that can
    /// read every client's key can read the new file too.
    fn share_like_client_keys(&self, file: &File) -> io::Result<()> {
        let model = self.paths.client_keys(ClientId(0)).metadata()?;
        let is_client_key = |entry: &fs::DirEntry| {
            entry.file_name().to_str().is_some_and(|name| name.starts_with("client-"))
        };
        let is_shared = |key: Metadata| key.gid() == model.gid() && key.mode() & 0o040 != 0;
        let mut keys = fs::read_dir(self.paths.keys())?.flatten().filter(is_client_key);
        let all_are_shared = keys.all(|key| key.path().metadata().is_ok_and(is_shared));
        // This user may not be a member of that group, and its own group must not get the key.
        if all_are_shared && fchown(file, None, Some(model.gid())).is_ok() {
            file.set_permissions(Permissions::from_mode(0o640))?;
        }
        // A file of root's would be closed to the folder's owner. Only root can give it away.
        let _ = fchown(file, Some(model.uid()), None);
        Ok(())
    }

    fn failure(&self, error: io::Error) -> Error {
        let folder = self.paths.dir().join(FOLDER);
        let why = format!("its new key cannot be stored in {}: {error}", folder.display());
        Error::SpaceKey { space: self.space.clone(), why }
    }
}

impl FreshKey {
    /// Goes back to the earlier file. Call it only if the space has certainly not got the new key.
    pub(crate) fn undo(self) -> Result<()> {
        let FreshKey { earlier, keys, .. } = self;
        let present = path(&keys.paths, &keys.space);
        let unneeded = match earlier {
            Some(earlier) => {
                keys.write(&present, &earlier)?;
                spare_path(&keys.paths, &keys.space, earlier.id)
            }
            None => present,
        };
        remove(&unneeded).map_err(|error| keys.failure(error))
    }
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
