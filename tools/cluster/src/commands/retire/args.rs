//! Arguments of `difato retire`.

use std::path::PathBuf;

use clap::Args;

use crate::environment;

/// `difato retire`.
#[derive(Args)]
#[command(after_help = COMING_BACK)]
pub struct RetireArgs {
    /// The cluster's folder. If the servers are on several machines, run the command on each.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The id of the server to retire.
    #[arg(long)]
    pub(crate) id: u16,
    /// Do not ask for confirmation. Without a terminal, the command needs this flag.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Print the result as a JSON object.
    #[arg(long)]
    pub(crate) json: bool,
}

const COMING_BACK: &str = "\
The other servers ignore a retired server, and do not wait for it during recovery. To bring it back,
remove its folder DIR/registers/ID and start it while all other servers are running.";
