//! Tells a caller the ids of the requests that were sent for it, for its debug log.
//!
//! A request gets its id only when the background task sends it, and layers above the client may
//! repeat, split or bundle a caller's work. So the caller runs its work under a [`Trail`], which
//! travels with each request. Ids are noted only while debug lines are logged.

use std::sync::{Arc, Mutex, PoisonError};

use shared_registers::details::Tag;
use shared_registers::ids::OrderId;

/// The ids that one caller keeps. It keeps the latest, because its last request does its work.
const KEPT_IDS: usize = 16;

tokio::task_local! {
    static CURRENT: Trail;
}

/// The callers for whom requests are made. The default has none, and allocates nothing.
#[derive(Clone, Default)]
pub struct Trail(Vec<Arc<Mutex<Vec<OrderId>>>>);

impl Trail {
    /// The trail of one new caller.
    pub fn begin() -> Trail {
        Trail(vec![Arc::default()])
    }

    /// The trail under which the running future works. Take it along to any other task.
    pub fn current() -> Trail {
        CURRENT.try_with(Trail::clone).unwrap_or_default()
    }

    /// The trail of a request that serves all these callers.
    pub fn joined(trails: impl IntoIterator<Item = Trail>) -> Trail {
        Trail(trails.into_iter().flat_map(|trail| trail.0).collect())
    }

    /// Runs `work`, and notes the requests that it makes.
    pub fn follow<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// The ids so far, as the logs of clients, guests and hosts write them.
    pub fn tags(&self) -> Vec<String> {
        let ids = self
            .0
            .iter()
            .flat_map(|ids| ids.lock().unwrap_or_else(PoisonError::into_inner).clone());
        ids.map(|id| Tag(id).to_string()).collect()
    }

    pub(crate) fn note(&self, id: OrderId) {
        for ids in &self.0 {
            let mut ids = ids.lock().unwrap_or_else(PoisonError::into_inner);
            if ids.len() == KEPT_IDS {
                ids.remove(0);
            }
            ids.push(id);
        }
    }
}
