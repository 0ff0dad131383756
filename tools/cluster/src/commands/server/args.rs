//! Arguments of `difato server`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use shared_registers::cluster::names;

use super::backup::DailyBackupArgs;
use super::catalog::{CatalogArgs, TrustAdminKeyArgs};
use super::run::RunArgs;
use super::upgrade::CheckUpgradeArgs;
use crate::commands::generation::args::{FinishArgs, PrepareArgs, SwitchArgs};

/// The subcommands of `difato server`.
#[derive(Subcommand)]
pub enum ServerCommand {
    /// Run one server until SIGTERM: its host agent, and its guest behind a wall.
    Run(RunArgs),
    /// Write one server's files to stdout, for `difato server install` on its machine.
    Export(ExportArgs),
    /// Unpack one server's files on this machine, and start the unit difato-server.
    Install(InstallArgs),
    /// Install a package on every server's machine over ssh, and restart one server at a time.
    Upgrade(UpgradeArgs),
    /// Fail unless the cluster has finished its last upgrade.
    #[command(hide = true)]
    CheckUpgrade(CheckUpgradeArgs),
    /// Give a server a new address, while the others keep ordering.
    Move(MoveArgs),
    /// Make this host's new key for a change without ssh, and print the input of `cluster plan`.
    Prepare(PrepareArgs),
    /// Wait for `difato cluster seal`, and then switch this server to the planned keys and peers.
    Switch(SwitchArgs),
    /// Erase this server's old keys and old copy of the data after a change without ssh.
    ///
    /// After a change of the program, ended/sealed.backup stays until the next change.
    Finish(FinishArgs),
    /// Make this host's daily backup if it is due, and ship it (copy it off the machine).
    Backup(DailyBackupArgs),
    /// Run the command that ships one backup.
    #[command(hide = true)]
    ShipBackup,
    /// Keep the catalog for the operators' folders.
    #[command(hide = true)]
    Catalog(CatalogArgs),
    /// One host's part of `difato cluster replace-keys`.
    #[command(hide = true)]
    TrustAdminKey(TrustAdminKeyArgs),
}

/// `difato server export`.
#[derive(Args)]
#[command(after_help = EXPORT)]
pub struct ExportArgs {
    /// The cluster's folder.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// The id of the server.
    #[arg(long)]
    pub(crate) id: u16,
}

const EXPORT: &str = "\
Example: difato server export --dir c --id 0 | ssh 10.0.0.1 sudo difato server install -

The bundle holds keys. Install it only once. Exporting again is safe: that server gets its records
from the other servers, and waits until all of them run.";

/// `difato server install`.
#[derive(Args)]
pub struct InstallArgs {
    /// The output of `difato server export`, or - for stdin.
    pub(crate) file: PathBuf,
    /// Only unpack, into this new or empty folder and for this user [default: unpack into
    /// /var/lib/difato-server, and start the unit].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
}

/// `difato server upgrade`.
#[derive(Args)]
#[command(after_help = UPGRADE)]
pub struct UpgradeArgs {
    /// The Debian package difato.
    #[arg(value_name = "FILE.deb")]
    pub(crate) package: PathBuf,
    /// The cluster's folder, with keys/operator.key.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// How long a restarted server may take to serve again.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = crate::units::time)]
    pub(crate) timeout: Duration,
}

const UPGRADE: &str = "\
All servers must serve, and run under the unit difato-server. The command reaches each at its
trusted address with ssh, as root or with sudo. It stops at the first problem. A second run starts
over. A host with the wall `vm` also gets the file difato-guest-image*.deb beside the package. It
boots a guest with the new files before it installs them.";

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
