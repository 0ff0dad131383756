//! `difato server run`: runs one server in the foreground. The crate `guard` does the work.

use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use guard::process::exit_with_parent;
use guard::{Level, ServerOptions, log_line, units};
use guest_replica::log;
use nix::sys::signal::Signal;
use shared_registers::cluster::{Cluster, Paths, Wall};

use crate::environment;
use crate::local::guest::find;

/// `difato server run`.
#[derive(Args)]
#[command(after_help = DETAILS)]
pub struct RunArgs {
    /// The server's folder.
    #[arg(long, env = environment::DIR)]
    dir: PathBuf,
    /// The server id [default: the only server whose keys are in the folder].
    #[arg(long, env = environment::ID)]
    id: Option<u16>,
    /// Run the guest without a wall. It can then read the host's keys.
    #[arg(long)]
    no_sandbox: bool,
    /// Run your own application as the guest, in a cluster that names no program (see
    /// docs/tasks/clients.md).
    #[arg(long, value_name = "PROGRAM")]
    guest: Option<PathBuf>,
    /// Run another program than the data was made with. It executes the latest requests again, and
    /// may come to other results than the clients were told. Give it for one start only.
    #[arg(long)]
    replay: bool,
    /// The guest's memory, such as 4GiB [default: 3/4 of the machine's].
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    memory: Option<u64>,
    /// The guest's disk, such as 20GiB [default: 3/4 of the free space].
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    disk: Option<u64>,
    /// Replace the guest once per PERIOD, or `off` (see `difato guard --help`) [default: 12h].
    #[arg(long, value_name = "PERIOD", value_parser = units::period)]
    rejuvenate: Option<Duration>,
    /// Exit when this parent process exits.
    #[arg(long, value_name = "PID", hide = true)]
    supervised_by: Option<i32>,
}

const DETAILS: &str = "\
The guest runs in the sandbox. DIR/server.toml may set another `wall`, and `memory`, `disk` and
`rejuvenate`. Flags override it. A process that exits is restarted. A guest is also replaced when it
is convicted of an invalid proposal, or oversteps its limits. The log goes to standard error.";

/// Runs `difato server run` until SIGTERM or SIGINT.
pub(super) fn run(args: &RunArgs) -> Result<()> {
    let stderr = io::stderr().as_fd().try_clone_to_owned().context("cannot share stderr")?;
    log::never_wait();
    if let Some(parent) = args.supervised_by {
        exit_with_parent(parent, Signal::SIGTERM)?;
    }
    let mut options = ServerOptions::default();
    (options.dir, options.id) = (args.dir.clone(), args.id);
    options.replay = args.replay;
    // The guard ignores the flag if the cluster names its program, and then the file may be gone.
    let is_named = Cluster::load(&Paths::new(&args.dir)).is_ok_and(|it| it.program().is_some());
    options.guest = match &args.guest {
        Some(name) if !is_named => Some(find(name)?),
        ignored => ignored.clone(),
    };
    let settings = &mut options.settings;
    settings.wall = args.no_sandbox.then_some(Wall::None);
    (settings.memory, settings.disk, settings.rejuvenate) =
        (args.memory, args.disk, args.rejuvenate);
    let this = std::env::current_exe().context("cannot find the path of this executable")?;
    let programs =
        ["host-agent", "guest-replica"].map(|role| vec![this.clone().into(), role.into()]);
    let mut log = |level: Level, line: &str| log::line(&log_line(level, line));
    Ok(guard::run_server(&options, programs, stderr, &mut log)?)
}
