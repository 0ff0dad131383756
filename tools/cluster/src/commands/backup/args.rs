//! Arguments of `difato backup` and `difato restore`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use cluster_folder::state::archive::GuestKind;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::names;
use shared_registers::ids::OrderNumber;

/// `difato backup`.
#[derive(Args)]
#[command(after_help = BACKUP)]
pub struct BackupArgs {
    /// The file to create, or - for standard output. With --check, the file to read.
    pub(crate) file: PathBuf,
    /// The cluster's folder on one of its hosts or, with --ssh, on any machine.
    #[arg(long, env = "DIFATO_DIR", required_unless_present = "check")]
    pub(crate) dir: Option<PathBuf>,
    /// Check that the backup is whole and that its state loads. This starts no server.
    #[arg(long, conflicts_with_all = ["ssh", "no_keys", "allow_stale"])]
    pub(crate) check: bool,
    /// Also check that this file of `difato cluster save-keys` is enough to restore it.
    #[arg(long, value_name = "FILE", requires = "check")]
    pub(crate) keys: Option<PathBuf>,
    /// Check only the backup's requests before this order number.
    #[arg(long, value_name = "NUMBER", value_parser = crate::units::order_number)]
    #[arg(allow_negative_numbers = true, requires = "check")]
    pub(crate) before: Option<OrderNumber>,
    /// Fetch the state from a server's machine, over ssh.
    #[arg(long)]
    pub(crate) ssh: bool,
    /// No backup has keys. Release 0.7.0 gives this flag to the hosts from which it fetches one.
    #[arg(long, hide = true)]
    no_keys: bool,
    /// Save what this machine has, even if other hosts may have newer requests.
    #[arg(long)]
    pub(crate) allow_stale: bool,
    /// How long to wait for the other hosts, and for the guest to store its snapshot.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = crate::units::time)]
    pub(crate) timeout: Duration,
    /// Print the result as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

const BACKUP: &str = "\
The cluster may be running or stopped. The backup holds every request that was answered before the
command began, and cluster.toml. It holds no secret key, so a restore also needs the saved keys or
the cluster's folder. Encrypted values stay encrypted, and everything else is readable.
If the saved keys of a cluster on machines lack a key that a restore needs, the command writes the
backup, says so, and exits with 1.
Exit code 3 means that the backup is written, but cannot be restored as it is.";

/// `difato restore`.
#[derive(Args)]
#[command(after_help = RESTORE)]
pub struct RestoreArgs {
    /// The backup, or - for standard input.
    pub(crate) file: PathBuf,
    /// The folder to create. If it exists, it must be empty.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    /// Where the keys come from: the file of `difato cluster save-keys`, or the old cluster folder.
    #[arg(long, value_name = "PATH", conflicts_with = "plan")]
    pub(crate) keys: Option<PathBuf>,
    /// Restore with new keys, on one host of this plan. DIR is the folder of `server prepare`.
    #[arg(long, value_name = "FILE",
          conflicts_with_all = ["trusted", "payload", "ring_bytes", "guests", "json"])]
    pub(crate) plan: Option<PathBuf>,
    /// Accept the plan although this host has newer keys. Revoked or stolen keys work again.
    #[arg(long, requires = "plan", env = crate::remote::server::OLDER_CLIENTS, hide_env = true)]
    pub(crate) older_clients: bool,
    /// Restore only the requests before this order number, and drop the rest. If all guests keep
    /// crashing, `difato status` names the number.
    #[arg(long, value_name = "NUMBER", value_parser = crate::units::order_number)]
    #[arg(allow_negative_numbers = true)]
    pub(crate) before: Option<OrderNumber>,
    /// Your own application, if the backup names one. `difato backup --check` says which.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) guest: Option<PathBuf>,
    /// Restore with that program, although the backup names another. It executes the backup's last
    /// requests again, and may come to other results than the clients were told.
    #[arg(long, requires = "guest", conflicts_with = "plan")]
    pub(crate) replay: bool,
    /// The address or name, with port, of each host agent, by server id [default: as before].
    #[arg(long, value_name = "A:P,...", value_delimiter = ',', value_parser = names::from_text)]
    pub(crate) trusted: Option<Vec<SocketAddr>>,
    /// The address or name, with port, of each guest, by server id [default: as before].
    #[arg(long, value_name = "A:P,...", value_delimiter = ',', value_parser = names::from_text)]
    pub(crate) payload: Option<Vec<SocketAddr>>,
    /// The new cluster's ring_bytes, such as 64MiB [default: as before].
    #[arg(long, value_name = "SIZE", value_parser = crate::units::size)]
    pub(crate) ring_bytes: Option<u64>,
    /// How the guests will run [default: as before].
    #[arg(long, value_enum, ignore_case = true)]
    pub(crate) guests: Option<Guests>,
    /// Print the result as JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

const RESTORE: &str = "\
Run this once, and export each server to its machine: every run creates another cluster id.
The restored cluster has no leases, and its revisions continue far above the old ones. Stop the old
cluster first. The old key files stay valid, but every client needs the new cluster.toml.
On several machines, `difato cluster restore` does all that in one command.";

/// `--guests`.
#[derive(Clone, Copy, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Guests {
    /// Processes, with snapshots in DIR/snapshots/ID. The sandbox converts them at its start.
    Process,
    /// Virtual machines, with snapshots in DIR/snapshots/ID.disk.
    Vm,
}

impl From<Guests> for GuestKind {
    fn from(guests: Guests) -> GuestKind {
        match guests {
            Guests::Process => GuestKind::Process,
            Guests::Vm => GuestKind::Vm,
        }
    }
}
