//! Admission control: limits what the front end sends to the cluster at a time.
//!
//! It counts three things. Bulk work takes a [`Turn`], which ends when its holder only waits. A
//! request takes a [`Slot`] of the connection to the cluster, and bytes take a share of the budget.
//! Those two stay taken until the answer, because they are in use for that long.
//!
//! Each kind has a semaphore of its own (a bulkhead), because a small call would otherwise wait
//! behind long lists. Renewals and probes need none of them. A connection has only one call at a
//! time in each semaphore's queue. The permits thus go round-robin, and one busy program cannot
//! starve the others.

mod turns;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::Instant;

pub(crate) use self::turns::{Turn, Work};
use crate::budget::{Held, Share};
use crate::context::Context;
use crate::errors::{Result, failed};
use crate::limits::{
    BUNDLED_WRITES, LARGE_WRITE_BYTES, OPEN_QUERIES, ORDERED_CALLS, REPEATED_READS, SLOW_ORDER_TIME,
};
use crate::locked;
use crate::stages::Stage;

/// Room in the connection to the cluster, or the first place in a line for memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// The client would order the reads that it has no room to ask for.
    Query,
    Ordered,
    /// A small write that can share its request (L6).
    BundledWrite,
    /// One byte of a bulk write.
    LargeWrite,
    /// An ordered read whose reply the servers have dropped among too many long ones.
    RepeatedRead,
    /// Waiting for the memory of a write that is not bulk.
    Upload,
    /// The same for bulk.
    LargeUpload,
    /// Waiting for the memory and the turn of a read of about two pages at most.
    ShortRead,
    /// The same for a longer one.
    LongRead,
}

/// By kind of slot.
const SLOTS: &[usize] =
    &[OPEN_QUERIES, ORDERED_CALLS, BUNDLED_WRITES, LARGE_WRITE_BYTES, REPEATED_READS, 1, 1, 1, 1];

pub(crate) type SlotPermit<'a> = SemaphorePermit<'a>;

/// Where the calls of one connection wait for each other.
#[derive(Clone, Default)]
pub(crate) struct ConnectionQueues(Arc<Queues>);

#[derive(Default)]
struct Queues {
    slots: [Mutex<()>; SLOTS.len()],
    turns: [Mutex<()>; Work::KINDS],
}

pub(crate) struct Admission {
    slots: [Semaphore; SLOTS.len()],
    turns: [Arc<Semaphore>; Work::KINDS],
    /// When a query was last answered while many others were open.
    queries_moved: std::sync::Mutex<Option<Instant>>,
    /// How long the last ordered request took.
    order_time: std::sync::Mutex<Duration>,
}

impl Admission {
    pub(crate) fn new() -> Admission {
        Admission {
            slots: std::array::from_fn(|slot| Semaphore::new(SLOTS[slot])),
            turns: turns::windows(),
            queries_moved: std::sync::Mutex::default(),
            order_time: std::sync::Mutex::default(),
        }
    }

    pub(crate) fn note_answered_query(&self) {
        if self.slots[Slot::Query as usize].available_permits() <= OPEN_QUERIES / 2 {
            *locked(&self.queries_moved) = Some(Instant::now());
        }
    }

    /// When the queue of queries last moved, if that was after `since`.
    pub(crate) fn queries_moved_after(&self, since: Instant) -> Option<Instant> {
        locked(&self.queries_moved).filter(|moved| *moved > since)
    }

    pub(crate) fn note_order_time(&self, time: Duration) {
        *locked(&self.order_time) = time;
    }

    pub(crate) fn order_time(&self) -> Duration {
        *locked(&self.order_time)
    }

    pub(crate) fn is_ordering_slow(&self) -> bool {
        self.order_time() >= SLOW_ORDER_TIME
    }

    /// More than there are takes all.
    pub(crate) async fn take(
        &self,
        queues: &ConnectionQueues,
        slot: Slot,
        count: usize,
    ) -> SlotPermit<'_> {
        let _first = queues.0.slots[slot as usize].lock().await;
        let count = count.min(SLOTS[slot as usize]) as u32;
        self.slots[slot as usize].acquire_many(count).await.expect("nothing closes it")
    }
}

impl Context {
    pub(crate) fn try_slot(&self, slot: Slot) -> Option<SlotPermit<'_>> {
        self.front.admission.take(self.queues(), slot, 1).now_or_never()
    }

    /// Waits for as long as the cluster has a quorum.
    pub(crate) async fn slot(&self, slot: Slot) -> Result<SlotPermit<'_>> {
        match self.try_slot(slot) {
            Some(permit) => Ok(permit),
            None => self.slots(slot, 1).await,
        }
    }

    pub(crate) async fn slots(&self, slot: Slot, count: usize) -> Result<SlotPermit<'_>> {
        self.with_quorum(self.front.admission.take(self.queues(), slot, count)).await
    }

    /// Waits for memory, for as long as the cluster has a quorum.
    pub(crate) async fn reserve(&self, share: &Share, bytes: usize) -> Result<Held> {
        self.with_quorum(share.reserve(bytes)).await
    }

    /// The same for a read that must not wait for a long one.
    pub(crate) async fn reserve_short(&self, bytes: usize) -> Result<Held> {
        self.with_quorum(self.front.budget.reserve_short(bytes)).await
    }

    async fn with_quorum<T>(&self, wait: impl Future<Output = T>) -> Result<T> {
        let _wait = self.enter(Stage::Queue);
        Box::pin(self.while_answered(wait.map(Ok))).await.map_err(failed)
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
            let _permit = admission.take(&connections[from], Slot::LongRead, 1).await;
            assert!(admission.take(&connections[from], Slot::Ordered, 1).now_or_never().is_some());
            served.borrow_mut().push(from);
            tokio::task::yield_now().await;
        };
        join_all([0, 0, 0, 0, 0, 1, 1, 2].map(call)).await;
        assert_eq!(served.take(), [0, 0, 1, 2, 0, 1, 0, 0]);
    }
}
