//! The errors that stop a guard, each with a one-line message and an exit code.

use std::io;
use std::time::Duration;

use humantime::format_duration;
use shared_registers::cluster::ConfigError;

use crate::limits::MIN_TURN;

/// The exit code that shells use for a command that cannot be run.
pub(crate) const CANNOT_RUN: u8 = 127;

/// Why a guard stops, or why the guest's command does not start.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// `cluster.toml` is missing or wrong, or has no such server.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Turns would be too short.
    #[error(
        "--rejuvenate {} is too short for {servers} servers; it must be at least {}",
        format_duration(*period),
        format_duration(MIN_TURN * *servers)
    )]
    Period {
        /// The requested period.
        period: Duration,
        /// The number of servers that share the period.
        servers: u32,
    },
    /// The command is missing or cannot be run. The child process has printed the reason.
    #[error("cannot run the guest command {program}; see the error above")]
    NeverRan {
        /// The command's program.
        program: String,
    },
    /// The child process cannot execute the command.
    #[error("cannot run {program}: {source}")]
    CannotRun {
        /// The command's program.
        program: String,
        /// The system error.
        source: io::Error,
    },
    /// The parent of the guest's process is not the guard.
    #[error("the parent process is not the guard (pid {0}); only a guard may run `guarded`")]
    Parent(i32),
    /// An essential system call failed.
    #[error("cannot {what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The system error.
        source: io::Error,
    },
}

impl GuardError {
    pub(crate) fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> GuardError {
        move |error| GuardError::System { what, source: error.into() }
    }

    /// Returns 2 for invalid usage or configuration, 1 for a system failure, and 127 for
    /// [`Self::CannotRun`].
    pub fn exit_code(&self) -> u8 {
        match self {
            GuardError::System { .. } => 1,
            GuardError::CannotRun { .. } => CANNOT_RUN,
            _ => 2,
        }
    }
}
