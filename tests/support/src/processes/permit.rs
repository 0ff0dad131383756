//! Limits how many clusters run at a time. Each has at least six processes, and the machine may
//! have only two cores.

use std::sync::{Condvar, Mutex, PoisonError};

const CLUSTERS: usize = 5;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Permission to run a number of clusters.
pub struct Permit(usize);

impl Permit {
    /// Waits for permission to run one cluster.
    pub fn wait() -> Permit {
        Permit::wait_for(1)
    }

    /// Takes all permits, so that no other test runs a cluster meanwhile.
    pub fn wait_for_all() -> Permit {
        Permit::wait_for(CLUSTERS)
    }

    /// Takes `count` permits atomically. Two tests that each held a part could deadlock.
    fn wait_for(count: usize) -> Permit {
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let full = |running: &mut usize| *running + count > CLUSTERS;
        let running = ENDED.wait_while(running, full);
        *running.unwrap_or_else(PoisonError::into_inner) += count;
        Permit(count)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= self.0;
        // Wake all waiters, because they need different numbers of permits.
        ENDED.notify_all();
    }
}
