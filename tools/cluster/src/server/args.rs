//! Arguments of `difato server`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use shared_registers::cluster::names;

/// The subcommands of `difato server`.
#[derive(Subcommand)]
pub enum ServerCommand {
    /// Give a server a new address, while the others keep ordering.
    Move(MoveArgs),
}

/// `difato server move`.
#[derive(Args)]
#[command(group = ArgGroup::new("address").required(true).multiple(true))]
pub struct MoveArgs {
    /// The cluster's folder. Run the command on each machine that has a copy of cluster.toml.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// The id of the server to move.
    #[arg(long)]
    pub(crate) id: u16,
    /// The new address or name, with port, of its host agent.
    #[arg(long, group = "address", value_name = "HOST:PORT", value_parser = names::from_text)]
    pub(crate) trusted: Option<SocketAddr>,
    /// The new address or name, with port, of its guest.
    #[arg(long, group = "address", value_name = "HOST:PORT", value_parser = names::from_text)]
    pub(crate) payload: Option<SocketAddr>,
    /// Print the result as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}
