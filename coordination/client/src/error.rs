//! The errors of the library. Each is one sentence, and knows whether the request may have run.

use std::path::PathBuf;
use std::time::Duration;

use client::admin::SHARE_KEYS;
use client::{ClientError, Outcome};
use coordination::Objection;
use shared_registers::cluster::ConfigError;

use crate::{Forgery, Key, Loss, Refusal, Revision};

/// The result of a call of this library.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed. See [`Error::may_have_happened`] before you repeat it.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The service refused the request. Nothing has changed.
    #[error(transparent)]
    Refused(Refusal),
    /// The cluster did not answer the request.
    #[error(transparent)]
    Unanswered(#[from] ClientError),
    /// Earlier requests filled the connection until the deadline.
    #[error("the request was not sent, because earlier ones filled the connection for {0:?}")]
    Busy(Duration),
    /// A wait has reached its time limit.
    #[error("the wait was not served within {0:?}")]
    TimedOut(Duration),
    /// A wait has reached its time limit during an outage. It has deleted nothing.
    #[error("the cluster did not answer within {0:?}; see `difato status`")]
    Unavailable(Duration),
    /// The program has cancelled a wait. It has deleted nothing.
    #[error("the wait was cancelled")]
    Cancelled,
    /// The space of a watch or a long read was deleted, and another one has its name now.
    #[error("the space {0:?} was deleted and created again; start a new watch or read")]
    SpaceReplaced(String),
    /// A lease is lost. A batch that waited under it may have run, but what it deleted returns.
    #[error("the lease is lost: {0}")]
    LeaseLost(Loss),
    /// The entry of a lock was deleted, or is no longer bound to its lease.
    #[error("the lock {0} is lost: a client deleted or replaced its entry, or ended its lease")]
    LockLost(Key),
    /// The cluster stopped answering while a wait or a lease was ending.
    #[error("the cluster did not answer in time; the request may have been executed")]
    Unknown,
    /// An entry does not open as a secret.
    #[error("the secret {key} from client {writer} does not open: {why}; ask its writer")]
    BadSecret {
        /// The entry's key.
        key: Key,
        /// The client that wrote it.
        writer: u32,
        /// The cause.
        why: &'static str,
    },
    /// The key file of an encrypted space is missing, wrong, damaged or outdated.
    #[error("cannot use the space {space:?}: {why}")]
    SpaceKey {
        /// The space's name.
        space: String,
        /// The cause, and what to do.
        why: String,
    },
    /// An answer about an encrypted space is not what a client with its key has written.
    #[error("in the space {space:?}, {why}; it is damaged or forged, so suspect a break-in")]
    Forged {
        /// The space's name.
        space: String,
        /// What is wrong with it.
        why: Forgery,
    },
    /// Until the deadline, the values that a batch compares in an encrypted space changed faster
    /// than the library could read them. Nothing has changed.
    #[error("the values that the batch compares keep changing; compare their revisions instead")]
    Contended,
    /// The space's policy no longer has the stamp of the [guard](crate::Space::guarded).
    #[error("the policy of the space has changed; read it again")]
    OldPolicy,
    /// Another connection of this process has this client id. In a cluster that shares no keys, a
    /// request also fails like this if another process has it.
    #[error("client {client} is in use: {holder} has locked {key_file}; {}", advice(.holder))]
    InUse {
        /// The client id.
        client: u32,
        /// The process that has it.
        holder: String,
        /// The client's key file.
        key_file: PathBuf,
    },
    /// The cluster's files are missing or wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The arguments of a call do not fit together.
    #[error("{0}")]
    Usage(&'static str),
    /// The operating system has refused a timer or random numbers.
    #[error("{0}")]
    System(String),
    /// The servers agree on a reply that the coordination service does not give.
    #[error(
        "the servers do not answer as the coordination service; check that they run \
         `application = \"coordination\"` of this release"
    )]
    WrongApplication,
    /// The program has closed the connection.
    #[error("the connection to the coordination service was closed")]
    Closed,
    /// Until the deadline, the space held its writes for a new key. Nothing has changed.
    #[error("the space holds its writes while `difato space encrypt` switches its key; try again")]
    Held,
    /// A write has run, but the entries that it returns are lost. Do not send it again.
    #[error(
        "the write took effect at revision {revision}, but the entries that it returns were \
         compacted before they could be fetched"
    )]
    EntriesLost {
        /// The revision of the write.
        revision: Revision,
    },
    /// A batch has only read, and the entries that it returns are lost. Nothing has changed.
    #[error("the entries of the answer were compacted before they could be fetched; try again")]
    Overtaken,
    /// The cluster still runs by the rules of an earlier release. Nothing has changed.
    #[error(
        "the cluster's last upgrade is unfinished, so its coordination service cannot be used; \
         have its operator run `difato cluster finish-upgrade`"
    )]
    UnfinishedUpgrade,
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match Objection::of(&refusal) {
            Some(Objection::Stale) => Error::Contended,
            Some(Objection::OldPolicy) => Error::OldPolicy,
            Some(Objection::Held) => Error::Held,
            _ => Error::Refused(refusal),
        }
    }
}

fn advice(holder: &str) -> String {
    match holder.split(' ').nth(1) == Some(&std::process::id().to_string()) {
        true => "use this process's connection, or another client id".to_owned(),
        false => format!("use another client id, or, {SHARE_KEYS}"),
    }
}

impl Error {
    /// Whether the request may have been executed, or be executed later.
    pub fn may_have_happened(&self) -> bool {
        match self {
            Error::Unanswered(error) => error.outcome() != Outcome::NotOrdered,
            Error::LeaseLost(_) | Error::Unknown | Error::WrongApplication => true,
            Error::Forged { .. } | Error::EntriesLost { .. } => true,
            _ => false,
        }
    }

    /// Whether the same call can succeed once the cluster answers again.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Error::Unanswered(ClientError::Deadline(_) | ClientError::Gone(_))
                | Error::Busy(_)
                | Error::Held
                | Error::Overtaken
                | Error::Unavailable(_)
                | Error::Unknown
                | Error::LeaseLost(Loss::NotRenewed | Loss::Gone | Loss::Unanswered)
        )
    }

    /// Whether `f + 1` servers or their hosts do not accept this client's key.
    pub fn is_key_refused(&self) -> bool {
        match self {
            Error::Unanswered(ClientError::WrongKey { .. }) => true,
            Error::Unanswered(ClientError::Refused { reason, .. }) => {
                *reason != client::Refusal::TooLarge
            }
            _ => false,
        }
    }

    pub(crate) fn is_service_full(&self) -> bool {
        matches!(self, Error::Refused(Refusal::Full(crate::Capacity::Service, _)))
    }

    /// Whether the servers have lost requests that they had answered.
    pub(crate) fn reports_lost_requests(&self) -> bool {
        matches!(self, Error::Unanswered(ClientError::Deadline(why)) if why.lost)
    }

    pub(crate) fn system(what: &str, error: impl std::fmt::Display) -> Error {
        Error::System(format!("cannot get {what} from the operating system: {error}"))
    }
}
