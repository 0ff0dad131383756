//! The commands of the coordination service, and the arguments of those for entries and leases.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use cluster_tools::environment;
use cluster_tools::units::{time, who};
use coordination_client::admin::Who;
use coordination_client::calls::LeaseId;
use coordination_client::{Key, Revision};

use crate::etcd::args::EtcdArgs;
use crate::keys;
use crate::lock::args::LockArgs;
use crate::spaces::args::{SettingsArgs, SpaceArgs};

/// The commands of the coordination service.
#[derive(Subcommand)]
pub enum CoordinateCommand {
    /// Wait for a lock, and run a command while holding it.
    Lock(LockArgs),
    /// Print the value of a key, or KEY VALUE for each entry of a range.
    Get(GetArgs),
    /// Write an entry, and print the revision of the change.
    Put(PutArgs),
    /// Delete a key or a range, and print the number of deleted entries.
    #[command(alias = "del")]
    Delete(DeleteArgs),
    /// Wait for an entry of a range, delete the first one, and print its value.
    Take(TakeArgs),
    /// Print a line for each change: REVISION put KEY VALUE, or REVISION delete KEY.
    Watch(WatchArgs),
    /// Create, renew, end and show leases.
    Lease(LeaseArgs),
    /// Drop the history of a space before a revision.
    Forget(ForgetArgs),
    /// Create, change, show and delete spaces of entries.
    Space(SpaceArgs),
    /// Show the settings of the coordination service, or change them as client 0.
    Settings(SettingsArgs),
    /// Serve the etcd v3 API, as gRPC and JSON on one port.
    Etcd(EtcdArgs),
}

const KEYS: &str = "\
A key has up to 16 fields, separated by /, such as config/db/port. A field is text, unless it names
a type: int:7, bool:true, hex:00ff (bytes), bytes:/a/b (bytes, to the end of the key), text:int:7.
Write \\/ for a slash within a field, \\\\ for a backslash, and \\xNN for any byte.";

pub(super) fn positive(text: &str) -> Result<u64, &'static str> {
    text.trim().parse().ok().filter(|number| *number > 0).ok_or("expected a whole number above 0")
}

/// The flags of every command of the service.
#[derive(Args)]
pub struct Target {
    /// The cluster's folder.
    #[arg(long, global = true, display_order = 100, env = environment::DIR)]
    pub(crate) dir: Option<PathBuf>,
    /// The client id [default: the lowest id above 0 with a key file here, preferably an unused
    /// one].
    #[arg(long, value_name = "C", global = true, display_order = 101, env = environment::CLIENT)]
    pub(crate) client: Option<u32>,
    /// Print one JSON object per line.
    #[arg(long, global = true, display_order = 103)]
    pub(crate) json: bool,
}

/// The flags of every command that works in one space.
#[derive(Args)]
pub(crate) struct InSpace {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The space [default: `default`].
    #[arg(long, value_name = "NAME", global = true, display_order = 102, env = environment::SPACE)]
    pub(crate) space: Option<String>,
}

/// A key or a range.
#[derive(Args)]
pub struct Selection {
    /// The key.
    #[arg(conflicts_with_all = ["from", "to", "all"])]
    pub(crate) key: Option<String>,
    /// Select all keys that begin with KEY.
    #[arg(long, conflicts_with_all = ["pattern", "from", "to", "all"])]
    pub(crate) prefix: bool,
    /// Read KEY as a pattern, in which a field may be * or FIRST..END.
    #[arg(long, conflicts_with_all = ["from", "to", "all"])]
    pub(crate) pattern: bool,
    /// Select the keys from this one on.
    #[arg(long, value_name = "KEY", value_parser = keys::parse)]
    pub(crate) from: Option<Key>,
    /// Select the keys before this one.
    #[arg(long, value_name = "KEY", value_parser = keys::parse)]
    pub(crate) to: Option<Key>,
    /// Select all keys of the space.
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub(crate) all: bool,
}

/// How long a command waits.
#[derive(Args)]
pub(crate) struct Patience {
    /// Give up after this time, such as 5, 0.5, 30s or 2m [default: wait, also through outages].
    #[arg(short = 'w', long, alias = "wait", value_name = "TIME", value_parser = time)]
    timeout: Option<Duration>,
    /// Give up instead of waiting.
    #[arg(short, long, alias = "nonblock", conflicts_with = "timeout")]
    no_wait: bool,
}

impl Patience {
    /// `None` is no limit.
    pub(crate) fn limit(&self) -> Option<Duration> {
        self.timeout.or(self.no_wait.then_some(Duration::ZERO))
    }
}

/// The conditions of a change.
#[derive(Args)]
pub(crate) struct Conditions {
    /// Only if the entry was last changed at this revision. 0 means that there is no entry.
    #[arg(long, value_name = "REVISION")]
    pub(crate) if_revision: Option<Revision>,
    /// Only while the `difato lock` that runs this command holds its lock in the same space.
    #[arg(long)]
    pub(crate) fenced: bool,
}

/// `difato get`.
#[derive(Args)]
#[command(after_help = KEYS)]
pub struct GetArgs {
    #[command(flatten)]
    pub(crate) place: InSpace,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Read the space as it was at this revision.
    #[arg(long, alias = "rev", value_parser = positive)]
    pub(crate) revision: Option<Revision>,
    /// Start at the last key.
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Print at most N entries.
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) limit: Option<u64>,
    /// Print only the number of entries.
    #[arg(long, alias = "count-only", conflicts_with_all = ["limit", "keys_only"])]
    pub(crate) count: bool,
    /// Print only the keys.
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Do not print a newline after the value of one key.
    #[arg(long, conflicts_with_all =
          ["json", "count", "keys_only", "prefix", "pattern", "from", "to", "all"])]
    pub(crate) raw: bool,
    /// Decrypt the secrets of a range. The secret of one key is always decrypted.
    #[arg(long)]
    pub(crate) reveal: bool,
}

/// `difato put`.
#[derive(Args)]
#[command(after_help = KEYS)]
pub struct PutArgs {
    #[command(flatten)]
    pub(crate) place: InSpace,
    /// The key.
    #[arg(value_parser = keys::parse)]
    pub(crate) key: Key,
    /// The value. Put `--` before one that begins with `-` [default: all of standard input].
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Remove the entry after this time, such as 30, 30s or 2m.
    #[arg(long, value_name = "TIME", value_parser = time, group = "lifetime")]
    pub(crate) ttl: Option<Duration>,
    /// Remove the entry when this lease ends.
    #[arg(long, allow_negative_numbers = true, group = "lifetime")]
    pub(crate) lease: Option<LeaseId>,
    /// Keep the lease of the existing entry.
    #[arg(long, group = "lifetime")]
    pub(crate) keep_lease: bool,
    /// Let only the writer and these clients read the entry, such as 1,4-6. To overwrite such an
    /// entry, give this again, or delete it first.
    #[arg(long, value_name = "CLIENTS", value_parser = who)]
    pub(crate) readers: Option<Who>,
    /// Encrypt the value for the writer and --readers, so that no server can read it. To overwrite
    /// a secret, give this again, or delete it first.
    #[arg(long)]
    pub(crate) secret: bool,
    /// Append a sequence number to the key, as for a queue, and print the whole key.
    #[arg(long, conflicts_with_all = ["if_absent", "if_revision", "keep_lease"])]
    pub(crate) numbered: bool,
    /// Only if there is no entry with this key.
    #[arg(long, conflicts_with = "if_revision")]
    pub(crate) if_absent: bool,
    #[command(flatten)]
    pub(crate) conditions: Conditions,
}

/// `difato delete`.
#[derive(Args)]
#[command(after_help = KEYS)]
pub struct DeleteArgs {
    #[command(flatten)]
    pub(crate) place: InSpace,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Delete at most the first N entries.
    #[arg(long, value_name = "N", value_parser = positive)]
    pub(crate) limit: Option<u64>,
    #[command(flatten)]
    pub(crate) conditions: Conditions,
}

/// `difato take`.
#[derive(Args)]
#[command(after_help = KEYS)]
pub struct TakeArgs {
    #[command(flatten)]
    pub(crate) place: InSpace,
    #[command(flatten)]
    pub(crate) selection: Selection,
    #[command(flatten)]
    pub(crate) patience: Patience,
    /// Do not print a newline after the value.
    #[arg(long, conflicts_with = "json")]
    pub(crate) raw: bool,
}

/// `difato watch`.
#[derive(Args)]
#[command(after_help = KEYS)]
pub struct WatchArgs {
    #[command(flatten)]
    pub(crate) place: InSpace,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Print the current entries first.
    #[arg(long, conflicts_with = "after")]
    pub(crate) initial: bool,
    /// Print the changes after this revision [default: from now on].
    #[arg(long, value_name = "REVISION")]
    pub(crate) after: Option<Revision>,
    /// Exit after N lines [default: run until Ctrl-C].
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// With --json, include the previous entry.
    #[arg(long, requires = "json")]
    pub(crate) old: bool,
    /// Decrypt secrets.
    #[arg(long)]
    pub(crate) reveal: bool,
}

/// `difato forget`.
#[derive(Args)]
pub struct ForgetArgs {
    #[command(flatten)]
    pub(crate) place: InSpace,
    /// The oldest revision that stays readable.
    #[arg(value_parser = positive)]
    pub(crate) revision: Revision,
}

/// `difato lease`.
#[derive(Args)]
pub struct LeaseArgs {
    #[command(flatten)]
    pub(crate) place: InSpace,
    #[command(subcommand)]
    pub(crate) command: LeaseCommand,
}

/// The subcommands of `difato lease`.
#[derive(Subcommand)]
pub(crate) enum LeaseCommand {
    /// Create a lease, and print its number.
    Grant {
        /// How long it lasts after each renewal, such as 30, 30s or 2m [default: 10s].
        #[arg(value_parser = time)]
        ttl: Option<Duration>,
        /// Its number [default: a new one].
        #[arg(long, allow_negative_numbers = true)]
        number: Option<LeaseId>,
    },
    /// Renew a lease every third of its time, until Ctrl-C.
    #[command(alias = "keep-alive", allow_negative_numbers = true)]
    Keep {
        /// The number of the lease.
        lease: LeaseId,
        /// Renew it once, and exit.
        #[arg(long)]
        once: bool,
    },
    /// End a lease now, and remove its entries.
    #[command(alias = "revoke", allow_negative_numbers = true)]
    End {
        /// The number of the lease.
        lease: LeaseId,
    },
    /// List the leases of a space.
    List,
    /// Show the remaining time and the keys of a lease.
    #[command(allow_negative_numbers = true)]
    Show {
        /// The number of the lease.
        lease: LeaseId,
    },
}
