//! Turns for bulk work. The bytes that a read expects go in, and a [`Turn`] comes out.
//!
//! Each kind of work has a window of bytes, which keeps the servers, the link and the front end
//! free for small calls. A read that waits for a sync or for a distant server keeps none of them
//! busy. So a turn is a lease: it lapses after [`TURN_TIME`] unless long messages are arriving,
//! and sooner while syncs are slow. The memory of the read stays reserved in the budget.

use std::pin::pin;
use std::sync::Arc;

use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::context::Context;
use crate::errors::Result;
use crate::limits::{PAGE_BYTES, SHORT_TURN_TIME, TURN_TIME, TURN_WINDOW_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// The first page of a list that may have any size.
    UnknownList,
    /// A large page, or the pages of a short list.
    LargeRead,
    /// The pages of a long list.
    LongRead,
    /// One entry that a write has left out of its reply (L7). It waits for no list.
    EntryOfWrite,
}

impl Work {
    pub(super) const KINDS: usize = Work::EntryOfWrite as usize + 1;
}

pub(super) fn windows() -> [Arc<Semaphore>; Work::KINDS] {
    std::array::from_fn(|_| Arc::new(Semaphore::new(TURN_WINDOW_BYTES)))
}

/// Dropping it ends the turn.
pub(crate) struct Turn {
    /// Reaches the task that has the bytes of the window.
    progress: watch::Sender<()>,
    pub(crate) bytes: usize,
}

impl Turn {
    /// Extends it for a further page. Returns false if it has lapsed.
    pub(crate) fn extend(&self) -> bool {
        self.progress.send(()).is_ok()
    }
}

impl Context {
    /// Waits for a turn for one full page.
    pub(crate) async fn admit(&self, work: Work) -> Result<Turn> {
        self.turn(work, PAGE_BYTES).await
    }

    /// Waits for as long as the cluster has a quorum. More bytes than the window take all of it.
    pub(crate) async fn turn(&self, work: Work, bytes: usize) -> Result<Turn> {
        let permit = async {
            let _first = self.queues().0.turns[work as usize].lock().await;
            let window = self.front.admission.turns[work as usize].clone();
            window.acquire_many_owned(bytes.min(TURN_WINDOW_BYTES) as u32).await
        };
        let permit = self.with_quorum(permit).await?.expect("nothing closes it");
        let (progress, mut extended) = watch::channel(());
        let front = self.front.clone();
        tokio::spawn(async move {
            let _permit = permit;
            loop {
                let next = pin!(extended.changed());
                let is_slow = front.admission.is_ordering_slow();
                let time = if is_slow { SHORT_TURN_TIME } else { TURN_TIME };
                if !matches!(front.before(Instant::now() + time, next).await, Some(Ok(()))) {
                    return;
                }
            }
        });
        Ok(Turn { progress, bytes })
    }
}
