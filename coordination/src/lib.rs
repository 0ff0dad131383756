//! The coordination service: spaces of entries, leases, waiting batches and watches.
//!
//! A [`Request`] goes in, and a [`Reply`] comes out. Nothing here does I/O or reads a clock.
//! Programs use the crate `coordination-client`; `docs/reference/coordination.md` is the manual.
//!
//! | module | purpose |
//! |---|---|
//! | `key`, `range` | keys, and the ways to name several of them |
//! | `batch`, `request`, `options`, `change` | what a client asks |
//! | `filter` | reads that servers filter and sort |
//! | `large`, `import` | the options and requests of a cluster with large limits |
//! | `moves` | the steps that move a space's data from etcd, or back |
//! | `envelope`, `copy` | what servers see of an encrypted space, and of its new key |
//! | [`encryption`] | what clients do in an encrypted space |
//! | `query` | the reads that need no ordering |
//! | `reply`, `error` | what the service answers |
//! | `wire`, `codec`, `validation` | their bytes, and the checks that need no state |
//! | `kept_buffer` | the memory that long messages use in turn |
//! | `service` | the state machine that servers run |
//! | [`level`], `rules` | a cluster's level and capacity, and the rules of each level |
//! | [`first_settings`] | the level and the capacity with which a cluster begins |
//! | `usage`, `waiters` | how full the spaces are and who waits for a lock, for the operator |
//! | [`session`] | the state machine that clients run: renewals, news, ticks |

#![forbid(unsafe_code)]

mod batch;
mod canary;
mod change;
mod codec;
mod copy;
pub mod encryption;
mod envelope;
mod error;
mod feed;
mod filter;
pub mod first_settings;
mod import;
pub mod kept_buffer;
mod key;
mod large;
pub mod level;
pub mod limits;
mod moves;
mod options;
mod query;
mod range;
mod reply;
mod request;
mod rules;
mod scrub;
mod service;
pub mod session;
pub mod usage;
mod validation;
pub mod waiters;
mod wire;

pub use batch::{Batch, Compare, Content, Delete, Get, LeaseChange, Operation, Put, Subject, Test};
pub use bytes::Bytes;
pub use change::{RightChange, SpaceChange};
pub use copy::{CopyPage, CopyStage, CopyStep, StoredValue};
pub use envelope::{ENCRYPTION_BYTES, Envelope, Guard, KeyId, Objection, Protection, Stamp};
pub use error::{Action, Capacity, Error, Measure, Mistake, Taken};
pub use feed::{FeedCursor, FeedPage, FeedPoll};
pub use filter::{Filter, SortBy};
pub use import::{ImportStep, ImportedChange, ImportedVersion};
pub use key::{Field, Key};
pub use large::{
    Compaction, LargeRequest, LimitsInfo, SpaceLimits, has_large_mark, with_large_mark,
};
pub use level::LevelInfo;
pub use moves::{MoveDirection, MoveInfo, MoveOutcome, MoveStep};
pub use options::{SpaceOptions, Who};
pub use query::{QueryReply, SpaceIdentity, StaleQuery, StaleRead};
pub use range::{FieldPattern, Range};
pub use reply::{
    Answer, BatchOutcome, Changes, Collected, Entry, Event, Found, Grant, LeaseInfo, Outcome,
    Preview, Reply, SpaceInfo, Update,
};
pub use request::{LeaseId, Position, Request, Revision, Settings, SpaceRequest, Ticket};
pub use scrub::Scrub;
pub use service::{Service, Sizes, StoredSpace};

/// The value of `application` in `cluster.toml` that selects this service.
pub const NAME: &str = "coordination";
/// The space that a new cluster has for all clients.
pub const DEFAULT_SPACE: &str = "default";
/// The space that a new cluster has for the etcd API. It admits only client 0 at first, and one
/// client may fill all of it.
pub const ETCD_SPACE: &str = "etcd";

#[cfg(test)]
#[path = "../../tests/support/corruption.rs"]
mod corruption;
