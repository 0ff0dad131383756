//! The `difato` command. It parses the arguments, runs a subcommand, and returns an exit code.
//!
//! Every process and tool is a subcommand. So the command starts child processes by running its own
//! executable, and always finds them.
//!
//! | where | subcommands |
//! |---|---|
//! | [`cluster_tools`] | `cluster`, `status`, `backup`, `demo`, and others for a whole cluster |
//! | [`coordinate_tools`] | `lock`, `get`, `put`, and the others of the coordination service |
//! | `benchmarks` | `bench` |
//! | [`role`] | `host-agent`, `guest-replica`, `guard` |
//! | `team_chat`, `rival` | `chat`, `rival` |
//! | [`manual`] | `completions`, `man` |
//!
//! [`cli`] parses the command line, and [`exit`] picks the exit code.

#![forbid(unsafe_code)]

mod cli;
mod exit;
mod manual;
#[cfg(feature = "rivals")]
mod rival;
mod role;
#[cfg(feature = "chat")]
mod team_chat;

use std::process::ExitCode;

use anyhow::Result;
use cluster_tools::server::args::ServerCommand;
use cluster_tools::{
    backup, demo, finish_upgrade, generation, init, listen, members, monitor, output, retire, send,
    server, status, trial_boot, up,
};
use coordinate_tools::args::CoordinateCommand;
use coordinate_tools::{databases, put_back, watchdog};
use guest_replica::log;

use crate::cli::{ClusterCommand, Command};

// A deployed build must not contain deliberately broken rules (see `shared_registers::canary`).
const _: () = assert!(!shared_registers::canary::BUILT_IN, "`canaries` is for the simulator alone");

fn main() -> ExitCode {
    backup::use_decoders(output::eprint);
    let cli = match cli::usage::parse() {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    // A server process must exit even if its stderr is blocked.
    let eprint =
        if is_server_process(&cli.command) { output::eprint_nonblocking } else { output::eprint };
    // These clients log the ids of their requests. A front end starts its log by etcd's settings.
    let logs_requests = match &cli.command {
        Command::Coordinate(command) => !matches!(command, CoordinateCommand::Etcd(_)),
        command => matches!(command, Command::Send(_)),
    };
    if logs_requests && let Ok(level) = log::chosen_level() {
        log::start_for_client(level);
    }
    match run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::report(&error, eprint),
    }
}

fn is_server_process(command: &Command) -> bool {
    use Command::{Cluster, Guard, Guarded, GuestReplica, HostAgent, Server};
    matches!(
        command,
        Cluster(ClusterCommand::Up(_))
            | Server(ServerCommand::Run(_))
            | HostAgent(_)
            | GuestReplica(_)
            | Guard(_)
            | Guarded(_)
    )
}

fn run(command: Command) -> Result<()> {
    match command {
        Command::Cluster(ClusterCommand::Init(args)) => init::run(args),
        Command::Cluster(ClusterCommand::Up(args)) => up::run(args),
        Command::Cluster(ClusterCommand::Change(args) | ClusterCommand::Restore(args)) => {
            generation::change::run(&args)
        }
        Command::Cluster(ClusterCommand::SaveKeys(args)) => cluster_tools::save_keys::run(&args),
        Command::Cluster(ClusterCommand::RestoreKeys(args)) => {
            cluster_tools::restore_keys::run(&args)
        }
        Command::Cluster(ClusterCommand::ReplaceKeys(args)) => {
            cluster_tools::replace_keys::run(&args)
        }
        Command::Cluster(ClusterCommand::Backups(args)) => cluster_tools::daily_backups::run(&args),
        Command::Cluster(ClusterCommand::FinishUpgrade(args)) => finish_upgrade::run(&args),
        Command::Cluster(ClusterCommand::Fit(args)) => cluster_tools::fit::run(&args),
        Command::Cluster(ClusterCommand::Plan(args)) => generation::planning::run(&args),
        Command::Cluster(ClusterCommand::Seal(args)) => generation::sealing::run(&args),
        Command::Coordinate(command) => coordinate_tools::run(command),
        Command::PutBack(args) => put_back::run(&args),
        #[cfg(feature = "chat")]
        Command::Chat(args) => team_chat::run(&args),
        Command::Coordinator(args) => databases::run(&args),
        Command::Watchdog(args) => watchdog::process::run(&args),
        Command::Watched(args) => watchdog::process::become_command(&args),
        Command::HostAgent(args) => role::run_host_agent(args),
        Command::GuestReplica(args) => role::run_guest_replica(args),
        Command::Guard(args) => role::run_guard(args),
        Command::Guarded(args) => role::run_guarded(&args),
        Command::Send(args) => send::run(args),
        Command::Listen(args) => listen::run(args),
        #[cfg(feature = "bench")]
        Command::Bench(args) => benchmarks::run(args),
        Command::Status(args) => status::run(args),
        Command::Exporter(args) => monitor::exporter::run(&args),
        Command::Dashboard(args) => monitor::dashboard::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => backup::restore::run(&args),
        Command::Server(command) => server::run(&command),
        Command::Client(command) => members::run(command),
        Command::Migrate(args) => cluster_tools::migrate::run(&args),
        Command::Retire(args) => retire::run(&args),
        Command::Demo(args) => demo::run(args),
        Command::DemoLiar(args) => demo::liar::run(args),
        Command::TrialBoot(args) => trial_boot::run(&args),
        Command::Completions(args) => manual::print_completions(&args),
        Command::Man(args) => manual::write_man_pages(&args),
        #[cfg(feature = "rivals")]
        Command::Rival(options) => rival::run(&options),
        #[cfg(feature = "rivals")]
        Command::RivalServer => rival::serve(),
        #[cfg(feature = "bench")]
        Command::FloorNode(args) => benchmarks::floor_node::run(args),
        #[cfg(feature = "bench")]
        Command::RelayedGuest(args) => benchmarks::relayed_guest::run(args),
    }
}
