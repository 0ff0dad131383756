//! Reads the configuration and keys from the host, which the kernel has unpacked into `/given`, and
//! moves them into the cluster folder.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use shared_registers::cluster::decode;

use super::VmError;

const FOLDER: &str = "/given";
/// The cluster's shared configuration.
pub(crate) const CLUSTER: &str = "cluster.toml";
/// The copy of the first settings. It has the same name in a cluster's folder.
pub(crate) const FIRST_SETTINGS: &str = "first-settings";
/// This guest's keys.
pub(crate) const KEYS: &str = "guest.key";

/// Reads one of the files.
pub(crate) fn read(name: &str) -> Result<String, VmError> {
    let path = path(name);
    let bytes = fs::read(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => VmError::Missing { what: format!("file {}", path.display()) },
        _ => VmError::step(format!("read {}", path.display()))(error),
    })?;
    decode(&bytes).map_err(|why| VmError::Config { item: name.to_owned(), why })
}

/// Moves one of the files to `to`. Moving leaves no second copy of a key.
pub(super) fn move_to(name: &str, to: &Path) -> Result<(), VmError> {
    let from = path(name);
    let failed = format!("move {} to {}", from.display(), to.display());
    fs::rename(from, to).map_err(VmError::step(failed))
}

/// Removes the folder with the remaining files.
pub(super) fn remove() -> Result<(), VmError> {
    fs::remove_dir_all(FOLDER).map_err(VmError::step(format!("remove {FOLDER}")))
}

fn path(name: &str) -> PathBuf {
    Path::new(FOLDER).join(name)
}
