//! Arguments of `difato host-agent`, `difato guest-replica` and `difato guard`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use cluster_tools::environment;
use guard::launch::Tie;
use guest_replica::sandbox::Step;

/// `difato host-agent`.
#[derive(Args)]
pub(crate) struct RoleArgs {
    /// The cluster's folder.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The server id.
    #[arg(long, env = environment::ID)]
    pub(crate) id: u16,
    /// Exit when this parent process exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) supervised_by: Option<i32>,
}

/// `difato guard`.
#[derive(Args)]
#[command(after_help = TURNS)]
pub(crate) struct GuardArgs {
    /// The cluster's folder.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The server id.
    #[arg(long, env = environment::ID)]
    pub(crate) id: u16,
    /// Replace the guest once per PERIOD (such as 90s, 30m, 12h, 1d), in this server's turn
    /// [default: only when it is convicted of an invalid proposal].
    #[arg(long, value_name = "PERIOD", value_parser = guard::units::period)]
    pub(crate) rejuvenate: Option<Duration>,
    /// Run another COMMAND than vm/run-guest. Unless that command has a wall of its own, the guest
    /// can read the host's keys.
    #[arg(long)]
    pub(crate) no_sandbox: bool,
    /// Exit when this parent process exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) supervised_by: Option<i32>,
    /// The command that runs the guest from a clean image, such as vm/run-guest and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

const TURNS: &str = "\
The servers take turns by the time of day, and each turn is an equal part of PERIOD. All servers
must use the same PERIOD, and their clocks must differ by less than half a turn. A turn below 3
minutes gets a warning, because the keys of a replaced guest stay valid for 90 seconds.

A guest is replaced in the first half of its turn, once at most f-1 other servers are inactive.
Retired servers are not counted. A server is active if all of this is true:
  - It has written a record since the middle of the previous turn.
  - It was not silent for 10 s while f+1 others wrote.
  - Its host is connected.

The guests of an idle cluster write a record every half turn. COMMAND gets this time in the variable
DIFATO_TICK_MS, and must pass it on to the guest. See docs/tasks/virtual-machines.md.

A guest is replaced at once if f+1 servers report that it made an invalid proposal as sequencer.
A guest that exits is restarted.";

/// `difato guarded`.
#[derive(Args)]
pub(crate) struct GuardedArgs {
    /// Exit when this guard process exits.
    #[arg(long, value_name = "PID")]
    pub(crate) guard: i32,
    /// How the command is bound to the guard.
    #[arg(long, default_value_t)]
    pub(crate) tie: Tie,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// `difato guest-replica`.
#[derive(Args)]
pub(crate) struct GuestArgs {
    /// The cluster's folder.
    #[arg(long, required_unless_present = "vm", env = environment::DIR)]
    pub(crate) dir: Option<PathBuf>,
    /// The server id.
    #[arg(long, required_unless_present = "vm", env = environment::ID)]
    pub(crate) id: Option<u16>,
    /// Run as the init process of a virtual machine. The host supplies all settings (see `vm/`).
    #[arg(long, conflicts_with_all = ["dir", "id", "supervised_by"])]
    pub(crate) vm: bool,
    /// Lock this process into the sandbox. Only a guard gives this.
    #[arg(long, value_name = "STEP", hide = true, conflicts_with = "vm")]
    pub(crate) sandbox: Option<Step>,
    /// Exit when this parent process exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) supervised_by: Option<i32>,
}
