//! The errors that stop a guard, the process that supervises a server. Each has a one-line message
//! and an exit code.
//!
//! Scripts rely on the codes to tell a mistake in the configuration, which a restart cannot cure,
//! from a failure of the system. So the codes must stay.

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
    /// The period of replacement is too short. Each server gets an equal part of it, in which its
    /// guest must restart.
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
    /// For `map_err`: turns a system error into "cannot `what`: ...".
    pub(crate) fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> GuardError {
        move |error| GuardError::System { what, source: error.into() }
    }

    /// Returns 2 for invalid usage or configuration, 1 for a system failure, and 127 for
    /// [`Self::CannotRun`].
    ///
    /// `CannotRun` arises in the guard's child. The guard sees only that child's code, and reports
    /// it as [`Self::NeverRan`], which is a mistake in the usage.
    pub fn exit_code(&self) -> u8 {
        match self {
            GuardError::System { .. } => 1,
            GuardError::CannotRun { .. } => CANNOT_RUN,
            _ => 2,
        }
    }
}
