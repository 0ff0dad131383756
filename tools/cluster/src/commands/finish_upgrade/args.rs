//! Arguments of `difato cluster finish-upgrade`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::{environment, units};

/// `difato cluster finish-upgrade`.
#[derive(Args)]
#[command(after_help = DETAILS)]
pub struct FinishUpgradeArgs {
    /// The operator's folder, with the operator's key and that of client 0.
    #[arg(long, env = environment::DIR)]
    pub(super) dir: PathBuf,
    /// The capacity of a coordination service that has none yet [default: what fits the servers].
    #[arg(long, value_name = "SIZE", value_parser = units::capacity)]
    pub(super) capacity: Option<u64>,
    /// Also end fixed keys. That locks out older programs (see docs/tasks/upgrading.md).
    #[arg(long)]
    pub(super) expire_keys: bool,
    /// Carry out the plan without asking.
    #[arg(long)]
    pub(super) yes: bool,
    /// How long a restarted server may take to serve again, and a checkpoint to become stable.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = units::time)]
    pub(super) timeout: Duration,
}

const DETAILS: &str = "\
The command prints its plan, and asks. The cluster keeps serving. Afterwards, no server can go back
to an earlier release. A second run does only what is left. See docs/tasks/upgrading.md.";

/// `difato server complete-settings`.
#[derive(Args)]
pub struct CompleteSettingsArgs {
    /// The server's folder.
    #[arg(long, env = environment::DIR)]
    pub(super) dir: PathBuf,
    /// Only print what the running server lacks.
    #[arg(long)]
    pub(super) check: bool,
    /// Also write the file `one-sync`, which ends the way back to release 0.5 for `log` and `kv`.
    #[arg(long, conflicts_with = "check")]
    pub(super) one_sync: bool,
}
