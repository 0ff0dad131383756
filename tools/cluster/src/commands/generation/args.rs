//! Arguments of the commands that change a cluster's keys and size.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use cluster_folder::saved_keys::SavedKeys;
use shared_registers::cluster::names;
use shared_registers::ids::OrderNumber;

use crate::health::operator_folder::read_saved_keys;
use crate::local::program_wish::ProgramWish;
use crate::local::settings_wish::SettingsWish;
use crate::remote::unit;
use crate::units;

/// `difato cluster change`.
#[derive(Args)]
#[command(after_help = CHANGE)]
pub struct ChangeArgs {
    /// The operator's folder. If it is lost, it is rebuilt from the file of --keys.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) keys: KeysArg,
    /// The machines of all servers after the change, by id [default: the present ones].
    #[arg(long, value_name = "A,B,C", num_args = 1..)]
    pub(crate) machines: Option<Vec<String>>,
    /// Install this package on the machines that lack difato. For the wall `vm`, they also get
    /// QEMU, and the difato-guest-image.deb beside it.
    #[arg(long, value_name = "FILE.deb")]
    pub(crate) package: Option<PathBuf>,
    /// Replace the cluster's state by this backup. Stop the cluster first.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup: Option<PathBuf>,
    /// Restore only the requests before this order number, and drop the rest. If all guests keep
    /// crashing, `difato status` names the number.
    #[arg(long, value_name = "NUMBER", value_parser = units::order_number, requires = "backup")]
    #[arg(allow_negative_numbers = true)]
    pub(crate) before: Option<OrderNumber>,
    /// Restore although the backup or a host shows newer keys than the folder and the saved keys
    /// have. Revoked or stolen keys then work again, until `difato cluster replace-keys`.
    #[arg(long, requires = "backup")]
    pub(crate) older_clients: bool,
    #[command(flatten)]
    pub(crate) program: ProgramArgs,
    #[command(flatten)]
    pub(crate) settings: SettingsWish,
    /// Do not ask before the change.
    #[arg(long)]
    pub(crate) yes: bool,
    /// With --yes, also move the client machines to the restored cluster. You confirm that the old
    /// servers and all programs that held locks are stopped, and that the etcd users and passwords
    /// in the backup may become valid again.
    #[arg(long, requires = "backup")]
    pub(crate) confirm_restore: bool,
    /// How long each step may take.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = units::time)]
    pub(crate) timeout: Duration,
    /// `cluster replace-keys` has its own plan, and its own last words.
    #[arg(skip)]
    pub(crate) is_a_step: bool,
}

const CHANGE: &str = "\
After `cluster init`, this sets the cluster up. Every server gets new keys, which its host makes.
The data stays, and running clients follow. More than half of the present servers must stay, except
with --backup. Each machine needs ssh as root, or sudo without a password. After a failure, run the
command again. A trial cluster can change only its durability, its retention and its lease clock,
and needs no ssh for that. See docs/tasks/new-keys.md.";

/// `--keys`.
#[derive(Args)]
pub(crate) struct KeysArg {
    /// The file of `difato cluster save-keys` [default: use keys/admin.key in the folder].
    #[arg(long, env = "DIFATO_KEYS", value_name = "FILE")]
    pub(crate) keys: Option<PathBuf>,
}

impl KeysArg {
    pub(super) fn read(&self) -> anyhow::Result<Option<SavedKeys>> {
        self.keys.as_deref().map(read_saved_keys).transpose()
    }
}

/// `--guest` and `--replay`.
#[derive(Args, Default)]
pub(crate) struct ProgramArgs {
    /// The next version of your own application (see docs/tasks/clients.md) [default: the present
    /// program, or that of the backup].
    #[arg(long, value_name = "PROGRAM")]
    guest: Option<PathBuf>,
    /// Restore with that program, although the backup names another. It executes the backup's last
    /// requests again, and may come to other results than the clients were told.
    #[arg(long, requires_all = ["guest", "backup"])]
    replay: bool,
}

impl ProgramArgs {
    pub(super) fn names_program(&self) -> bool {
        self.guest.is_some()
    }

    pub(super) fn read(&self) -> anyhow::Result<ProgramWish> {
        ProgramWish::read(self.guest.as_deref(), self.replay)
    }
}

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
    #[command(flatten)]
    pub(crate) keys: KeysArg,
    /// Plan to restore this backup, with `difato restore --plan` on each host.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup: Option<PathBuf>,
    /// Restore only the requests before this order number, and drop the rest. If all guests keep
    /// crashing, `difato status` names the number.
    #[arg(long, value_name = "NUMBER", value_parser = units::order_number, requires = "backup")]
    #[arg(allow_negative_numbers = true)]
    pub(crate) before: Option<OrderNumber>,
    /// Restore although the backup or a host shows newer keys than the folder and the saved keys
    /// have. Revoked or stolen keys then work again, until `difato cluster replace-keys`.
    #[arg(long, requires = "backup")]
    pub(crate) older_clients: bool,
    #[command(flatten)]
    pub(crate) program: ProgramArgs,
    #[command(flatten)]
    pub(crate) settings: SettingsWish,
}

/// `difato cluster seal`.
#[derive(Args)]
#[command(after_help = STEPS)]
pub struct SealArgs {
    /// The operator's folder, with the plan.
    #[arg(long, env = "DIFATO_DIR")]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) keys: KeysArg,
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
    /// The program that the plan names, unless this host has it already.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) guest: Option<PathBuf>,
    /// Get the state from the other servers. Give it only after one of them has switched.
    #[arg(long)]
    pub(crate) empty: bool,
    /// How long to wait for `difato cluster seal`.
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
`cluster plan`, `server switch`, `cluster seal` and `server finish`. See docs/tasks/new-keys.md.";
