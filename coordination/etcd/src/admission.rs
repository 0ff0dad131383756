//! Admission control: limits how much work the front end sends to the cluster at a time.
//!
//! Each kind of work has a semaphore of its own (a bulkhead), because a small call would otherwise
//! wait behind long lists. Renewals and probes need no permit. A connection has only one call at a
//! time in each semaphore's queue. The permits thus go round-robin, and one busy program cannot
//! starve the others.

use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::budget::{Held, Share};
use crate::context::Context;
use crate::errors::{Result, failed};
use crate::limits::{
    BUNDLED_WRITES, LARGE_READS, LARGE_WRITES, OPEN_QUERIES, ORDERED_CALLS, UNKNOWN_LISTS,
};
use crate::locked;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The client would order the reads that it has no room to ask for.
    Query,
    Ordered,
    LargeWrite,
    /// The first page of a list that may have any size.
    UnknownList,
    /// One large page.
    LargeRead,
    /// All pages of a list. It has one permit, so that only one answer grows at a time.
    LongRead,
    /// Waiting for the memory of a write that is not bulk.
    Upload,
    /// The same for bulk.
    LargeUpload,
    /// An ordered read whose reply the servers have dropped among too many long ones.
    RepeatedRead,
    /// A small write that can share its request (L6).
    BundledWrite,
    /// One entry that a write has left out of its reply (L7). It waits for no list.
    EntryOfWrite,
}

/// By kind of work.
const PERMITS: &[usize] = &[
    OPEN_QUERIES,
    ORDERED_CALLS,
    LARGE_WRITES,
    UNKNOWN_LISTS,
    LARGE_READS,
    1,
    1,
    1,
    LARGE_READS,
    BUNDLED_WRITES,
    LARGE_WRITES,
];

pub(crate) type WorkPermit<'a> = SemaphorePermit<'a>;

/// Where the calls of one connection wait for each other.
#[derive(Clone, Default)]
pub(crate) struct ConnectionQueues(Arc<[Mutex<()>; PERMITS.len()]>);

pub(crate) struct Admission {
    free: [Semaphore; PERMITS.len()],
    /// When a query was last answered while many others were open.
    queries_moved: std::sync::Mutex<Option<Instant>>,
}

impl Admission {
    pub(crate) fn new() -> Admission {
        Admission {
            free: std::array::from_fn(|work| Semaphore::new(PERMITS[work])),
            queries_moved: std::sync::Mutex::default(),
        }
    }

    pub(crate) fn note_answered_query(&self) {
        if self.free[Work::Query as usize].available_permits() <= OPEN_QUERIES / 2 {
            *locked(&self.queries_moved) = Some(Instant::now());
        }
    }

    /// When the queue of queries last moved, if that was after `since`.
    pub(crate) fn queries_moved_after(&self, since: Instant) -> Option<Instant> {
        locked(&self.queries_moved).filter(|moved| *moved > since)
    }

    pub(crate) async fn take(
        &self,
        queues: &ConnectionQueues,
        work: Work,
        count: u32,
    ) -> WorkPermit<'_> {
        let _first = queues.0[work as usize].lock().await;
        self.free[work as usize].acquire_many(count).await.expect("nothing closes it")
    }
}

impl Context {
    pub(crate) fn try_admit(&self, work: Work) -> Option<WorkPermit<'_>> {
        self.front.admission.take(self.queues(), work, 1).now_or_never()
    }

    /// Waits for as long as the cluster has a quorum.
    pub(crate) async fn admit(&self, work: Work) -> Result<WorkPermit<'_>> {
        match self.try_admit(work) {
            Some(permit) => Ok(permit),
            None => self.admit_many(work, 1).await,
        }
    }

    pub(crate) async fn admit_many(&self, work: Work, count: u32) -> Result<WorkPermit<'_>> {
        let permit = async { Ok(self.front.admission.take(self.queues(), work, count).await) };
        Box::pin(self.while_answered(permit)).await.map_err(failed)
    }

    /// Waits for memory, for as long as the cluster has a quorum.
    pub(crate) async fn reserve(&self, share: &Share, bytes: usize) -> Result<Held> {
        let held = async { Ok(share.reserve(bytes).await) };
        Box::pin(self.while_answered(held)).await.map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_connection_with_many_calls_takes_turns_with_the_others() {
        let admission = Admission::new();
        let connections: [ConnectionQueues; 3] = Default::default();
        let served = RefCell::new(Vec::new());
        let call = async |from: usize| {
            let _permit = admission.take(&connections[from], Work::LongRead, 1).await;
            assert!(admission.take(&connections[from], Work::Ordered, 1).now_or_never().is_some());
            served.borrow_mut().push(from);
            tokio::task::yield_now().await;
        };
        join_all([0, 0, 0, 0, 0, 1, 1, 2].map(call)).await;
        assert_eq!(served.take(), [0, 0, 1, 2, 0, 1, 0, 0]);
    }
}
