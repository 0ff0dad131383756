//! A guest of `bench relay`, and its relay: the hidden subcommand `relayed-guest`.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::{env, io};

use anyhow::Result;
use clap::Args;
use cluster_tools::supervisor::Program;
use guard::process::Process;
use guest_replica::Options;
use guest_replica::machine::plain;

/// `difato relayed-guest`.
#[derive(Args)]
pub struct RelayedGuestArgs {
    /// The cluster's folder.
    #[arg(long)]
    dir: PathBuf,
    /// The server id.
    #[arg(long)]
    id: u16,
    /// Be the relay. Standard input is the port.
    #[arg(long)]
    relay: bool,
}

pub(crate) fn program() -> Result<Program> {
    let (path, subcommand) = (env::current_exe()?, Some("relayed-guest"));
    Ok(Program { path, fault: None, standalone: false, subcommand })
}

/// Runs `difato relayed-guest`.
pub fn run(args: RelayedGuestArgs) -> Result<()> {
    let options = Options { dir: args.dir, id: args.id };
    if args.relay {
        return Ok(plain::run_relay(&options, io::stdin().as_fd().try_clone_to_owned()?.into())?);
    }
    let (port, relays) = UnixStream::pair()?;
    let mut command = Command::new(env::current_exe()?);
    command.args(env::args_os().skip(1)).arg("--relay").stdin(OwnedFd::from(relays));
    let _relay = Process::spawn(&mut command)?;
    drop(command);
    Ok(plain::run_guest(&options, port)?)
}
