//! The client library of the DifATo coordination service: entries, locks, watches and secrets.
//!
//! # Take a lock and watch a prefix
//!
//! The crate needs Linux and tokio. In your `Cargo.toml`, replace `URL` with that of DifATo's
//! repository. For a checkout, write `path = "CHECKOUT/coordination/client"` in place of `git`.
//!
//! ```toml
//! [dependencies]
//! coordination-client = { git = "URL" }
//! tokio = { version = "1", features = ["macros", "rt"] }
//! ```
//!
//! ```no_run
//! use coordination_client::{Coordination, Range, Result, key};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<()> {
//!     // The folder has `cluster.toml` and the keys. With `None`, the library picks a client id.
//!     let coordination = Coordination::connect("cluster", None)?;
//!     // A new cluster has this space for all clients.
//!     let space = coordination.space("default").await?;
//!
//!     // This waits until the lock is free. A background task then keeps it.
//!     let lock = space.lock("reloader").await?;
//!     println!("locked, with fencing token {}", lock.token());
//!     space.put(key!["config", "workers"], "4").await?;
//!
//!     // A watch gives the current entries first, and then every change.
//!     let mut watch = space.watch(Range::Under(key!["config"])).await?;
//!     loop {
//!         let event = tokio::select! {
//!             event = watch.next() => event?,
//!             why = lock.lost() => return Err(why),
//!         };
//!         // A deletion has no new entry. This program ends at the first one.
//!         let Some(entry) = event.new else { break };
//!         println!("{} is {}", entry.key, String::from_utf8_lossy(&entry.value));
//!     }
//!
//!     lock.release().await?;
//!     coordination.close().await;
//!     Ok(())
//! }
//! ```
//!
//! To try it, start a cluster in the folder in which you run the program:
//!
//! ```text
//! export DIFATO_DIR=cluster
//! difato cluster init
//! difato cluster up &
//! ```
//!
//! While the program runs, try `difato put config/workers 8` and `difato delete config/workers`.
//!
//! # Keys and prefixes
//!
//! A key is a list of fields. The command `difato` writes `key!["config", "workers"]` as
//! `config/workers`. In Rust, `key!["config/workers"]` is another key, with one field.
//!
//! | to watch, list or delete | pass |
//! |---|---|
//! | only the key `config` | `key!["config"]` |
//! | `config` and all keys below it | `Range::Under(key!["config"])` |
//! | those, and also `config-old` and `configs/a` | `Range::Prefix(key!["config"])` |
//! | the keys exactly one field below `config` | `pattern!["config", any]` |
//!
//! # The main types
//!
//! | type | purpose |
//! |---|---|
//! | [`Coordination`] | the connection, which opens spaces |
//! | [`Space`] | a set of entries, with `get`, `put`, `list`, `delete`, `lock` and `watch` |
//! | [`Key`], [`Range`] | the name of one entry, and a set of such names |
//! | [`Entry`] | a key with its value and its revisions |
//! | [`Lock`] | a held lock, which is released when you drop it |
//! | [`Watch`] | the changes of a range, each as an [`Event`] |
//! | [`Lease`] | keeps entries for as long as your program runs |
//! | [`Batch`] | tests and operations that are executed as one step |
//! | [`Error`] | why a call failed, and whether its request may have been executed |
//!
//! Many [`calls`] take options before `.await`, as in `space.lock("a").timeout(time).await`.
//! Do not block the runtime, because its tasks renew your locks and leases.
//! `docs/reference/coordination-library.md` in the repository has an example of each use.

// | module | purpose |
// |---|---|
// | `config`, `identity` | the cluster's files, and one process for each client id |
// | `connection`, `space` | the two main handles |
// | `creating`, `changing` | new and deleted spaces, and changes of their options |
// | `reading`, `writing`, `tuples`, `secrets` | entries |
// | `querying`, `pages` | reads that pass other calls, and long reads |
// | `large`, `import` | the limits of a space, and entries from elsewhere |
// | `level` | the service's level and capacity |
// | `key_file`, `space_keys` | the keys of encrypted spaces |
// | `encrypting`, `comparing`, `turns` | the values and comparisons of such a space |
// | `plain_spaces` | which spaces may get a plain value |
// | `conversion`, `policy` | its new key, and its users |
// | `switching` | calls that meet the replacement of a key |
// | `open_calls` | calls that their program does not poll |
// | `lease`, `wait`, `watch`, `lock` | what lasts longer than one request |
// | `bundles` | many renewals in one request |
// | `feed` | changes without ordered requests |
// | `key_text`, `escape` | keys and bytes as the command `difato` reads and prints them |
// | `transport` | sending one request, once the cluster's level is known to be served |
// | `driver`, `inbox`, `clock` | I/O around `coordination::session` |

#![forbid(unsafe_code)]

/// Takes apart an answer whose form follows from the request.
macro_rules! expect {
    ($answer:expr, $form:pat => $result:expr) => {
        match $answer {
            $form => Ok($result),
            _ => Err($crate::Error::WrongApplication),
        }
    };
}

/// Lets `.await` call a builder's `run`.
macro_rules! awaitable {
    ($builder:ty => $output:ty) => {
        impl IntoFuture for $builder {
            type Output = $crate::Result<$output>;
            type IntoFuture = $crate::BoxFuture<Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.run())
            }
        }
    };
}

mod bundles;
mod changing;
mod clock;
mod comparing;
mod config;
mod connection;
mod conversion;
mod creating;
mod driver;
mod encrypting;
mod error;
pub mod escape;
mod feed;
mod first_settings;
mod identity;
mod import;
mod inbox;
pub mod key_file;
pub mod key_text;
mod large;
mod lease;
mod level;
pub mod limits;
mod lock;
mod moves;
mod open_calls;
mod pages;
mod plain_spaces;
mod policy;
mod querying;
mod reading;
mod renewal_lane;
mod secrets;
mod space;
mod space_keys;
mod switching;
mod transport;
mod tuples;
mod turns;
mod wait;
mod watch;
mod writing;

use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[doc(inline)]
pub use coordination::{
    Batch, Bytes, DEFAULT_SPACE, Delete, Entry, Error as Refusal, Event, Field, Key, Put, Range,
    Revision, key, pattern,
};

pub use config::Config;
pub use connection::Coordination;
pub use error::{Error, Result};
pub use lease::Lease;
pub use lock::{Lock, lock_key};
pub use secrets::{SecretValue, secret};
pub use space::Space;
pub use tuples::Tuples;
pub use watch::Watch;

use self::{admin::*, batch::*, calls::*, failure::*, raw::*};

/// The options, arguments and results of the calls of a [`Space`].
///
/// A builder does nothing until you await it.
pub mod calls {
    #[doc(inline)]
    pub use coordination::{Changes, FieldPattern, LeaseId, LeaseInfo, Position};

    pub use crate::clock::boot_time;
    pub use crate::lock::LockBuilder;
    pub use crate::reading::{ListBuilder, Listing};
    pub use crate::wait::{WaitBuilder, persist};
    pub use crate::watch::{Revisions, WatchBuilder};
    pub use crate::writing::{DeleteBuilder, Deleted, PutBuilder, Value, Written};
}

/// The tests, operations and results of a [`Batch`].
pub mod batch {
    #[doc(inline)]
    pub use coordination::{
        BatchOutcome, Compare, Content, Delete, Found, Get, LeaseChange, Operation, Outcome, Put,
        Subject, Test, session::Executed,
    };
}

/// The details of an [`Error`] or a [`Refusal`], and of servers that fail.
pub mod failure {
    #[doc(inline)]
    pub use client::admin::Ignored;
    #[doc(no_inline)]
    pub use client::admin::Survey;
    pub use client::{ClientError, Reach, ServerAccount};
    #[doc(inline)]
    pub use coordination::{
        Action, Capacity, Measure, Mistake, Taken, encryption::Forgery, session::Loss,
    };
}

/// What an administrator needs: the rights and limits of spaces, imports, and encryption keys.
pub mod admin {
    #[doc(inline)]
    pub use coordination::level::SAFE_DEFAULTS_LEVEL;
    #[doc(inline)]
    pub use coordination::{
        Compaction, ETCD_SPACE, ImportedChange, ImportedVersion, KeyId, LevelInfo, LimitsInfo,
        RightChange, Settings, SpaceChange, SpaceInfo, SpaceLimits, SpaceOptions, Who,
        encryption::SpaceKey,
    };

    pub use crate::changing::{has_right, users};
    pub use crate::conversion::{Conversion, Converted};
    pub use crate::identity::ChosenClient;
    pub use crate::import::Import;
    pub use crate::secrets::sealing_key;
}

/// Requests and replies as they are sent, for [`Coordination::request`] and [`Space::query`].
///
/// A front end such as the etcd API needs them. Most programs do not.
pub mod raw {
    #[doc(no_inline)]
    pub use client::{
        ClientConfig,
        admin::{Delays, Trail},
    };
    #[doc(inline)]
    pub use coordination::kept_buffer::KeptBuffer;
    #[doc(inline)]
    pub use coordination::{
        Answer, Filter, Guard, MoveDirection, MoveInfo, MoveOutcome, MoveStep, QueryReply, Reply,
        Request, SortBy, SpaceIdentity, SpaceRequest, Stamp,
    };

    pub use crate::feed::Feed;
    pub use crate::pages::Pages;
    pub use crate::policy::PolicyFreeze;
}

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/coordination-library.md")]
struct Manual;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Ignores poisoning, because `Drop` locks too and must not panic a second time.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
