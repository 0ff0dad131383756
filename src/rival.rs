//! `difato rival`: connects the crate `rivals` to this command's output and exit codes.

use anyhow::Result;
use cluster_tools::error::bad_input;
use cluster_tools::output;
use rivals::demo::{self, DemoOptions, Line};
use rivals::processes::{self, Launcher, RunError, SERVER_SUBCOMMAND};

/// Runs `difato rival`.
pub(crate) fn run(options: &DemoOptions) -> Result<()> {
    let mut show = |line: Line| {
        output::print(&if options.json { output::json_line(&line.json) } else { line.text })
    };
    demo::run(options, &Launcher::new(SERVER_SUBCOMMAND)?, &mut show).map_err(classify)
}

/// Runs `difato rival-server`.
pub(crate) fn serve() -> Result<()> {
    processes::serve().map_err(|error| classify(error.into()))
}

fn classify(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<RunError>() {
        Some(RunError::BadOptions(why)) => bad_input(why),
        _ => error,
    }
}
