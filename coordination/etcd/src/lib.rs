//! The etcd v3 API in front of one space of the coordination service.
//! `docs/reference/etcd.md` is the manual.
//!
//! gRPC and JSON requests go in, and become requests and queries of one client. The front end
//! stores nothing, so a program can go on at another one.
//!
//! | module | purpose |
//! |---|---|
//! | `server` | ports, TLS, HTTP, and the framing of gRPC and JSON |
//! | `messages`, `json`, `errors` | etcd's messages and errors |
//! | `version` | the version of etcd that it reports |
//! | `encoding`, `bulk` | answers as bytes, and the memory of long ones |
//! | `methods` | which function answers which path |
//! | `kv`, `watch`, `leases`, `elections`, `maintenance` | etcd's services |
//! | `auth` | users, roles and tokens, and who may do what |
//! | `snapshot` | the space as a file that etcd restores |
//! | `moving` | a client of a real etcd, for a take-over |
//! | `health`, `metrics`, `alarms`, `refusals`, `access_log` | what the operator sees |
//! | `stages`, `slow_calls` | where a call's time goes, and the warning if it is slow |
//! | `deadline`, `ages` | how long a caller waits, and how long a compaction does |
//! | `budget`, `admission` | the memory that programs may take, and whose work goes first |
//! | `bundles` | reads that share a query |
//! | `keys` | etcd's keys and ranges as those of the service |
//! | `context` | for whom a request runs: a caller, or the front end itself |
//! | `front` | what all calls share: the connection to the cluster, and whether it answers |

#![forbid(unsafe_code)]

mod access_log;
mod admission;
mod ages;
mod alarms;
mod auth;
mod budget;
mod bulk;
mod bundles;
mod context;
mod deadline;
mod elections;
mod encoding;
mod errors;
mod front;
mod health;
mod json;
mod keys;
mod kv;
mod leases;
mod limits;
mod maintenance;
mod messages;
mod methods;
mod metrics;
pub mod moving;
mod refusals;
#[cfg(test)]
mod samples;
mod server;
mod slow_calls;
mod snapshot;
mod stages;
mod version;
mod watch;

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use auth::transfer::{UsersError, imported_policy, reset_root};
pub use limits::{BCRYPT_COSTS, MIN_MEMORY_BUDGET};
#[cfg(feature = "fuzzing")]
pub use server::fuzzing;
pub use server::{Address, PortSettings, Ports, Server, Tls, TlsPolicy, TlsVersion};
pub use version::EtcdVersion;

/// What a front end serves, and where it reports. None of this has a default.
pub struct Options {
    /// The space that holds the keys.
    pub space: String,
    /// The cluster's id, from which the ids in etcd's headers are derived.
    pub cluster_id: Vec<u8>,
    /// Reports a problem to the operator. It must not block.
    pub warn: fn(&str),
}

/// The settings of a front end. The defaults are etcd's.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The most comparisons of a transaction, and the most operations of each branch.
    pub max_txn_ops: usize,
    /// How long a token lasts after its issue, or after its last use at this front end.
    pub token_ttl: Duration,
    /// The cost of the hashes of new passwords. It is kept within [`BCRYPT_COSTS`].
    pub bcrypt_cost: u32,
    /// Whether the common name in a program's certificate names its user in gRPC.
    pub certificates_name_users: bool,
    /// Whether it refuses all calls that would need a user while authentication is off.
    pub requires_auth: bool,
    /// It refuses the same calls under a policy whose counter is not above this one, because an
    /// earlier run has seen authentication on.
    pub auth_enabled_until: Option<u64>,
    /// The bytes that programs can make it hold: 2 GiB, and at least [`MIN_MEMORY_BUDGET`].
    pub memory_budget: u64,
    /// The version that it reports. Nothing else depends on it.
    pub etcd_version: EtcdVersion,
    /// A call with one answer that takes longer, without its deliberate waits, gets a warning.
    pub slow_call: Duration,
    /// How often an idle watch with `progress_notify` is told the revision.
    pub progress_interval: Duration,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            max_txn_ops: coordination_client::limits::MAX_OPERATIONS,
            token_ttl: Duration::from_secs(300),
            bcrypt_cost: 10,
            certificates_name_users: false,
            requires_auth: false,
            auth_enabled_until: None,
            memory_budget: 2 << 30,
            etcd_version: EtcdVersion::default(),
            slow_call: Duration::from_millis(300),
            progress_interval: Duration::from_secs(5),
        }
    }
}

/// The PEM files for TLS.
pub struct TlsFiles {
    /// The front end's certificate, followed by any intermediate ones.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// If set, programs need a certificate from one of these authorities.
    pub trusted: Option<PathBuf>,
}

/// An address or a file cannot be used. The text says why, and what to do.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SetupError(String);

/// Ignores poisoning, because `Drop` locks too and must not panic a second time.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
