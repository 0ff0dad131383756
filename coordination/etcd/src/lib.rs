//! The etcd v3 API in front of one space of the coordination service; `docs/etcd.md` is the manual.
//!
//! gRPC and JSON requests go in, and become requests and queries of one client. The front end
//! stores nothing, so a program can go on at another one.
//!
//! | module | purpose |
//! |---|---|
//! | `server` | ports, TLS, HTTP, and the framing of gRPC and JSON |
//! | `messages`, `json`, `errors` | etcd's messages and errors |
//! | `encoding`, `bulk` | answers as bytes, and the memory of long ones |
//! | `methods` | which function answers which path |
//! | `kv`, `watch`, `leases`, `elections`, `maintenance` | etcd's services |
//! | `snapshot` | the space as a file that etcd restores |
//! | `health`, `metrics`, `alarms`, `refusals` | what the operator sees |
//! | `deadline` | how long a caller waits |
//! | `keys` | etcd's keys and ranges as those of the service |
//! | `front` | what all calls share: the connection to the cluster, and whether it answers |

#![forbid(unsafe_code)]

mod alarms;
mod bulk;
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
mod refusals;
#[cfg(test)]
mod samples;
mod server;
mod snapshot;
mod watch;

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

#[cfg(feature = "fuzzing")]
pub use server::fuzzing;
pub use server::{Address, PortSettings, Ports, Server, Tls, TlsPolicy, TlsVersion};

/// The settings of a front end.
pub struct Options {
    /// The space that holds the keys.
    pub space: String,
    /// The cluster's id, from which the ids in etcd's headers are derived.
    pub cluster_id: Vec<u8>,
    /// How often an idle watch with `progress_notify` is told the revision.
    pub progress_interval: Duration,
    /// Reports a problem to the operator. It must not block.
    pub warn: fn(&str),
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
