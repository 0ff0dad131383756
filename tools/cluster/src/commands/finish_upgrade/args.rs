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
    /// Confirm a weaker setting that this command has listed, so that `status` no longer names it.
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(super) keep: Vec<String>,
    /// Carry out the plan without asking.
    #[arg(long)]
    pub(super) yes: bool,
    /// How long a checkpoint may take to become stable.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = units::time)]
    pub(super) timeout: Duration,
}

const DETAILS: &str = "\
The command prints its plan, and asks. The cluster keeps serving. Afterwards, no server can go back
to an earlier release. At its end, the command lists the settings that are weaker than those of a new
cluster, and changes none of them. A second run does only what is left. See docs/tasks/upgrading.md.";
