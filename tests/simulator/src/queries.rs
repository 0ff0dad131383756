//! What `--queries` adds to a run of the coordination service: reads without ordering (Q1 to Q13).
//!
//! | module | purpose |
//! |---|---|
//! | `plan` | the parameters drawn from the seed |
//! | `caller` | the production asker of one client process, beside its session |
//! | `workload` | the reads and writes that the process asks for |
//! | `traffic` | queries and answers at the guests, and the lies of compromised ones |
//! | `accusations` | the check, in every run, that clients count only liars (U20) |
//! | [`vouchers`] | scenes of their own, in which a liar tries to pass off a stale read |
//!
//! Callers add [`Call`]s to the history. [`crate::checkers::reads`] verifies them.

pub(crate) mod accusations;
pub(crate) mod caller;
mod plan;
pub(crate) mod traffic;
pub mod vouchers;
mod workload;

use shared_registers::ids::OrderNumber;

pub use plan::{AnswerLie, Claim, QueryPlan, Scene};

/// What a call promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CallKind {
    /// A request that may change the state. It keeps its place among its caller's calls.
    Write,
    /// A linearizable read that keeps that place too.
    InOrder,
    /// A linearizable read that may pass its caller's other calls.
    Current,
    /// A read of any age.
    Stale,
}

/// What happens to a call of a correct client.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// It begins, with this payload.
    Began(CallKind, Vec<u8>),
    /// It is broadcast with this ticket.
    Ordered(u64),
    /// Its query has this result. A correct server is said to have reached the order number.
    Accepted(OrderNumber, Vec<u8>),
}
