//! Limits the open connections with a semaphore, so that they exhaust neither the process's file
//! descriptors nor its memory budget.
//!
//! A few slots are kept in reserve, and are lent only for a moment. Without them, a full front end
//! would fail its health checks, and programs that reconnect would lose their leases.

use std::future::pending;
use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use crate::limits::{
    MAX_MONITORING_CONNECTIONS, OWN_FILES, RETRY_PAUSE, SPARE_CONNECTIONS, SPARE_GRACE, SPARE_TIME,
};

pub(super) struct ConnectionSlots {
    pub(super) limit: usize,
    regular: Arc<Semaphore>,
    spare: Arc<Semaphore>,
    /// A connection waits for a spare slot.
    wanted: Notify,
}

pub(super) struct ConnectionSlot {
    pub(super) is_spare: bool,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlots {
    fn new(limit: usize, spare: usize) -> Arc<ConnectionSlots> {
        let [regular, spare] = [limit, spare].map(|count| Arc::new(Semaphore::new(count)));
        Arc::new(ConnectionSlots { limit, regular, spare, wanted: Notify::new() })
    }

    pub(super) fn for_programs(in_budget: usize, monitoring_ports: usize) -> Arc<ConnectionSlots> {
        let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
        let files = usize::try_from(files).unwrap_or(usize::MAX);
        let kept = OWN_FILES + monitoring_ports * MAX_MONITORING_CONNECTIONS;
        let all = (files - kept.min(files / 2)).min(in_budget);
        let spare = SPARE_CONNECTIONS.min(all / 8);
        ConnectionSlots::new(all - spare, spare)
    }

    pub(super) fn for_monitoring() -> Arc<ConnectionSlots> {
        let spare = MAX_MONITORING_CONNECTIONS / 8;
        ConnectionSlots::new(MAX_MONITORING_CONNECTIONS - spare, spare)
    }

    pub(super) async fn take(&self) -> ConnectionSlot {
        loop {
            for (slots, is_spare) in [(&self.regular, false), (&self.spare, true)] {
                if let Ok(_permit) = slots.clone().try_acquire_owned() {
                    return ConnectionSlot { is_spare, _permit };
                }
            }
            self.wanted.notify_waiters();
            let _ = timeout(RETRY_PAUSE, self.spare.acquire()).await;
        }
    }

    /// Returns when the connection has to give up its slot.
    pub(super) async fn expiry(&self, slot: &ConnectionSlot) {
        if !slot.is_spare {
            return pending().await;
        }
        sleep(SPARE_GRACE).await;
        let _ = timeout(SPARE_TIME, self.wanted.notified()).await;
    }
}
