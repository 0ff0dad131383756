//! Keeps a program's later requests behind a batch that compares encrypted values (S7). Such a
//! batch takes several round trips, and may be repeated. They also stay behind a plain value that
//! waits for an answer about its space (S3).

use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::poll_immediate;
use tokio::sync::{Mutex, MutexGuard};
use tokio::task::unconstrained;
use tokio::time::timeout;

use crate::{Error, Result};

#[derive(Default)]
pub(crate) struct Turns {
    /// It is fair.
    gate: Mutex<()>,
    /// How many have the gate, or wait for it.
    queued: AtomicUsize,
    /// How many have ever asked for it.
    asked: AtomicU64,
}

pub(crate) struct Turn<'a> {
    turns: &'a Turns,
    gate: Option<MutexGuard<'a, ()>>,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns.queued.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Turn<'_> {
    /// Ends the turn as soon as the first poll has given the request its place.
    pub(crate) async fn begin<T>(self, request: impl Future<Output = T>) -> T {
        let mut request = pin!(request);
        let at_once = poll_immediate(&mut request).await;
        drop(self);
        match at_once {
            Some(result) => result,
            None => request.await,
        }
    }
}

impl Turns {
    /// Waits for earlier batches, and holds up all later requests until the result is dropped.
    pub(crate) async fn take(&self, deadline: Duration) -> Result<Turn<'_>> {
        self.queued.fetch_add(1, Ordering::Relaxed);
        self.asked.fetch_add(1, Ordering::Relaxed);
        let mut turn = Turn { turns: self, gate: None };
        // The first poll must join the queue, even if the task has used up its budget.
        let gate = unconstrained(self.gate.lock());
        turn.gate = Some(timeout(deadline, gate).await.map_err(|_| Error::Busy(deadline))?);
        Ok(turn)
    }

    /// The number of the turn that was asked for last.
    pub(crate) fn last(&self) -> u64 {
        self.asked.load(Ordering::Relaxed)
    }

    pub(crate) fn is_free(&self) -> bool {
        self.queued.load(Ordering::Relaxed) == 0
    }

    /// Begins a request in its turn. Its first poll must give it its place.
    pub(crate) async fn in_turn<T>(
        &self,
        deadline: Duration,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.take(deadline).await?.begin(request).await
    }
}
