//! The frames between the parent process and a server, and the first frame of a TCP connection.

use std::path::PathBuf;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::config::RivalConfig;
use crate::crypto::KeySeed;
use crate::server::{Note, Progress};

/// How the servers of a cluster run.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) config: RivalConfig,
    /// Whether records are synced, and so survive a power failure.
    pub(crate) sync: bool,
    /// Whether servers send their notes to the parent.
    pub(crate) watched: bool,
    /// The servers that are [erratic](crate::erratic).
    pub(crate) faulty: Vec<u16>,
    /// The first and the last epoch in which messages between servers are late.
    pub(crate) late: Option<(u64, u64)>,
}

impl Settings {
    /// Watched servers that sync, without faults.
    pub(crate) fn new(config: RivalConfig) -> Settings {
        Settings { config, sync: true, watched: true, faulty: Vec::new(), late: None }
    }
}

/// The parent's first frame.
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) settings: Settings,
    pub(super) id: u16,
    pub(super) seed: KeySeed,
    pub(super) public: Vec<Bytes>,
    pub(super) token: KeySeed,
    pub(super) log: PathBuf,
}

/// The parent's further frames.
#[derive(Serialize, Deserialize)]
pub(super) enum Instruction {
    /// The servers that can be reached from now on, with their ports.
    Peers(Vec<(u16, u16)>),
    /// Asks for [`Figures`].
    Query,
}

/// A server's frames.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    Listening(u16),
    Notes(Vec<Note>),
    Figures(Box<Figures>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) id: u16,
    pub(crate) progress: Progress,
    /// Messages sent since the process started, one for each recipient.
    pub(crate) sent: u64,
}

/// Opens a connection.
#[derive(Serialize, Deserialize)]
pub(super) struct Hello {
    /// The cluster's secret. It keeps other programs on this machine out.
    pub(super) token: KeySeed,
    /// Whether the clients use this connection, so that replies go there.
    pub(super) clients: bool,
}
