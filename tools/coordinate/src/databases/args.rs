//! Arguments of `difato coordinator`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use cluster_tools::environment;
use cluster_tools::units::time;
use coordination_client::DEFAULT_SPACE;
use coordinator::ReplicaId;
use coordinator::limits::MAX_ID_BYTES;

/// `difato coordinator`.
#[derive(Args)]
#[command(after_help = PROTOCOL)]
pub struct CoordinatorArgs {
    /// The name of the database. It is the same for all its replicas.
    #[arg(value_parser = name)]
    pub(crate) name: String,
    /// Catches a command that is not preceded by `--`.
    #[arg(hide = true, num_args = 1, value_name = "COMMAND", value_parser = misplaced)]
    _misplaced: Vec<String>,
    /// The replica and its arguments, after `--`. No shell interprets them.
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
    /// Listen on this Unix socket for the replica, instead of using standard input and output.
    #[arg(long, value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,
    /// The running replica that the watchdog kills [default: whoever connects to --socket].
    #[arg(long, conflicts_with = "command", value_parser = clap::value_parser!(i32).range(2..))]
    pub(crate) pid: Option<i32>,
    /// Kill nothing. A replica that hangs, or whose coordinator hangs, can then be a second writer.
    #[arg(long, conflicts_with_all = ["command", "pid"])]
    pub(crate) no_watchdog: bool,
    /// The lease's time to live: how long a machine that died blocks writes [default: 10s].
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) ttl: Option<Duration>,
    /// Before MAKEWRITER, run `PROGRAM OLD` with the previous writer's id until it succeeds.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) fence: Option<PathBuf>,
    /// Kill the fence program after this time, and run it again.
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "60s")]
    pub(crate) fence_timeout: Duration,
    /// All replicas use the same storage, so one that was away may become the writer.
    #[arg(long, requires = "fence")]
    pub(crate) shared_storage: bool,
    /// The cluster's folder.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The client id [default: the lowest id above 0 with a key file here, preferably an unused
    /// one].
    #[arg(long, value_name = "C", env = environment::CLIENT)]
    pub(crate) client: Option<u32>,
    /// The space.
    #[arg(long, value_name = "NAME", env = environment::SPACE, default_value = DEFAULT_SPACE)]
    pub(crate) space: String,
    /// Log events on standard error as one JSON object per line.
    #[arg(long)]
    pub(crate) json: bool,
}

fn name(text: &str) -> Result<String, String> {
    let word = text.parse::<ReplicaId>().map(|_| text.into());
    word.map_err(|_| format!("expected one printable word of up to {MAX_ID_BYTES} bytes"))
}

fn misplaced(_: &str) -> Result<String, &'static str> {
    Err("put -- between the name of the database and the command")
}

const PROTOCOL: &str = "\
Example: difato coordinator --dir c shop -- ./replica

The replica writes `BOOTED ID`, and then reads these lines:
  MAKECOPIER         it is a copier
  MAKEWRITER ID...   it is the writer, and every write must reach these copiers
  BOOTED ID          the writer brings ID up to date, and answers `ACK`
  FAILED ID          the writer goes on without ID

The lines use the standard input and output of COMMAND, or those of the coordinator if there is no
COMMAND, or --socket. When the connection closes, the replica must stop.
See docs/tasks/databases.md.

The exit code is that of a COMMAND that exits, 75 if the lease was lost, and 2 for bad input.";
