//! A cluster's folder.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result};
use nix::fcntl::{Flock, FlockArg};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::files::become_owner;

/// A cluster's folder.
pub struct Folder {
    pub paths: Paths,
    pub cluster: Cluster,
}

impl Folder {
    pub fn open(dir: &Path) -> Result<Folder> {
        let paths = Paths::new(dir);
        Ok(Folder { cluster: Cluster::load(&paths)?, paths })
    }

    /// Waits until no other command changes the folder. Root becomes the folder's owner: the host
    /// agent must be able to read the new files, and its links must not lead root elsewhere.
    pub fn lock(&self) -> Result<Flock<File>> {
        let folder = File::open(self.paths.dir()).context("cannot open the cluster's folder")?;
        become_owner(&folder.metadata()?)
            .context("cannot become the owner of the cluster's folder")?;
        let lock = Flock::lock(folder, FlockArg::LockExclusive).map_err(|(_, error)| error);
        lock.context("cannot lock the cluster's folder")
    }

    /// The servers whose host keys are here.
    pub fn hosts(&self) -> impl Iterator<Item = ServerId> {
        ServerId::all(self.cluster.n()).filter(|id| self.paths.host_keys(*id).exists())
    }
}
