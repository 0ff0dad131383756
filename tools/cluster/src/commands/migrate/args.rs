//! Arguments of `difato migrate`.

use std::path::PathBuf;

use clap::Args;
use shared_registers::crypto::PublicKey;

use crate::environment;

/// `difato migrate`.
#[derive(Args)]
#[command(after_help = DETAILS)]
pub struct MigrateArgs {
    /// The folder of the operator, of a server or of a client.
    #[arg(long, env = environment::DIR)]
    pub(super) dir: PathBuf,
    /// The `admin_key` that this command has printed in the operator's folder.
    #[arg(long, value_name = "KEY", value_parser = crate::units::admin_key)]
    pub(super) admin_key: Option<PublicKey>,
    /// Change nothing, and fail if the folder needs a migration. Its server may run.
    #[arg(long, conflicts_with = "admin_key")]
    pub(super) check: bool,
    /// If the rings are too small: continue the stopped cluster in this new folder, with larger
    /// ones. DIR is then the operator's folder, and stays as it is. The old servers must never start
    /// again.
    #[arg(long, value_name = "NEW", conflicts_with_all = ["admin_key", "check"])]
    pub(super) into: Option<PathBuf>,
    /// The new cluster's ring_bytes [default: 64MiB, or as before if that is more].
    #[arg(long, value_name = "SIZE", requires = "into", value_parser = crate::units::size)]
    pub(super) ring_bytes: Option<u64>,
    /// For --into: copies of the folders of the servers that are not in DIR, made after all servers
    /// have stopped. It takes at least F+1 servers.
    #[arg(value_name = "SERVER_DIR", requires = "into")]
    pub(super) servers: Vec<PathBuf>,
}

const DETAILS: &str = "\
It replaces fixed keys by keys that expire, adds missing settings, and converts settings and key
files to UTF-8. It uses no network, changes no records, and is safe to run again. Stop the folder's
programs first. With fixed keys, stop all servers, and begin with one folder of the operator, which
makes the admin key. See docs/tasks/migrating.md.";
