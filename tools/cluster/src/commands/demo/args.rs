//! Arguments of `difato demo`.

use std::path::PathBuf;

use clap::Args;
use guest_replica::sandbox::Step;
use shared_registers::cluster::Wall;

use crate::commands::init::args::{MAX_F, WallName};
use crate::local::load::args::Measure;

/// `difato demo`.
#[derive(Args)]
pub struct DemoArgs {
    /// How many faulty servers to tolerate. The cluster has 2F+1 servers.
    #[arg(long, value_name = "F", default_value_t = 1,
          value_parser = clap::value_parser!(u16).range(1..=MAX_F))]
    pub(crate) f: u16,
    /// How each guest is isolated from its host. Without KVM, `vm` falls back to the emulator.
    #[arg(long, value_enum, default_value_t, conflicts_with = "web")]
    wall: WallName,
    /// Run the guests without a wall, for a kernel that has no sandbox.
    #[arg(long, conflicts_with = "wall")]
    no_sandbox: bool,
    /// What is measured.
    #[command(flatten)]
    pub(crate) measure: Measure,
    /// How it is shown.
    #[command(flatten)]
    pub(crate) output: DemoOutput,
}

impl DemoArgs {
    pub(crate) fn wall(&self) -> Wall {
        if self.no_sandbox { Wall::None } else { self.wall.into() }
    }
}

/// How `difato demo` shows its cluster.
#[derive(Args)]
pub(crate) struct DemoOutput {
    /// Run until Ctrl-C, and serve a page with buttons that kill, pause and corrupt guests.
    #[arg(long, conflicts_with_all = ["requests", "payloads"])]
    pub(crate) web: bool,
    /// Where to serve the page, on loopback: HOST:PORT or PORT. Port 0 is any free port.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0", requires = "web")]
    pub(crate) listen: String,
    /// Print only the results as JSON; with --web, the URL.
    #[arg(long)]
    pub(crate) json: bool,
}

/// `difato demo-liar`. It reads no variables.
#[derive(Args)]
pub struct LiarArgs {
    /// The folder of the demo's cluster.
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// The server id.
    #[arg(long)]
    pub(crate) id: u16,
    /// Set by the guard.
    #[arg(long, value_name = "STEP")]
    pub(crate) sandbox: Option<Step>,
}
