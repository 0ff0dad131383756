//! Decides which replica of a database writes, and which replicas copy.
//!
//! One [`Coordinator`] runs beside each replica. It does no I/O and reads no clock.
//! `difato coordinator` drives it, and `docs/tasks/databases.md` states its promises.
//!
//! | module | purpose |
//! |---|---|
//! | `text` | the lines between a replica and its coordinator |
//! | `machine` | the step function |
//! | `entries` | what the coordination service stores, and the batches that change it |
//! | `canary` | known mistakes that the tests put back |

#![forbid(unsafe_code)]

mod canary;
mod entries;
pub mod limits;
mod machine;
#[cfg(test)]
mod tests;
mod text;

pub use entries::{Change, Database, ForeignEntry, Member, Role, Run, View};
pub use machine::{Coordinator, Input, Obstacle, Options, Output, Reason};
pub use text::{BadLine, FromReplica, ReplicaId, ToReplica};
