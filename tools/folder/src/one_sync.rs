//! The file `one-sync`, with which the built-in `log` and `kv` allow marked records (Y9).
//!
//! Hosts begin to mark only if all guests allow it, and each generation decides anew. So the file
//! must reach every new server. Each way there has a form that earlier releases can live with:
//!
//! | way | form | an earlier release |
//! |---|---|---|
//! | a server's bundle | a key in its label | ignores it |
//! | the saved keys | the file itself | reads the others, but refuses to update them |
//! | a plan | another digest of its attachment | never gets such a plan, because its offer shows its age |
//!
//! A backup does not have the file. A restore takes it from the saved keys, or the operator's folder.

use std::path::PathBuf;

use anyhow::Result;
pub use guest_replica::one_sync::{FILE, needs_file};
use shared_registers::cluster::{Cluster, Durability, Paths};

use crate::{LockedFolder, folder};

const TEXT: &[u8] = b"\
# With this file on all servers and durability `disk`, a write of `log` or `kv` waits for one sync.
# Once the servers have begun with that, release 0.5 and earlier cannot run them any more, even if
# you remove this file. See docs/tasks/upgrading.md.
";

pub(crate) fn path(paths: &Paths) -> PathBuf {
    paths.dir().join(FILE)
}

/// Whether the folder has the file.
pub fn is_allowed(paths: &Paths) -> bool {
    guest_replica::one_sync::has_file(paths.dir())
}

/// Whether the file makes a difference to this cluster. A lone server never marks, and without
/// syncs there is none to save.
pub fn saves_syncs(cluster: &Cluster) -> bool {
    needs_file(cluster) && cluster.f > 0 && cluster.limits.durability == Durability::Disk
}

impl LockedFolder {
    /// Writes the file. Guests read it at their next start.
    pub fn allow_one_sync(&self) -> Result<()> {
        folder::write(&self.paths, &path(&self.paths), TEXT)
    }
}
