//! The command line. `clap` parses the arguments into a [`Cli`]. The doc comments on the items
//! below are the text of `--help`.

pub(crate) mod backup;
mod bench;
mod client;
mod cluster;
pub(crate) mod coordinate;
pub(crate) mod coordinator;
pub(crate) mod environment;
pub(crate) mod etcd;
pub(crate) mod lock;
pub(crate) mod manual;
pub(crate) mod members;
pub(crate) mod monitor;
pub(crate) mod server;
pub(crate) mod spaces;
mod status;
pub(crate) mod usage;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use guest_replica::VERSION;

pub(crate) use self::bench::{BenchArgs, FaultyServers, Figures, Measure};
pub(crate) use self::client::{From, ListenArgs, SendArgs, Unanswered};
pub(crate) use self::cluster::{ApplicationName, ClusterCommand, InitArgs, MAX_F, UpArgs};
pub(crate) use self::status::StatusArgs;
use crate::bench::payload::Shape;

/// Puts clients' messages into one order on 2f+1 servers, even if f of them are compromised.
#[derive(Parser)]
#[command(name = "difato", version = VERSION, after_help = environment::HELP)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Create a cluster, or run one on this machine.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Add, revoke, rotate or list clients, without a restart.
    #[command(subcommand)]
    Client(members::ClientCommand),
    #[command(flatten)]
    Coordinate(coordinate::CoordinateCommand),
    /// Chat with your team; the servers can neither read, forge nor reorder messages.
    Chat(chat::Arguments),
    /// Tell one replica of a database whether it writes or copies.
    Coordinator(coordinator::CoordinatorArgs),
    /// The process that stops the command of `difato lock` or `difato coordinator` in time.
    #[command(hide = true)]
    Watchdog(WatchdogArgs),
    /// The command, as the watchdog runs it.
    #[command(hide = true)]
    Watched(GuardedArgs),
    /// Run the trusted process of one server.
    HostAgent(RoleArgs),
    /// Run the guest process of one server.
    GuestReplica(GuestArgs),
    /// Send messages, and print the order number and the reply of each.
    Send(SendArgs),
    /// Print the ordered messages.
    Listen(ListenArgs),
    /// Measure latency and throughput.
    Bench(BenchArgs),
    /// Show the state of every server, and whether the cluster can order requests.
    Status(StatusArgs),
    /// Serve the status of all servers to Prometheus, with /healthz and /readyz.
    Exporter(monitor::ExporterArgs),
    /// Show the cluster live on a web page, on loopback.
    Dashboard(monitor::DashboardArgs),
    /// Run the guest of one server, and replace it with a clean one when due.
    Guard(GuardArgs),
    /// The guest's command, as the guard runs it.
    #[command(hide = true)]
    Guarded(GuardedArgs),
    /// Mark a server as permanently gone, so that the others do not wait for it.
    Retire(RetireArgs),
    /// Change where a server runs.
    #[command(subcommand)]
    Server(server::ServerCommand),
    /// Save the state of a whole cluster in one file.
    Backup(backup::BackupArgs),
    /// Create a new cluster from a backup.
    Restore(backup::RestoreArgs),
    /// Start a temporary cluster, measure it, and kill its sequencer to show failover.
    Demo(DemoArgs),
    /// Run another protocol, Streamlet or BFT2F, as processes on this machine.
    Rival(rivals::demo::DemoOptions),
    /// One server of `difato rival` or `difato bench --rivals`.
    #[command(hide = true)]
    RivalServer,
    /// Print the completion script for a shell.
    Completions(manual::CompletionsArgs),
    /// Write the man pages into a folder.
    Man(manual::ManArgs),
    /// One process of the ring that `bench --floor` measures.
    #[command(hide = true)]
    FloorNode(FloorNodeArgs),
}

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
    #[arg(long, value_name = "PERIOD", value_parser = humantime::parse_duration)]
    pub(crate) rejuvenate: Option<Duration>,
    /// Exit when this parent process exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) supervised_by: Option<i32>,
    /// The command that runs the guest from a clean image, such as vm/run-guest and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

const TURNS: &str = "\
The servers take turns by the time of day, and each turn is an equal part of PERIOD. All servers
must use the same PERIOD, and their clocks must differ by less than half a turn.

A guest is replaced in the first half of its turn, once at most f-1 other servers are inactive.
Retired servers are not counted. A server is active if all of this is true:
  - It has written a record since the middle of the previous turn.
  - It was not silent for 10 s while f+1 others wrote.
  - Its host is connected.

An idle cluster writes no records, so no guest is replaced, whatever PERIOD is. One request from
any client in each half turn, PERIOD / (4f+2), is enough. If a guest is down but its host is up,
the guard notices only at the next request. See docs/virtual-machines.md.

A guest is replaced at once if f+1 servers report that it made an invalid proposal as sequencer.
A guest that exits is restarted.";

/// `difato watchdog`.
#[derive(Args)]
pub(crate) struct WatchdogArgs {
    /// The descriptor of the pipe with the instructions.
    pub(crate) input: i32,
    /// The descriptor of the pipe for the result.
    pub(crate) output: i32,
    /// The command.
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
}

/// `difato guarded` and `difato watched`.
#[derive(Args)]
pub(crate) struct GuardedArgs {
    /// Exit when this guard process exits.
    #[arg(long, value_name = "PID")]
    pub(crate) guard: i32,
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
    /// Exit when this parent process exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) supervised_by: Option<i32>,
}

/// `difato retire`.
#[derive(Args)]
#[command(after_help = COMING_BACK)]
pub(crate) struct RetireArgs {
    /// The cluster's folder. If the servers are on several machines, run the command on each.
    #[arg(long, env = environment::DIR)]
    pub(crate) dir: PathBuf,
    /// The id of the server to retire.
    #[arg(long)]
    pub(crate) id: u16,
    /// Print the result as a JSON object.
    #[arg(long)]
    pub(crate) json: bool,
}

const COMING_BACK: &str = "\
The other servers ignore a retired server, and do not wait for it during recovery. To bring it back,
remove its folder DIR/registers/ID and start it while all other servers are running.";

/// `difato demo`.
#[derive(Args)]
pub(crate) struct DemoArgs {
    /// How many faulty servers to tolerate. The cluster has 2F+1 servers.
    #[arg(long, value_name = "F", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=MAX_F))]
    pub(crate) f: u16,
    /// What is measured.
    #[command(flatten)]
    pub(crate) measure: Measure,
    /// How it is shown.
    #[command(flatten)]
    pub(crate) output: monitor::DemoOutput,
}

/// `difato floor-node`.
#[derive(Args)]
pub(crate) struct FloorNodeArgs {
    /// The index of this process in the ring. Node 0 starts the rounds.
    #[arg(long)]
    pub(crate) node: usize,
    /// The request and reply sizes to imitate.
    #[arg(long)]
    pub(crate) shape: Shape,
    /// The number of servers to imitate.
    #[arg(long)]
    pub(crate) servers: usize,
    /// The number of timed rounds.
    #[arg(long)]
    pub(crate) rounds: u64,
    /// The folder of the shared memory files.
    #[arg(long)]
    pub(crate) folder: PathBuf,
    /// Exit when this parent process exits.
    #[arg(long, value_name = "PID")]
    pub(crate) supervised_by: i32,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_and_flag_of_937869b_is_accepted() {
        let mut root = Cli::command();
        root.build();
        let released = include_str!("../tests/released/flags-937869b.tsv");
        for (words, flags) in released.lines().map(|line| line.split_once('\t').unwrap()) {
            let command = words.split(' ').try_fold(&root, |at, word| at.find_subcommand(word));
            let command = command.unwrap_or_else(|| panic!("`difato {words}` is gone"));
            for flag in flags.split_whitespace() {
                let mut known = command.get_arguments().filter_map(clap::Arg::get_long);
                assert!(known.any(|long| long == &flag[2..]), "`difato {words} {flag}` is gone");
            }
        }
    }
}
