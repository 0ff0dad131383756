//! A host's daily backups, in `DIR/backups`.
//!
//! | module | job |
//! |---|---|
//! | [`settings`] | `backups.toml` |
//! | [`name`] | the name of a backup's file |
//! | [`period`] | when a backup is due |
//! | [`thinning`] | which backups go |
//! | [`keeping`] | how much room they may take |
//! | [`notice`] | what the status says |

pub mod keeping;
pub mod name;
pub mod notice;
pub mod period;
pub mod settings;
pub mod thinning;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::User;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::Paths;

use self::name::BackupName;
use crate::files::{cannot_replace, open_regular, read_text};
use crate::state::archive::Archive;
use crate::state::decoding::Failure;
use crate::state::streamed::StreamedBackup;
use crate::state::writing::read_back;
use crate::{Folder, folder, host, steps};

/// A backup that is not checked yet.
const UNFINISHED: &str = ".unfinished";
/// While this file exists, a backup is due.
const WANTED: &str = ".wanted";
const PROGRESS: &str = ".progress.toml";

pub fn path(paths: &Paths) -> PathBuf {
    paths.dir().join("backups")
}

/// The server's unit hides this folder only if it exists when the unit starts.
pub fn create_folder(paths: &Paths, owner: Option<&User>) -> Result<()> {
    // Root must not follow a link of the folder's owner.
    if path(paths).symlink_metadata().is_ok() {
        return Ok(());
    }
    host::create_folder(&path(paths), None)?;
    let Some(owner) = owner else { return Ok(()) };
    std::os::unix::fs::lchown(path(paths), Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))
        .map_err(|error| cannot_replace(&path(paths), error))
}

/// Makes a backup due, however young the newest is.
pub fn want_backup(paths: &Paths) -> Result<()> {
    create_folder(paths, None)?;
    folder::write(paths, &path(paths).join(WANTED), b"")
}

/// Erases the backups and their settings. The folder stays, because it may be a mount point.
pub(crate) fn erase(paths: &Paths) -> Result<()> {
    steps::remove(&settings::path(paths))?;
    if !path(paths).exists() {
        return Ok(());
    }
    let backups = Backups::lock(paths)?;
    backups.list()?.iter().try_for_each(|stored| backups.remove(stored))?;
    [WANTED, PROGRESS].iter().try_for_each(|name| steps::remove(&backups.dir.join(name)))?;
    Ok(steps::sync(&backups.dir)?)
}

/// What one run leaves for the next.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The name of the last backup that was shipped.
    pub shipped: String,
    /// The code of the last run's [failure](notice::Failure), or 0.
    pub failure: u8,
}

/// A backup in the folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    pub name: BackupName,
    pub bytes: u64,
}

/// The right to change a host's backups. It leaves the lock of the cluster's folder free.
pub struct Backups {
    paths: Paths,
    dir: PathBuf,
    _lock: Flock<File>,
}

impl Backups {
    /// Waits for another run, and removes what a killed one has left.
    pub fn lock(paths: &Paths) -> Result<Backups> {
        create_folder(paths, None)?;
        let dir = path(paths);
        let lock = |dir| Flock::lock(dir, FlockArg::LockExclusive).map_err(|(_, why)| why.into());
        let lock = File::open(&dir).and_then(lock);
        let lock = lock.with_context(|| format!("cannot lock {}", dir.display()))?;
        steps::remove(&dir.join(UNFINISHED)).map_err(|error| cannot_replace(&dir, error))?;
        Ok(Backups { paths: paths.clone(), dir, _lock: lock })
    }

    /// The oldest comes first. Files with other names are the operator's, and are left alone.
    pub fn list(&self) -> Result<Vec<Stored>> {
        let list = || -> io::Result<_> {
            let mut all = Vec::new();
            for entry in fs::read_dir(&self.dir)? {
                let entry = entry?;
                if let Some(name) = entry.file_name().to_str().and_then(BackupName::parse) {
                    all.push(Stored { name, bytes: entry.metadata()?.len() });
                }
            }
            all.sort_by_key(|stored| stored.name.number);
            Ok(all)
        };
        list().with_context(|| format!("cannot list {}", self.dir.display()))
    }

    pub fn file(&self, stored: &Stored) -> PathBuf {
        self.dir.join(stored.name.to_string())
    }

    pub fn remove(&self, stored: &Stored) -> Result<()> {
        let file = self.file(stored);
        steps::remove(&file).with_context(|| format!("cannot remove {}", file.display()))
    }

    pub fn is_wanted(&self) -> bool {
        self.dir.join(WANTED).exists()
    }

    /// A lost record only ships the newest backup again.
    pub fn progress(&self) -> Progress {
        let text = read_text(&self.dir.join(PROGRESS)).unwrap_or_default();
        toml::from_str(&text).unwrap_or_default()
    }

    pub fn set_progress(&self, progress: &Progress) -> Result<()> {
        folder::write_toml(&self.paths, &self.dir.join(PROGRESS), progress)
    }

    /// Whether all digests of a backup are right. Fails if that cannot be found out.
    pub fn is_good(&self, stored: &Stored) -> Result<bool> {
        let file = self.file(stored);
        let file =
            open_regular(&file).with_context(|| format!("cannot read {}", file.display()))?;
        match Archive::check_stream(file) {
            Err(error) if error.is::<Failure>() => Err(error),
            checked => Ok(checked.is_ok()),
        }
    }

    /// Makes a backup, and leaves `keep_free` bytes of the disk free. It gets its name only after
    /// it has been read back from the disk.
    pub fn make(&self, host: &Folder, keep_free: u64, patience: Duration) -> Result<Stored> {
        let number = self.list()?.last().map_or(1, |last| last.name.number.saturating_add(1));
        let backup = StreamedBackup::take(host, &self.dir, keep_free, patience)?;
        let name = BackupName::new(number, backup.taken(), &host.cluster);
        let unfinished = self.dir.join(UNFINISHED);
        let store = || -> Result<Stored> {
            let file = steps::create(&unfinished, b"", 0o600)?;
            backup.write(&file)?;
            steps::sync_file(&file)?;
            let stored = Stored { name, bytes: file.metadata()?.len() };
            read_back(&File::open(&unfinished)?, 0, stored.bytes)?;
            steps::rename(&unfinished, self.file(&stored))?;
            steps::remove(&self.dir.join(WANTED))?;
            steps::sync(&self.dir)?;
            Ok(stored)
        };
        let stored = store().inspect_err(|_| _ = steps::remove(&unfinished));
        stored.with_context(|| format!("cannot store a backup in {}", self.dir.display()))
    }
}

/// Whether a full disk has caused this error.
pub fn is_lack_of_room(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}
