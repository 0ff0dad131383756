//! The errors that stop a host agent, the trusted process of a server.
//!
//! The agent stops only for what an operator must fix. Bad input from its guest or the network is
//! counted and dropped, and never appears here. Each message is shown to the operator as it is, so
//! it must say what happened, where, and what to do.
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use shared_registers::cluster::ConfigError;
use shared_registers::host_side::ReopenError;
use shared_registers::ids::ServerId;

/// Why a host agent cannot run. Each message says what happened, where, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// `cluster.toml` or the key file is missing or wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The key file belongs to another cluster or server.
    #[error(
        "the key file {} does not match cluster.toml: {why}; use files from the same run of \
         `difato cluster init`",
        path.display()
    )]
    Keys {
        /// The key file.
        path: PathBuf,
        /// What is missing.
        why: String,
    },
    /// Another agent has locked the register files.
    #[error(
        "another host agent of server {id} is running on {}; stop it first",
        folder.display()
    )]
    Running {
        /// The server.
        id: ServerId,
        /// Where the registers are.
        folder: PathBuf,
    },
    /// A file or folder cannot be used.
    #[error("cannot use {}: {error}; fix the cause and start again", path.display())]
    File {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// A register file belongs to another server, cluster, version or configuration.
    #[error(
        "the register file {} {why}; it was not changed; start the release of DifATo that wrote \
         it, with the original cluster.toml",
        path.display()
    )]
    Registers {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: ReopenError,
    },
    /// The server was retired, or now runs with other files (R6), or an earlier start has found its
    /// files outdated (R13). The advice never says to delete them: several servers may print it at
    /// once, and their folders may hold the only copies of answered requests.
    #[error(
        "server {id} was retired or now runs with other files, or {} is an outdated copy; to bring \
         the server back, move that folder aside and start the server again; it recovers as soon \
         as all other hosts run; keep the folder, which may hold answered requests that they lack",
        folder.display()
    )]
    Over {
        /// The server.
        id: ServerId,
        /// Where its registers are.
        folder: PathBuf,
    },
    /// The trusted address cannot be bound.
    #[error(
        "host agent {id} cannot listen on {address} (server {id}'s trusted address in {}): \
         {error}; set another address in that file",
        path.display()
    )]
    Listen {
        /// The server.
        id: ServerId,
        /// The address.
        address: SocketAddr,
        /// `cluster.toml`.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// A system call failed.
    #[error("host agent cannot continue: {what} failed: {error}")]
    System {
        /// The operation.
        what: &'static str,
        /// The operating system's error.
        error: io::Error,
    },
}

impl AgentError {
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> AgentError + use<> {
        let path = path.to_owned();
        |error| AgentError::File { path, error }
    }

    pub(crate) fn registers(path: &Path, why: ReopenError) -> AgentError {
        AgentError::Registers { path: path.to_owned(), why }
    }
}

pub(super) fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> AgentError {
    move |error| AgentError::System { what, error: error.into() }
}
