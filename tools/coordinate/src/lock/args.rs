//! Arguments of `difato lock`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use cluster_tools::units::time;

use crate::args::{InSpace, Patience, positive};

/// `difato lock`.
#[derive(Args)]
#[command(after_help = RULES)]
pub struct LockArgs {
    /// The name of the lock.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) name: String,
    /// Catches a command that is not preceded by `--`.
    #[arg(hide = true, num_args = 1, value_name = "COMMAND", value_parser = misplaced)]
    _misplaced: Vec<String>,
    /// The command and its arguments, after `--`. No shell interprets them.
    #[arg(required = true, last = true)]
    pub(crate) command: Vec<OsString>,
    #[command(flatten)]
    pub(crate) place: InSpace,
    #[command(flatten)]
    pub(crate) patience: Patience,
    /// The lease's time to live: how long a holder that died blocks others [default: 10s].
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) ttl: Option<Duration>,
    /// Let up to N commands hold the lock together, as a semaphore.
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) shared: Option<u64>,
    /// What others see of the holder, such as its address [default: process id and host name].
    #[arg(long, value_name = "TEXT")]
    pub(crate) value: Option<String>,
    /// The time from SIGTERM to SIGKILL [default: a tenth of the lease, at most 10s].
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) grace: Option<Duration>,
    /// When the command exits, let its background processes run on without the lock.
    #[arg(long)]
    pub(crate) keep_children: bool,
    /// The exit code if --no-wait or --timeout gives up because the lock is held.
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 1)]
    pub(crate) conflict_exit_code: u8,
    /// The exit code if the lock is lost while the command runs.
    #[arg(long, value_name = "CODE", default_value_t = 75)]
    pub(crate) lost_exit_code: u8,
    /// Do not say who holds the lock, or that background processes were stopped.
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

fn misplaced(_: &str) -> Result<String, &'static str> {
    Err("put -- between the name of the lock and the command")
}

const RULES: &str = "\
Example: difato lock --dir c nightly -- ./backup.sh

The command gets DIFATO_TOKEN, a number that grows with every holder. If the lease cannot be
renewed, the command and its children get SIGTERM, and SIGKILL before 0.9 of the lease has passed.

The exit code is the command's, or 128 + the signal that ended it. Otherwise it is:
  1    the lock is held (--no-wait, --timeout)    75   the lock was lost
  2    bad input, or the service refused          126  the command cannot be run
  69   the cluster does not answer                127  the command was not found";
