//! Servers as processes on this machine, connected over loopback TCP.
//!
//! The parent process starts them, runs the clients and injects faults. It directs no epoch and
//! carries no message between servers. A server's standard input is a socket to the parent. It gets
//! its keys there, and exits when that socket closes.

pub(crate) mod cluster;
mod control;
mod disk;
mod link;
mod node;
mod sockets;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{SystemTime, UNIX_EPOCH};

use shared_registers::codec::Malformed;
use shared_registers::ids::Micros;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

pub use self::node::serve;
use crate::client::SubmitError;

/// The hidden subcommand of `difato` that calls [`serve`].
pub const SERVER_SUBCOMMAND: &str = "rival-server";

/// Why a run of real processes failed.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The options contradict each other or exceed a limit.
    #[error("{0}")]
    BadOptions(String),
    /// The servers did not do what they should.
    #[error("{0}")]
    Failed(String),
    /// A signal ended the run.
    #[error("interrupted; all processes are stopped")]
    Interrupted,
    /// A socket, a file or a process failed.
    #[error("cannot run the servers: {0}")]
    Io(#[from] io::Error),
    /// A server's log or a frame between parent and server cannot be decoded.
    #[error("a server's log or its instructions are damaged; run the command again")]
    Damaged(#[from] Malformed),
    /// A client did not take a request.
    #[error(transparent)]
    Submit(#[from] SubmitError),
}

/// How servers are started, and whether the user wants them stopped.
#[derive(Clone)]
pub struct Launcher {
    program: PathBuf,
    subcommand: &'static str,
    interrupted: Arc<AtomicBool>,
}

impl Launcher {
    /// Servers run this executable with `subcommand`, which must call [`serve`]. From now on
    /// SIGINT, SIGTERM and SIGHUP end a run with [`RunError::Interrupted`].
    pub fn new(subcommand: &'static str) -> Result<Launcher, RunError> {
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, interrupted.clone())?;
        }
        Ok(Launcher { program: std::env::current_exe()?, subcommand, interrupted })
    }
}

/// The clock of this machine.
pub(crate) fn now() -> Micros {
    Micros(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64)
}
