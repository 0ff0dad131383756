//! Decides whether a guest allows marked records, with which a write waits for one sync (Y9, J8).
//!
//! Marked records change the format of the register files for good, and a guest of release 0.5 or
//! earlier refuses that format. So a guest allows them only if no such guest can follow it.

use std::path::Path;

use shared_registers::cluster::Cluster;

/// With this file in a server's folder, the operator has given up the way back for the built-in
/// `log` and `kv`. Only its presence counts.
pub const FILE: &str = "one-sync";

/// Whether the built-in guest of this cluster waits for [`FILE`].
pub fn needs_file(cluster: &Cluster) -> bool {
    matches!(cluster.application.as_str(), "log" | "kv")
}

/// Whether this folder has [`FILE`]. A guest must look before it locks itself.
pub fn has_file(dir: &Path) -> bool {
    dir.join(FILE).is_file()
}

/// The values of the counter `one_sync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The coordination service decides by its level. No other application allows marked records.
    UpToApplication = 0,
    /// The built-in `log` or `kv` would allow them, if it had found [`FILE`] at its start.
    LacksFile = 1,
    /// The guest allows them.
    Given = 2,
}
