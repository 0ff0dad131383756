//! Arguments of `difato cluster up`.

use std::path::PathBuf;

use clap::Args;

use crate::environment;

/// `difato cluster up`.
#[derive(Args)]
pub struct UpArgs {
    /// The cluster's folder.
    #[arg(env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// Your own application. If `cluster init --guest` has named one, this must be the same file.
    /// Otherwise each guest runs `PROGRAM DIR ID`, without a wall (see docs/tasks/clients.md).
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) guest: Option<PathBuf>,
    /// Print one JSON object per event: serving, degraded, unavailable, exited or stopped.
    #[arg(long)]
    pub(crate) json: bool,
}
