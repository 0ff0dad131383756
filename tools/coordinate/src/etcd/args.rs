//! The arguments of `difato etcd`. The flags that etcd also has keep etcd's names.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use cluster_tools::units::size;
use coordination_etcd::{EtcdVersion, MIN_MEMORY_BUDGET};

use super::command_line::EtcdFlags;
pub use super::command_line::with_two_dashes;
use crate::args::Target;

const ACCESS: &str = "\
On loopback, every account has this client's rights in the space until `etcdctl auth enable`. Beyond
loopback, a front end needs TLS, and either etcd's users or --trusted-ca-file. It stores no data:
run several, which may share a key. See docs/reference/etcd.md.

It takes all flags and ETCD_ variables of etcd 3.4 to 3.7, and names those that have no meaning
here. See docs/reference/etcd-settings.md.";

/// `difato etcd`.
#[derive(Args)]
#[command(after_help = ACCESS)]
pub struct EtcdArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(subcommand)]
    pub(crate) command: Option<Subcommands>,
    /// The space that holds the keys [default: that of `client setup --serve`, or etcd].
    #[arg(long, value_name = "NAME", overrides_with = "space", display_order = 102)]
    #[arg(global = true)]
    pub(crate) space: Option<String>,
    /// Serve no keys while etcd's authentication is off, even on loopback or with a certificate.
    #[arg(long, overrides_with = "require_auth", display_order = 50)]
    pub(crate) require_auth: bool,
    /// Let anyone who reaches a port beyond loopback use all keys, while etcd's authentication is
    /// off. DIFATO_ALLOW_ANYONE=true does the same.
    #[arg(long, overrides_with = "allow_anyone", display_order = 50)]
    pub(crate) allow_anyone: bool,
    /// Serve other machines without TLS. Whoever can listen on the network then sees and can change
    /// keys, values and passwords.
    #[arg(long, overrides_with = "allow_plain_http", display_order = 50)]
    pub(crate) allow_plain_http: bool,
    /// The most memory that the front end uses for its callers [default: half of the machine's
    /// memory, or of the systemd unit's limit].
    #[arg(long, value_name = "SIZE", value_parser = memory_budget, display_order = 51)]
    pub(crate) memory_budget: Option<u64>,
    /// The version of etcd to report. It changes no behaviour of the front end [default: 3.7.1].
    #[arg(long, value_name = "VERSION", overrides_with = "etcd_version", display_order = 52)]
    pub(crate) etcd_version: Option<EtcdVersion>,
    #[command(flatten)]
    pub(crate) flags: EtcdFlags,
}

fn memory_budget(text: &str) -> Result<u64, String> {
    let bytes = Some(size(text)?).filter(|bytes| *bytes >= MIN_MEMORY_BUDGET);
    bytes.ok_or_else(|| format!("expected a size of at least {}MiB", MIN_MEMORY_BUDGET >> 20))
}

/// The subcommands of `difato etcd`.
#[derive(Subcommand)]
pub(crate) enum Subcommands {
    #[command(flatten)]
    Machines(super::takeover::args::Command),
    #[command(flatten)]
    Moving(super::import::EtcdCommand),
    /// Turn a backup into a snapshot of etcd. This needs no running cluster.
    Export(super::export::ExportArgs),
    /// Give etcd's user root a new password, from the terminal or standard input.
    ///
    /// It makes the user and its role if they are missing. It needs no password, only the space's
    /// key and the right `take`. `difato space change --users` says which clients have that.
    ResetRoot {
        /// Also switch authentication on. This needs no front end.
        #[arg(long)]
        enable_auth: bool,
    },
    /// Fail if a front end of this machine is open to anyone, but lacks --allow-anyone.
    ///
    /// Run it as root before an upgrade. It checks the settings with which each systemd unit of
    /// `difato etcd` would start next, and changes nothing.
    CheckAccess {
        /// The file that will replace /etc/difato/etcd.conf.
        #[arg(long, value_name = "FILE")]
        settings: Option<PathBuf>,
    },
}
