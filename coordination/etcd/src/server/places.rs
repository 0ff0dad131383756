//! How many connections are open. The limit of files and the budget go in, and places come out.
//!
//! When all places are taken, a connection gets a spare one for a moment, for a probe or a renewal.

use std::future::pending;
use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use crate::limits::{
    MAX_MONITORING_CONNECTIONS, OWN_FILES, RETRY_PAUSE, SPARE_CONNECTIONS, SPARE_GRACE, SPARE_TIME,
};

pub(super) struct Places {
    pub(super) limit: usize,
    regular: Arc<Semaphore>,
    spare: Arc<Semaphore>,
    /// A connection waits for a spare place.
    wanted: Notify,
}

pub(super) struct Place {
    pub(super) is_spare: bool,
    _permit: OwnedSemaphorePermit,
}

impl Places {
    fn new(limit: usize, spare: usize) -> Arc<Places> {
        let [regular, spare] = [limit, spare].map(|count| Arc::new(Semaphore::new(count)));
        Arc::new(Places { limit, regular, spare, wanted: Notify::new() })
    }

    pub(super) fn for_programs(in_budget: usize, monitoring_ports: usize) -> Arc<Places> {
        let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
        let files = usize::try_from(files).unwrap_or(usize::MAX);
        let kept = OWN_FILES + monitoring_ports * MAX_MONITORING_CONNECTIONS;
        let all = (files - kept.min(files / 2)).min(in_budget);
        let spare = SPARE_CONNECTIONS.min(all / 8);
        Places::new(all - spare, spare)
    }

    pub(super) fn for_monitoring() -> Arc<Places> {
        let spare = MAX_MONITORING_CONNECTIONS / 8;
        Places::new(MAX_MONITORING_CONNECTIONS - spare, spare)
    }

    pub(super) async fn take(&self) -> Place {
        loop {
            for (places, is_spare) in [(&self.regular, false), (&self.spare, true)] {
                if let Ok(_permit) = places.clone().try_acquire_owned() {
                    return Place { is_spare, _permit };
                }
            }
            self.wanted.notify_waiters();
            let _ = timeout(RETRY_PAUSE, self.spare.acquire()).await;
        }
    }

    /// Returns when the connection has to give up its place.
    pub(super) async fn expiry(&self, place: &Place) {
        if !place.is_spare {
            return pending().await;
        }
        sleep(SPARE_GRACE).await;
        let _ = timeout(SPARE_TIME, self.wanted.notified()).await;
    }
}
