//! Limits how many clusters run at a time. Each has at least six processes, and the machine may
//! have only two cores.

use std::sync::{Condvar, Mutex, PoisonError};

static CLUSTERS: Permits = Permits::new(4);

/// A fixed number of permits.
pub struct Permits {
    all: usize,
    taken: Mutex<usize>,
    returned: Condvar,
}

impl Permits {
    /// Creates `all` permits.
    pub const fn new(all: usize) -> Permits {
        Permits { all, taken: Mutex::new(0), returned: Condvar::new() }
    }

    /// Takes `count` permits atomically. Two tests that each held a part could deadlock.
    pub fn take(&'static self, count: usize) -> Permit {
        let taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = self.returned.wait_while(taken, |taken| *taken + count > self.all);
        *taken.unwrap_or_else(PoisonError::into_inner) += count;
        Permit { from: self, count }
    }
}

/// Some permits. They are returned on drop.
pub struct Permit {
    from: &'static Permits,
    count: usize,
}

impl Permit {
    /// Waits for permission to run one cluster.
    pub fn wait() -> Permit {
        CLUSTERS.take(1)
    }

    /// Takes all permits, so that no other test runs a cluster meanwhile.
    pub fn wait_for_all() -> Permit {
        CLUSTERS.take(CLUSTERS.all)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *self.from.taken.lock().unwrap_or_else(PoisonError::into_inner) -= self.count;
        // Wake all waiters, because they need different numbers of permits.
        self.from.returned.notify_all();
    }
}
