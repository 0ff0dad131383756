//! The guest of the tests that need a faulty one. It takes the arguments of `difato guest-replica`,
//! and `DIFATO_FAULT` selects its fault.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use guard::process::exit_with_parent;
use nix::sys::signal::Signal;

fn main() -> Result<ExitCode> {
    let mut args = Vec::from_iter(env::args().skip(1));
    let Some(at) = args.iter().position(|it| it == "--supervised-by") else {
        return Ok(faulty_guest::program::launch_built_in());
    };
    // Only `difato` knows this flag. The tie to the parent outlasts the new start without it.
    args.remove(at);
    let parent = args.get(at).context("--supervised-by needs a process id")?.parse()?;
    args.remove(at);
    exit_with_parent(parent, Signal::SIGTERM)?;
    Err(Command::new(env::current_exe()?).args(args).exec().into())
}
