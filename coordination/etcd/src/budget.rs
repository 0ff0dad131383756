//! The one budget for the memory that programs can make a front end hold.
//!
//! It has a share for each kind of use, so that no kind can push out another.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use coordination_client::raw::KeptBuffer;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};

use crate::limits::{
    CALL_COST_BYTES, CONNECTION_COST_BYTES, KEPT_ANSWER_PART, MAX_REQUESTS_SHARE,
    MAX_STREAM_WINDOW_BYTES, MIN_MEMORY_BUDGET, SHORT_READS_PART, WHOLE_ANSWER_BYTES,
    WINDOWS_PER_SHARE,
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
    /// Large reads of about two pages at most, until they are encoded.
    pub(crate) pages: Share,
    /// Long reads and snapshots, until they are encoded. Shorter reads use it while it has room.
    pub(crate) bulk: Share,
}

impl Budget {
    pub(crate) fn new(bytes: u64) -> Budget {
        let bytes = bytes.max(MIN_MEMORY_BUDGET);
        let eighth = usize::try_from(bytes).unwrap_or(usize::MAX) / 8;
        let kept = (eighth / KEPT_ANSWER_PART).min(WHOLE_ANSWER_BYTES);
        let reads = eighth + eighth / 2;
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
            pages: Share::new(reads / SHORT_READS_PART),
            bulk: Share::new(reads - reads / SHORT_READS_PART),
        }
    }

    /// Waits for room in `pages` or in `bulk`.
    pub(crate) async fn reserve_short(&self, bytes: usize) -> Held {
        tokio::select! {
            biased;
            held = self.pages.reserve(bytes) => held,
            held = self.bulk.reserve(bytes) => held,
        }
    }

    /// Whether others need the memory that stalled readers hold.
    pub(crate) fn is_short(&self) -> bool {
        self.bulk.is_awaited()
            || self.pages.is_awaited()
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
    /// The right to [grow](Held::grow) beyond the limit. Each who has it or wants it holds a clone.
    overdraft: Arc<Mutex<()>>,
    /// The bytes of those who wait for that right. They cannot give them back meanwhile.
    parked: AtomicUsize,
}

/// Counts bytes as parked.
struct Parked<'a>(&'a Account, usize);

impl<'a> Parked<'a> {
    fn new(account: &'a Account, bytes: usize) -> Parked<'a> {
        account.parked.fetch_add(bytes, SeqCst);
        account.freed.notify_waiters();
        Parked(account, bytes)
    }
}

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.0.parked.fetch_sub(self.1, SeqCst);
        self.0.freed.notify_waiters();
    }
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
        Held { account: self.0.clone(), bytes, overdraft: None }
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Held> {
        let mut held = self.charge(0);
        held.try_grow(bytes).then_some(held)
    }

    /// Waits in line until the bytes fit. More than the limit waits until nothing else is held.
    /// Those who [grow](Held::grow) go first.
    pub(crate) async fn reserve(&self, bytes: usize) -> Held {
        let _first = self.0.line.lock().await;
        let attempt = || match Arc::strong_count(&self.0.overdraft) {
            1 => self.try_reserve(bytes.min(self.0.limit)),
            _ => None,
        };
        let mut held = self.0.until(attempt).await;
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
    overdraft: Option<OwnedMutexGuard<()>>,
}

impl Held {
    pub(crate) fn is_of(&self, share: &Share) -> bool {
        Arc::ptr_eq(&self.account, &share.0)
    }

    pub(crate) fn try_grow(&mut self, more: usize) -> bool {
        let grown = |used: usize| used.checked_add(more).filter(|sum| *sum <= self.account.limit);
        let fits = self.account.used.fetch_update(SeqCst, SeqCst, grown).is_ok();
        if fits {
            self.bytes += more;
        }
        fits
    }

    /// Sets the bytes if the share is then within its limit, or holds nothing else. With the
    /// overdraft, parked bytes are no obstacle.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> bool {
        let Account { limit, used, parked, freed, .. } = &*self.account;
        let mut fits = false;
        let resized = |used: usize| {
            let others = used - self.bytes;
            let stuck = if self.overdraft.is_some() { parked.load(SeqCst) } else { 0 };
            fits = others + bytes <= *limit;
            (fits || others <= stuck).then_some(others + bytes)
        };
        if used.fetch_update(SeqCst, SeqCst, resized).is_err() {
            return false;
        }
        if self.overdraft.take_if(|_| fits).is_some() || bytes < self.bytes {
            freed.notify_waiters();
        }
        self.bytes = bytes;
        true
    }

    /// Waits until it has the bytes. Several who wait so could block each other for ever. So one at
    /// a time may exceed the limit, once all other holders are waiting too.
    pub(crate) async fn grow(&mut self, bytes: usize) {
        let account = self.account.clone();
        if self.overdraft.is_none() {
            let _parked = Parked::new(&account, self.bytes);
            self.overdraft = Some(account.overdraft.clone().lock_owned().await);
        }
        account.until(|| self.try_resize(bytes).then_some(())).await;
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
        if self.overdraft.take().is_some() {
            self.account.freed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::limits::SHORT_READ_BYTES;

    #[test]
    fn more_than_the_share_runs_alone() {
        let share = Share::new(10);
        let other = share.charge(1);
        let mut large = share.charge(2);
        assert!(large.grow(20).now_or_never().is_none() && !share.is_awaited());
        drop(other);
        let mut next = pin!(share.reserve(1));
        assert!(next.as_mut().now_or_never().is_none() && share.is_awaited());
        assert!(large.grow(20).now_or_never().is_some());
        assert!(next.as_mut().now_or_never().is_none());
        drop(large);
        assert!(next.now_or_never().is_some());
        assert!(share.reserve(20).now_or_never().is_some());
        assert_eq!(share.used(), 0);
    }

    #[test]
    fn of_those_who_outgrow_the_share_together_only_one_exceeds_it() {
        let share = Share::new(10);
        let [mut first, mut second] = [5, 5].map(|bytes| share.charge(bytes));
        assert!(first.grow(8).now_or_never().is_none());
        {
            let mut waiting = pin!(second.grow(8));
            assert!(waiting.as_mut().now_or_never().is_none());
            assert!(first.try_resize(8) && first.try_resize(30));
            // Other bytes make it wait, but it keeps its right.
            let other = share.charge(1);
            assert!(first.grow(40).now_or_never().is_none());
            drop(other);
            assert!(waiting.as_mut().now_or_never().is_none() && first.try_resize(40));
            drop(first);
            assert!(waiting.now_or_never().is_some());
        }
        assert!(share.reserve(2).now_or_never().is_some());
        assert_eq!(share.used(), 8);
    }

    #[test]
    fn short_reads_pass_a_long_one_and_use_its_share_while_that_is_free() {
        let budget = Budget::new(MIN_MEMORY_BUDGET);
        let short = || budget.reserve_short(SHORT_READ_BYTES).now_or_never();
        let all = Vec::from_iter(std::iter::from_fn(short));
        assert_eq!((all.len() * SHORT_READ_BYTES) as u64, MIN_MEMORY_BUDGET / 16 * 3);
        drop(all);
        let _long = budget.bulk.charge(1 << 30);
        assert_eq!(Vec::from_iter(std::iter::from_fn(short)).len(), 1);
    }
}
