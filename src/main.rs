//! The `difato` command. It parses the arguments, runs a subcommand, and returns an exit code.
//!
//! Every process and tool is a subcommand. So the command starts child processes by running its own
//! executable, and always finds them.
//!
//! | module | subcommand |
//! |---|---|
//! | [`init`], [`up`] | `cluster init`, `cluster up` |
//! | [`role`] | `host-agent`, `guest-replica`, `guard`, and the hidden `guarded` |
//! | [`send`], [`listen`], [`status`], [`retire`] | the subcommands of the same names |
//! | [`coordinate`] | `lock`, `get`, `put` and the other commands of the coordination service |
//! | [`team_chat`] | `chat` |
//! | [`databases`] | `coordinator` |
//! | [`watchdog`] | the hidden `watchdog` and `watched` |
//! | [`mod@bench`] | `bench`, and the hidden `floor-node` |
//! | [`monitor`] | `exporter`, `dashboard` |
//! | [`backup`], [`server`] | `backup`, `restore`, `server move` |
//! | [`members`] | `client` |
//! | [`rival`] | `rival`, and the hidden `rival-server` |
//! | [`demo`] | `demo` |
//! | [`manual`] | `completions`, `man` |
//!
//! Shared modules: [`cli`] (arguments), [`exit`] (exit codes), [`output`] (stdout and stderr),
//! [`health`] (whether a cluster can order), [`outages`] and [`lost`] (warnings), [`escape`]
//! (payloads as text), [`regular`] (opening and syncing files), [`registers`] (a host's read file),
//! [`session`] (client set-up), [`shell`] (quoting) and [`supervisor`] (child processes).

#![forbid(unsafe_code)]

mod backup;
mod bench;
mod cli;
mod cluster_text;
mod coordinate;
mod databases;
mod demo;
mod error;
mod exit;
mod health;
mod init;
mod listen;
mod lost;
mod manual;
mod members;
mod monitor;
mod outages;
mod output;
mod registers;
mod regular;
mod retire;
mod rival;
mod role;
mod send;
mod server;
mod session;
mod shell;
mod status;
mod supervisor;
mod table;
mod team_chat;
mod up;
mod watchdog;

use std::process::ExitCode;

use anyhow::Result;
use coordination_client::escape;

use crate::cli::{ClusterCommand, Command};

// A deployed build must not contain deliberately broken rules (see `shared_registers::canary`).
const _: () = assert!(!shared_registers::canary::BUILT_IN, "`canaries` is for the simulator alone");

fn main() -> ExitCode {
    let cli = match cli::usage::parse() {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    // A server process must exit even if its stderr is blocked.
    let eprint =
        if is_server_process(&cli.command) { output::eprint_nonblocking } else { output::eprint };
    match run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::report(&error, eprint),
    }
}

fn is_server_process(command: &Command) -> bool {
    use Command::{Cluster, Guard, Guarded, GuestReplica, HostAgent};
    matches!(
        command,
        Cluster(ClusterCommand::Up(_)) | HostAgent(_) | GuestReplica(_) | Guard(_) | Guarded(_)
    )
}

fn run(command: Command) -> Result<()> {
    match command {
        Command::Cluster(ClusterCommand::Init(args)) => init::run(args),
        Command::Cluster(ClusterCommand::Up(args)) => up::run(args),
        Command::Coordinate(command) => coordinate::run(command),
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
        Command::Bench(args) => bench::run(args),
        Command::Status(args) => status::run(args),
        Command::Exporter(args) => monitor::exporter::run(&args),
        Command::Dashboard(args) => monitor::dashboard::run(&args),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => backup::restore::run(&args),
        Command::Server(command) => server::run(&command),
        Command::Client(command) => members::run(command),
        Command::Retire(args) => retire::run(&args),
        Command::Demo(args) => demo::run(args),
        Command::Completions(args) => manual::print_completions(&args),
        Command::Man(args) => manual::write_man_pages(&args),
        Command::Rival(options) => rival::run(&options),
        Command::RivalServer => rival::serve(),
        Command::FloorNode(args) => bench::floor_node::run(args),
    }
}
