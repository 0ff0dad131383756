//! `difato host-agent`, `difato guest-replica` and `difato guard`: run one process of one server.
//!
//! This module sets up logging and passes the arguments to the crate of the same name. Each of
//! those crates also builds a small standalone program.

pub(crate) mod args;

use std::io;
use std::os::fd::AsFd;

use anyhow::{Context, Result};
use cluster_tools::error::bad_input;
use guard::process::exit_with_parent;
use guest_replica::program::{self, ProgramError};
use guest_replica::{log, sandbox};
use host_agent::Level;
use nix::sys::signal::Signal;

use crate::role::args::{GuardArgs, GuardedArgs, GuestArgs, RoleArgs};

/// Runs `difato host-agent` until SIGTERM or SIGINT.
pub(crate) fn run_host_agent(args: RoleArgs) -> Result<()> {
    prepare(args.supervised_by)?;
    log::never_wait();
    let options = host_agent::Options { dir: args.dir, id: args.id };
    let mut log = |level, line: &str| match level {
        Level::Info => tracing::info!("{line}"),
        Level::Error => tracing::error!("{line}"),
    };
    let mut debug = |line: &str| tracing::debug!("{line}");
    let debug = tracing::enabled!(tracing::Level::DEBUG).then_some(&mut debug as _);
    Ok(host_agent::run(&options, &mut log, debug)?)
}

/// Runs `difato guest-replica`, which is the program `guest-replica`.
pub(crate) fn run_guest_replica(args: GuestArgs) -> Result<()> {
    prepare(args.supervised_by)?;
    let options = args.dir.zip(args.id).map(|(dir, id)| guest_replica::Options { dir, id });
    match (options, args.sandbox) {
        (Some(options), step @ Some(_)) => {
            Ok(sandbox::run(options, step).map_err(ProgramError::from)?)
        }
        (options, _) => Ok(program::run(options)?),
    }
}

/// Runs `difato guard` until SIGTERM or SIGINT.
pub(crate) fn run_guard(args: GuardArgs) -> Result<()> {
    log_to_stderr()?;
    let stderr = io::stderr().as_fd().try_clone_to_owned().context("cannot share stderr")?;
    log::never_wait();
    if let Some(parent) = args.supervised_by {
        exit_with_parent(parent, Signal::SIGTERM)?;
    }
    let GuardArgs { dir, id, rejuvenate, no_sandbox, command, .. } = args;
    let mut log = |level, line: &str| match level {
        guard::Level::Info => tracing::info!("{line}"),
        guard::Level::Warn => tracing::warn!("{line}"),
    };
    let options = guard::Options { dir, id, rejuvenate, no_sandbox, command };
    Ok(guard::run(&options, stderr, &mut log)?)
}

/// Runs the hidden `difato guarded`, with which a guard starts a process.
pub(crate) fn run_guarded(args: &GuardedArgs) -> Result<()> {
    Err(guard::become_command(args.guard, args.tie, &args.command).into())
}

fn prepare(supervised_by: Option<i32>) -> Result<()> {
    if let Some(parent) = supervised_by {
        exit_with_parent(parent, Signal::SIGTERM)?;
    }
    log_to_stderr()
}

/// Sends the log to stderr. Lines that would block are dropped.
fn log_to_stderr() -> Result<()> {
    log::start().map_err(|error| bad_input(error.to_string()))
}
