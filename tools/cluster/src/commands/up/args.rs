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
    /// Otherwise each guest runs `PROGRAM DIR ID` (see docs/tasks/clients.md).
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) guest: Option<PathBuf>,
    /// Run the guests without a wall. They can then read the hosts' keys.
    #[arg(long)]
    pub(crate) no_sandbox: bool,
    /// Run another program than the data was made with. It executes the latest requests again, and
    /// may come to other results than the clients were told.
    #[arg(long)]
    pub(crate) replay: bool,
    /// Print one JSON object per event: serving, degraded, unavailable, exited or stopped.
    #[arg(long)]
    pub(crate) json: bool,
}
