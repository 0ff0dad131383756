//! Arguments of the hidden `difato watchdog` and `difato watched`.

use std::ffi::OsString;

use clap::Args;

/// `difato watchdog`.
#[derive(Args)]
pub struct WatchdogArgs {
    /// The descriptor of the pipe with the instructions.
    pub(crate) input: i32,
    /// The descriptor of the pipe for the result.
    pub(crate) output: i32,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// `difato watched`.
#[derive(Args)]
pub struct WatchedArgs {
    /// Exit when this watchdog process exits.
    #[arg(long, value_name = "PID")]
    pub(crate) guard: i32,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}
