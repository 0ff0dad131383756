//! The one budget for the memory that programs can make a front end hold.
//!
//! It has a share for each kind of use, so that no kind can push out another.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use coordination_client::KeptBuffer;
use tokio::sync::{Mutex, Notify};

use crate::limits::{
    CALL_COST_BYTES, CONNECTION_COST_BYTES, KEPT_ANSWER_PART, MAX_REQUESTS_SHARE,
    MAX_STREAM_WINDOW_BYTES, MIN_MEMORY_BUDGET, WHOLE_ANSWER_BYTES, WINDOWS_PER_SHARE,
};

pub(crate) struct Budget {
    pub(crate) bytes: u64,
    /// How many connections fit their share.
    pub(crate) connections: usize,
    /// How many unfinished requests and open streams fit theirs.
    pub(crate) calls: usize,
    /// What a call may send over HTTP/2 before it is read.
    pub(crate) stream_window: usize,
    /// Requests that have arrived, and the beginnings of the long writes that wait.
    pub(crate) requests: Share,
    /// Long writes, from their turn until their answer.
    pub(crate) writes: Share,
    /// Watches, and what they and the renewals keep for a stream.
    pub(crate) streams: Share,
    /// Encoded answers that their connections have not taken yet.
    pub(crate) answers: Share,
    /// Holds one of those answers at a time. Its largest size is taken off their share.
    pub(crate) answer_buffer: Arc<KeptBuffer>,
    /// Long reads and snapshots, until they are encoded.
    pub(crate) bulk: Share,
}

impl Budget {
    pub(crate) fn new(bytes: u64) -> Budget {
        let bytes = bytes.max(MIN_MEMORY_BUDGET);
        let eighth = usize::try_from(bytes).unwrap_or(usize::MAX) / 8;
        let kept = (eighth / KEPT_ANSWER_PART).min(WHOLE_ANSWER_BYTES);
        Budget {
            bytes,
            connections: 2 * eighth / CONNECTION_COST_BYTES,
            calls: eighth / CALL_COST_BYTES,
            stream_window: (eighth / WINDOWS_PER_SHARE).min(MAX_STREAM_WINDOW_BYTES),
            requests: Share::new(eighth.min(MAX_REQUESTS_SHARE)),
            writes: Share::new(eighth / 2),
            streams: Share::new(eighth),
            answers: Share::new(eighth - kept),
            answer_buffer: Arc::new(KeptBuffer::new(kept)),
            bulk: Share::new(eighth + eighth / 2),
        }
    }

    /// Whether others need the memory that stalled readers hold.
    pub(crate) fn is_short(&self) -> bool {
        self.bulk.is_awaited()
            || self.answers.is_awaited()
            || self.answers.is_full()
            || self.requests.is_nearly_full()
    }
}

#[derive(Clone)]
pub(crate) struct Share(Arc<Account>);

#[derive(Default)]
struct Account {
    limit: usize,
    used: AtomicUsize,
    /// Held by the first of those who wait.
    line: Mutex<()>,
    freed: Notify,
    /// Each who waits for `freed` holds a clone.
    waiters: Arc<()>,
}

impl Account {
    async fn until<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> T {
        let mut waiter = None;
        loop {
            let freed = pin!(self.freed.notified());
            if let Some(result) = attempt() {
                return result;
            }
            waiter.get_or_insert_with(|| self.waiters.clone());
            freed.await;
        }
    }
}

impl Share {
    pub(crate) fn new(limit: usize) -> Share {
        Share(Arc::new(Account { limit, ..Account::default() }))
    }

    /// Counts bytes that exist already, even beyond the limit.
    pub(crate) fn charge(&self, bytes: usize) -> Held {
        self.0.used.fetch_add(bytes, SeqCst);
        Held { account: self.0.clone(), bytes }
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Held> {
        let mut held = self.charge(0);
        held.try_grow(bytes).then_some(held)
    }

    /// Waits in line until the bytes fit. More than the limit waits until nothing else is held.
    pub(crate) async fn reserve(&self, bytes: usize) -> Held {
        let _first = self.0.line.lock().await;
        let mut held = self.0.until(|| self.try_reserve(bytes.min(self.0.limit))).await;
        held.resize(bytes);
        held
    }

    pub(crate) fn limit(&self) -> usize {
        self.0.limit
    }

    pub(crate) fn used(&self) -> usize {
        self.0.used.load(SeqCst)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used() >= self.limit()
    }

    pub(crate) fn is_nearly_full(&self) -> bool {
        self.used() >= self.limit() / 4 * 3
    }

    pub(crate) fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.0.waiters) > 1
    }
}

/// Bytes of a share. Dropping it gives them back.
pub(crate) struct Held {
    account: Arc<Account>,
    bytes: usize,
}

impl Held {
    pub(crate) fn try_grow(&mut self, more: usize) -> bool {
        let grown = |used: usize| used.checked_add(more).filter(|sum| *sum <= self.account.limit);
        let fits = self.account.used.fetch_update(SeqCst, SeqCst, grown).is_ok();
        if fits {
            self.bytes += more;
        }
        fits
    }

    /// Waits until the share is within its limit, or holds nothing else. Only one may wait so.
    pub(crate) async fn fit(&self) {
        let most = self.account.limit.max(self.bytes);
        self.account.until(|| (self.account.used.load(SeqCst) <= most).then_some(())).await;
    }

    /// Sets the bytes, even beyond the limit.
    pub(crate) fn resize(&mut self, bytes: usize) {
        if bytes >= self.bytes {
            self.account.used.fetch_add(bytes - self.bytes, SeqCst);
        } else {
            self.account.used.fetch_sub(self.bytes - bytes, SeqCst);
            self.account.freed.notify_waiters();
        }
        self.bytes = bytes;
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn more_than_the_share_runs_alone() {
        let share = Share::new(10);
        let other = share.charge(1);
        let large = share.charge(20);
        let mut next = pin!(share.reserve(1));
        assert!(large.fit().now_or_never().is_none() && !share.is_awaited());
        drop(other);
        assert!(next.as_mut().now_or_never().is_none() && share.is_awaited());
        assert!(large.fit().now_or_never().is_some());
        drop(large);
        assert!(next.now_or_never().is_some());
        assert!(share.reserve(20).now_or_never().is_some());
        assert_eq!(share.used(), 0);
    }
}
