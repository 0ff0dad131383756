//! Arguments of the commands that change a cluster's keys and size.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use shared_registers::cluster::names;
use shared_registers::ids::OrderNumber;

use crate::remote::unit;
use crate::units;

/// `difato cluster change`.
#[derive(Args)]
#[command(after_help = CHANGE)]
pub struct ChangeArgs {
    /// The operator's folder, with keys/admin.key and keys/client-0.key.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// The machines of all servers after the change, by id [default: the present ones].
    #[arg(long, value_name = "A,B,C", num_args = 1..)]
    pub(crate) machines: Option<Vec<String>>,
    /// Replace the cluster's state by this backup. Stop the cluster first.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup: Option<PathBuf>,
    /// Drop the backup's requests from this order number on, as when that one crashes every guest.
    #[arg(long, value_name = "NUMBER", value_parser = units::order_number, requires = "backup")]
    #[arg(allow_negative_numbers = true)]
    pub(crate) before: Option<OrderNumber>,
    /// Do not ask before the change.
    #[arg(long)]
    pub(crate) yes: bool,
    /// How long each step may take.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = units::time)]
    pub(crate) timeout: Duration,
}

const CHANGE: &str = "\
Every server gets new keys, which its own host makes. The data stays, and running clients follow.
More than half of the present servers must stay. Each machine needs the package difato, and ssh as
root or with sudo. After a failure, run the command again. See docs/new-keys.md.";

/// `difato cluster plan`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct PlanArgs {
    /// The output of `difato server prepare` on each host, in the order of the new ids.
    #[arg(required = true, value_name = "FILE")]
    pub(crate) offers: Vec<PathBuf>,
    /// The operator's folder. The plan is written to DIR/plan.toml.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// Plan to restore this backup, with `difato restore --plan` on each host.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup: Option<PathBuf>,
    /// Drop the backup's requests from this order number on, as when that one crashes every guest.
    #[arg(long, value_name = "NUMBER", value_parser = units::order_number, requires = "backup")]
    #[arg(allow_negative_numbers = true)]
    pub(crate) before: Option<OrderNumber>,
}

/// `difato cluster seal`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct SealArgs {
    /// The operator's folder, with the plan.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// How long to wait for the servers of the plan.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = units::time)]
    pub(crate) timeout: Duration,
}

/// `difato server prepare`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct PrepareArgs {
    /// The server's folder. A new machine gets one.
    #[arg(long, default_value = unit::DIR)]
    pub(crate) dir: PathBuf,
    /// The address or name, with port, of its host agent [default: as now].
    #[arg(long, value_name = "HOST:PORT", requires = "payload", value_parser = names::from_text)]
    pub(crate) trusted: Option<SocketAddr>,
    /// The address or name, with port, of its guest [default: as now].
    #[arg(long, value_name = "HOST:PORT", requires = "trusted", value_parser = names::from_text)]
    pub(crate) payload: Option<SocketAddr>,
}

/// `difato server switch`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct SwitchArgs {
    /// A copy of the operator's plan.toml, or - for stdin.
    pub(crate) plan: PathBuf,
    /// The server's folder.
    #[arg(long, default_value = unit::DIR)]
    pub(crate) dir: PathBuf,
    /// Get the state from the other servers. Give it only after one of them has switched.
    #[arg(long)]
    pub(crate) empty: bool,
    /// How long to wait for the seal.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = units::time)]
    pub(crate) timeout: Duration,
}

/// `difato server finish`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct FinishArgs {
    /// The server's folder.
    #[arg(long, default_value = unit::DIR)]
    pub(crate) dir: PathBuf,
    /// Erase a server that the plan has left out. Stop it first.
    #[arg(long)]
    pub(crate) leave: bool,
}

const STEPS: &str = "\
This is one step of `difato cluster change`, for hosts without ssh. The steps are `server prepare`,
`cluster plan`, `server switch`, `cluster seal` and `server finish`. See docs/new-keys.md.";
