//! The time that a call waits on purpose, as for a lock. It does not count as latency, because
//! etcd's alerts would take it for a slow server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::locked;

/// The sum for one call. Its clones share it.
#[derive(Clone, Default)]
pub(crate) struct Waits(Arc<Mutex<Duration>>);

/// A wait that lasts until it is dropped, so it counts even if the caller gives up.
pub(crate) struct Wait<'a>(&'a Waits, Instant);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let Wait(Waits(total), began) = self;
        *locked(total) += began.elapsed();
    }
}

impl Waits {
    pub(crate) fn begin(&self) -> Wait<'_> {
        Wait(self, Instant::now())
    }

    pub(super) fn total(&self) -> Duration {
        *locked(&self.0)
    }
}
