//! What `--coordination` adds to a run: clients of the coordination service, and more faults.
//!
//! | module | purpose |
//! |---|---|
//! | `plan` | the parameters drawn from the seed |
//! | `program` | the production session and news tally of one client process |
//! | `workload` | the locks, tuples, watches and batches that the process asks for |
//! | `faults` | slewed clocks, stalled hosts, and clients that die at bad moments |
//! | `lies` | false news and previews |
//!
//! Programs add [`Observation`]s to the history. [`crate::checkers::service`] verifies them.

#[cfg(test)]
pub(crate) mod copying;
pub(crate) mod faults;
mod lies;
pub(crate) mod plan;
pub(crate) mod program;
pub(crate) mod workload;

use std::hash::{Hash, Hasher};

use coordination::session::{Handle, Output};
use coordination::{Position, Range, Request, Service, Sizes};
use protocol::news::News;
use shared_registers::crypto::ClusterId;

use crate::clock::Clock;

pub use plan::{NewsLie, ServicePlan};

/// Limits so small that a run fills segments, splits pages and drops history.
pub(crate) const SIZES: Sizes =
    Sizes { segment_bytes: 512, history_changes: 32, page_bytes: 300, reply_bytes: 600 };

/// No run of a whole cluster reaches it. See [`crate::capacity`] for those that do.
pub(crate) const CAPACITY: u64 = 64 << 20;

/// The first state of the service in this cluster.
pub(crate) fn first_state(cluster: &ClusterId) -> Service {
    let mut service = Service::with_sizes(SIZES);
    if coordination::has_large_mark(&cluster.0) {
        service.raise_level(coordination::level::LEVEL, CAPACITY).expect("this level is known");
    }
    service
}

/// Decodes a request, with or without the [mark](Request::mark).
pub(crate) fn decode(payload: &[u8]) -> Option<Request> {
    let plain = [&Request::Tick.encode()[..1], payload.get(1..)?].concat();
    let mut marked = plain.clone();
    Request::mark(&mut marked);
    Request::decode(if payload == marked { &plain } else { payload }).ok()
}

/// What the program of a client did or learned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// It has started, with this [run](coordination::Ticket::run) and clock.
    Started(u64, Clock),
    /// Its clock has changed its rate.
    Slewed(Clock),
    /// It believes this news.
    Believed(News),
    /// Its session told it this.
    Told(Output),
    /// It starts a wait.
    Waits {
        /// The wait.
        id: Handle,
        /// The wait's lease.
        lease: Handle,
    },
    /// It starts a watch.
    Watches {
        /// The watch.
        id: Handle,
        /// The entries.
        range: Range,
        /// The first change that it wants, unless it starts now.
        from: Option<Position>,
    },
    /// It no longer relies on this lease, or on the lock that this wait got.
    Released(Handle),
    /// Its requests begin or cease to wait for room in its lane (M2, M5, M6).
    Blocked(bool),
}

impl Hash for Observation {
    /// The content follows from requests, replies and news, which the run's hash covers.
    fn hash<H: Hasher>(&self, state: &mut H) {
        std::mem::discriminant(self).hash(state);
    }
}
