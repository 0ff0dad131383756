//! The two ways to get a job from a range of keys: delete it, or lock it until it is done.

use std::collections::HashSet;
use std::time::Duration;

use coordination_client::batch::{Compare, Outcome, Subject, Test};
use coordination_client::calls::persist;
use coordination_client::{Batch, Delete, Error, Key, Range, Refusal, Result, Space, lock_key};
use tokio::time::{Instant, timeout};

use crate::holding::Holding;
use crate::reply::Entry;

/// The name of a job's lock is this and its key, as in `examples/worker_queue.rs`.
const JOB_LOCK: &str = "job ";
/// How many free jobs a worker tries before it reads the queue again.
const CANDIDATES: u64 = 32;

/// Deletes the first entry. It always uses a wait, because a dropped wait gives its entry back.
pub(crate) async fn take(space: Space, range: Range, limit: Option<Duration>) -> Result<Entry> {
    let test = Test::new(range.clone(), Compare::Greater, Subject::Takeable(0));
    let batch = Batch::default().when(test).then(Delete { range, limit: Some(1), old: true });
    let mut done = space.wait(batch).timeout(limit.unwrap_or(Duration::MAX)).await?;
    let Some(Outcome::Delete { mut old, .. }) = done.outcome.outcomes.pop() else {
        return Err(Error::WrongApplication);
    };
    old.pop().map(Entry::from).ok_or(Error::WrongApplication)
}

/// Locks the first entry that no other worker has locked.
pub(crate) async fn claim(
    space: Space,
    jobs: Range,
    ttl: Option<Duration>,
    limit: Option<Duration>,
) -> Result<(Holding, Entry)> {
    let ttl = ttl.unwrap_or(space.coordination().default_lease());
    let limit = limit.unwrap_or(Duration::MAX);
    let patience = limit.saturating_add(space.coordination().answer_time());
    let worker = Worker { space, jobs, ttl, limit, began: Instant::now() };
    let search = async {
        loop {
            match persist(|| worker.search()).await {
                Ok(Some(job)) => return Ok(job),
                Ok(None) | Err(Error::Refused(Refusal::TooOld { .. })) => {}
                Err(error) => return Err(error),
            }
        }
    };
    timeout(patience, search).await.unwrap_or(Err(Error::Unavailable(patience)))
}

struct Worker {
    space: Space,
    jobs: Range,
    ttl: Duration,
    limit: Duration,
    began: Instant,
}

impl Worker {
    /// Returns a job, or `None` when it is worth looking again.
    async fn search(&self) -> Result<Option<(Holding, Entry)>> {
        let Worker { space, jobs, .. } = self;
        let locks = Range::Prefix(lock_key(JOB_LOCK));
        let held = space.list(locks.clone()).keys_only().await?;
        let busy: HashSet<Key> = held.entries.into_iter().map(|lock| lock.key).collect();
        let first = space.list(jobs.clone()).keys_only().limit(busy.len() as u64 + CANDIDATES);
        for job in first.await?.entries {
            let name = format!("{JOB_LOCK}{}", job.key);
            if !busy.contains(&lock_key(&name))
                && let Some(lock) = space.lock(&name).ttl(self.ttl).try_now().await?
                && let Some(job) = space.get(job.key).await?
            {
                return Ok(Some((lock.into(), job.into())));
            }
        }
        let change = async {
            let mut added = space.watch(jobs.clone()).after(held.revision).await?;
            let mut released = space.watch(locks).after(held.revision).await?;
            tokio::select! {
                change = added.next() => change,
                change = released.next() => change,
            }
        };
        let timed_out = || Error::TimedOut(self.limit);
        let left = self.limit.checked_sub(self.began.elapsed()).ok_or_else(timed_out)?;
        timeout(left, change).await.map_err(|_| timed_out())??;
        Ok(None)
    }
}
