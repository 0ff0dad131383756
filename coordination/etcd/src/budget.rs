//! The one budget for the memory that programs can make a front end hold.
//!
//! It has a share for each kind of use, so that no kind can push out another.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::sync::{Mutex, Notify};

pub(crate) struct Budget {
    /// Connections, calls and their requests.
    pub(crate) calls: Share,
    /// Watches, and what waits in the queues of streams.
    pub(crate) streams: Share,
    /// Long reads and their answers.
    pub(crate) bulk: Share,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Budget {
        let share = |part| Share::new(bytes / part);
        Budget { calls: share(4), streams: share(4), bulk: share(2) }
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
        loop {
            let freed = pin!(self.0.freed.notified());
            if let Some(mut held) = self.try_reserve(bytes.min(self.0.limit)) {
                held.resize(bytes);
                return held;
            }
            freed.await;
        }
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
