//! [`Folder`] reads a cluster's folder, and [`LockedFolder`] changes it.
//!
//! Other releases take the same locks: on the folder itself, and on `registers/I`.

use std::collections::BTreeSet;
use std::fs;
use std::fs::{File, Metadata};
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::{Gid, Uid};
use serde::Serialize;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;
use shared_registers::limits::MAX_SERVERS;
use zeroize::Zeroizing;

use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::files::cannot_replace;
use crate::replace::{become_owner, replace};
use crate::shell::quote_path;
use crate::{admin, kept};

/// A cluster's folder.
pub struct Folder {
    pub paths: Paths,
    pub cluster: Cluster,
}

/// A folder that no other command changes meanwhile. Its `cluster.toml` was read under the lock.
///
/// A host has no such file before its first switch, and after an interrupted one. Its folder is a
/// `LockedFolder<Paths>`.
pub struct LockedFolder<T = Folder> {
    folder: T,
    _locks: Vec<Lock>,
}

/// A lock that lasts until it is dropped.
pub struct Lock(#[expect(dead_code, reason = "held, not used")] Flock<File>);

impl<T> Deref for LockedFolder<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.folder
    }
}

impl Folder {
    pub fn open(dir: &Path) -> Result<Folder> {
        let paths = Paths::new(dir);
        Ok(Folder { cluster: Cluster::load(&paths)?, paths })
    }

    /// Waits until no other command changes the folder, and then reads it.
    pub fn lock(dir: &Path) -> Result<LockedFolder> {
        let locked = Folder::lock_host(dir);
        // If there is no folder, this error says more.
        let folder = Folder::open(dir)?;
        let folder = LockedFolder { folder, _locks: locked?._locks };
        // The folder may be read-only.
        let _ = kept::update(&folder.paths);
        Ok(folder)
    }

    /// Gives a folder that was copied by hand the [`kept`] files, if that is possible at once.
    pub fn keep_settings(dir: &Path) {
        let lock = File::open(dir).map(|dir| Flock::lock(dir, FlockArg::LockExclusiveNonblock));
        if let Ok(Ok(_held)) = lock {
            let _ = kept::update(&Paths::new(dir));
        }
    }

    /// [`Folder::lock`], and then [`Folder::become_owner`].
    pub fn lock_as_owner(dir: &Path) -> Result<LockedFolder> {
        let folder = Folder::lock(dir)?;
        Folder::become_owner(dir)?;
        let _ = kept::update(&folder.paths);
        Ok(folder)
    }

    /// Locks a folder that may have no `cluster.toml`.
    pub fn lock_host(dir: &Path) -> Result<LockedFolder<Paths>> {
        let paths = Paths::new(dir);
        let lock = |dir| Flock::lock(dir, FlockArg::LockExclusive).map_err(|(_, why)| why.into());
        let own = File::open(dir.join(".")).and_then(lock);
        let mut locks = vec![Lock(own.with_context(|| format!("cannot lock {}", dir.display()))?)];
        // Several folders may link to the same keys. A user who cannot open those changes none.
        let keys = paths.keys().canonicalize().ok();
        let keys =
            keys.filter(|keys| keys.is_dir() && dir.canonicalize().is_ok_and(|it| it != *keys));
        locks.extend(keys.and_then(|keys| File::open(keys).and_then(lock).ok()).map(Lock));
        Ok(LockedFolder { folder: paths, _locks: locks })
    }

    /// Locks the cluster. Two sets of processes on the same files would corrupt each other's
    /// registers before one of them found its port in use.
    pub fn lock_processes(paths: &Paths) -> Result<Lock> {
        let path = paths.cluster_toml();
        let file = File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
        Flock::lock(file, FlockArg::LockExclusiveNonblock).map(Lock).map_err(|(_, error)| {
            let (dir, at) = (quote_path(paths.dir()), path.display());
            bad_input(match error {
                Errno::EWOULDBLOCK => {
                    format!("another `difato cluster up {dir}` is running; stop it first")
                }
                _ => format!("cannot lock {at}: {error}; keep it on a local file system"),
            })
        })
    }

    /// Root goes on as the folder's owner. That user must be able to read the new files, and its
    /// links must not lead root elsewhere. It can still give a key the group that the key has.
    pub fn become_owner(dir: &Path) -> Result<()> {
        let folder = dir.metadata().context("cannot open the cluster's folder")?;
        let keys = fs::read_dir(Paths::new(dir).keys()).into_iter().flatten().flatten();
        let link = Paths::new(dir).keys().symlink_metadata().ok().filter(Metadata::is_symlink);
        let is_shared = |key: &Metadata| {
            key.is_file() && key.uid() == folder.uid() && key.gid() != 0 && key.mode() & 0o040 != 0
        };
        let shared = keys.flat_map(|key| key.metadata()).filter(is_shared);
        // A server's unit has this group too. A new host tries its wall with it.
        let kvm = Path::new("/dev/kvm").metadata().ok().filter(|device| device.gid() != 0);
        let groups = BTreeSet::from_iter(shared.chain(kvm).map(|file| file.gid()));
        become_owner(&folder, &Vec::from_iter(groups.into_iter().map(Gid::from_raw)))
            .and_then(|()| link.map_or(Ok(()), |link| become_owner(&link, &[])))
            .context("cannot become the owner of the cluster's folder")
    }

    /// A command that runs ssh cannot become another user.
    pub fn check_owner(&self) -> Result<()> {
        if Uid::effective().is_root() && self.paths.dir().metadata()?.uid() != 0 {
            let at = self.paths.dir().display();
            return Err(bad_input(format!(
                "{at} does not belong to root; run this command as its owner"
            )));
        }
        Ok(())
    }

    /// Whether this is a folder of the operator, or of the exporter.
    pub fn is_operators(paths: &Paths) -> bool {
        paths.operator_keys().exists() || admin::key_path(paths).exists()
    }

    /// The servers whose host keys are here.
    pub fn hosts(&self) -> impl Iterator<Item = ServerId> {
        ServerId::all(self.cluster.n()).filter(|id| self.paths.host_keys(*id).exists())
    }

    /// The servers that run in this folder, or will. An export leaves only a server's keys behind.
    pub fn servers(&self) -> impl Iterator<Item = ServerId> {
        let is_here = |id| self.paths.read_file(id).exists() || self.paths.fresh(id).exists();
        ServerId::all(self.cluster.n()).filter(move |id| is_here(*id))
    }

    /// The server of a host's folder.
    pub fn only_server(&self) -> Result<ServerId> {
        let mut ids = Vec::from_iter(self.hosts());
        if ids.len() > 1 {
            ids.retain(|id| self.servers().any(|it| it == *id));
        }
        let at = self.paths.dir().display();
        match ids[..] {
            [id] => Ok(id),
            [] => Err(bad_input(format!("no server runs in {at}; name the folder of a server"))),
            _ => Err(bad_input(format!(
                "{at} has several servers; give each its own folder with `difato server export`"
            ))),
        }
    }

    /// Whether no server has been started or exported since `cluster init`.
    pub fn has_never_run(&self) -> bool {
        // Earlier releases made empty markers. Those were copied by hand, so they may be used up.
        let is_unused = |id| self.paths.fresh(id).metadata().is_ok_and(|marker| marker.len() > 0);
        ServerId::all(self.cluster.n()).all(is_unused)
    }

    /// Whether a server's host agent runs in the folder.
    pub fn host_runs(paths: &Paths, id: ServerId) -> bool {
        is_locked(&paths.registers(id))
    }

    /// Whether a guard or a host agent runs in the folder.
    pub fn any_server_runs(paths: &Paths) -> bool {
        let is_guarded = |id| guard::report::running_wall(paths, id).is_some();
        ServerId::all(MAX_SERVERS).any(|id| Folder::host_runs(paths, id) || is_guarded(id))
    }
}

pub(crate) fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|it| Flock::lock(it, FlockArg::LockSharedNonblock).is_err())
}

impl LockedFolder<Paths> {
    /// The same folder with settings that its `cluster.toml` does not have yet.
    pub(crate) fn with_cluster(self, cluster: Cluster) -> LockedFolder {
        LockedFolder { folder: Folder { paths: self.folder, cluster }, _locks: self._locks }
    }
}

impl LockedFolder {
    /// Lets other commands change the folder again, as before ssh or a wait.
    pub fn unlock(self) -> Folder {
        self.folder
    }

    /// Changes `cluster.toml`. The result is checked before it is written.
    pub fn edit(&mut self, change: impl FnOnce(&mut ClusterText) -> Result<()>) -> Result<()> {
        let (path, mut text) = (self.paths.cluster_toml(), ClusterText::load(&self.paths)?);
        change(&mut text)?;
        let cluster = text.cluster()?;
        write(&self.paths, &path, text.as_bytes())?;
        self.folder.cluster = cluster;
        // The set-up may have chosen other first settings.
        let _ = kept::update(&self.paths);
        Ok(())
    }
}

/// [`replace()`], with an error that names the file.
pub(crate) fn write(paths: &Paths, path: &Path, bytes: &[u8]) -> Result<()> {
    replace(paths, path, bytes).map_err(|error| cannot_replace(path, error))
}

/// The same for a TOML file.
pub(crate) fn write_toml(paths: &Paths, path: &Path, contents: &impl Serialize) -> Result<()> {
    write(paths, path, to_toml(contents)?.as_bytes())
}

/// The text of a TOML file. Release 0.7.0 would read a raw no-break space in it as a plain one.
pub(crate) fn to_toml(contents: &impl Serialize) -> Result<Zeroizing<String>> {
    let text = Zeroizing::new(toml::to_string(contents)?);
    Ok(migration::escape_invisible(&text).map_or(text, Zeroizing::new))
}
