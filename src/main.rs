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
//! | [`watchdog`] | the hidden `watchdog` and `watched` |
//! | [`mod@bench`] | `bench`, and the hidden `floor-node` |
//! | [`demo`] | `demo` |
//!
//! Shared modules: [`cli`] (arguments), [`exit`] (exit codes), [`output`] (stdout and stderr),
//! [`health`] (whether a cluster can order), [`outages`] and [`lost`] (warnings), [`escape`]
//! (payloads as text), [`regular`] (opening and syncing files), [`registers`] (a host's read file),
//! [`session`] (client set-up) and [`supervisor`] (child processes).

#![forbid(unsafe_code)]

mod bench;
mod cli;
mod coordinate;
mod demo;
mod escape;
mod exit;
mod health;
mod init;
mod listen;
mod lost;
mod outages;
mod output;
mod registers;
mod regular;
mod retire;
mod role;
mod send;
mod session;
mod status;
mod supervisor;
mod up;
mod watchdog;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use crate::cli::{Cli, ClusterCommand, Command};

// A deployed build must not contain deliberately broken rules (see `shared_registers::canary`).
const _: () = assert!(!shared_registers::canary::BUILT_IN, "`canaries` is for the simulator alone");

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return exit::report_usage(&error),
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
        Command::Retire(args) => retire::run(&args),
        Command::Demo(args) => demo::run(args),
        Command::FloorNode(args) => bench::floor_node::run(args),
    }
}
