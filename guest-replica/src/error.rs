//! The errors that stop a guest process. Each message says what happened, where, and what to do.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use shared_registers::cluster::{ConfigError, names};
use shared_registers::ids::ServerId;
use shared_registers::layout::LayoutError;

/// Why a guest process stops. `Debug` prints the same text as `Display`, because an error returned
/// from `main` is printed with `Debug`.
#[derive(thiserror::Error)]
pub enum GuestError {
    /// `cluster.toml` or the key file is invalid, or the state belongs to another application.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The key file belongs to another cluster.
    #[error(
        "the key file {path} does not match cluster.toml: {why}; restore both files from the same \
         run of `difato cluster init`"
    )]
    Keys {
        /// The key file.
        path: PathBuf,
        /// Which keys are missing or unexpected.
        why: String,
    },
    /// The application's name is unknown.
    #[error(
        "unknown application = {name:?} in {path}; use \"log\", \"echo-sized\", \"kv\" or \
         \"coordination\""
    )]
    Application {
        /// The name.
        name: String,
        /// `cluster.toml`.
        path: PathBuf,
    },
    /// The payload address cannot be listened on.
    #[error(
        "cannot listen on {}, server {server}'s payload address in {path}: {source}; free the \
         address or change it there",
        names::to_text(address)
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The server that the address belongs to.
        server: ServerId,
        /// `cluster.toml`.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// A register file cannot be opened or mapped.
    #[error(
        "cannot map the register file {path}: {source}; run this guest as the user of its host \
         agent"
    )]
    Map {
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// A register file belongs to another server, cluster or version.
    #[error(
        "the register file {path} {source}; run the host agent and the guest with the release and \
         the cluster.toml that created the file"
    )]
    Layout {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        source: LayoutError,
    },
    /// The guest's own folder or disk for snapshots cannot be used.
    #[error("cannot keep snapshots in {path}: {source}; {}", store_advice(.source))]
    Store {
        /// The folder, or the disk's file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The thread that writes snapshots has died.
    #[error(
        "the thread that writes snapshots to {path} has died, so this server cannot claim \
         checkpoints; restart this guest"
    )]
    StoreThread {
        /// The folder.
        path: PathBuf,
    },
    /// This server cannot start from the snapshot that `f + 1` servers vouch for.
    #[error(
        "the cluster's stable snapshot does not match {path}; nothing was changed. All servers \
         need the same cluster.toml: copy it from another server and restart this guest"
    )]
    Snapshot {
        /// `cluster.toml`.
        path: PathBuf,
    },
    /// The read file is damaged. The guest logs this and waits for its host agent to repair it.
    #[error(
        "the register file {path} holds a damaged record of stream {writer}; restart its host \
         agent, which then checks the file and repairs it from the other servers. This guest waits \
         for the repair"
    )]
    Damaged {
        /// The read file.
        path: PathBuf,
        /// Which stream.
        writer: ServerId,
    },
    /// The fault selected for a faulty guest is unknown.
    #[cfg(feature = "faulty-guest")]
    #[error(
        "{variable} is `{value}`; it can be wrong-batches, slow:MS, decoy:MS, starve:CLIENT, \
         silent, liar, false-results, flood or nag",
        variable = crate::FAULT_VARIABLE
    )]
    Fault {
        /// The value of the environment variable.
        value: String,
    },
    /// An essential system call failed.
    #[error("cannot {what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The system error.
        source: io::Error,
    },
}

/// Only a file in a folder's place may be moved away. A sandbox's disk is a file too, and has data.
fn store_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
            "it needs a folder. If it is not a folder, move it away; the guest then creates one"
        }
        _ => "this user must be able to read and write there",
    }
}

impl fmt::Debug for GuestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl GuestError {
    pub(crate) fn system(what: &'static str) -> impl Fn(io::Error) -> GuestError {
        move |source| GuestError::System { what, source }
    }
}
