//! Locks and semaphores.
//!
//! The holder of the lock `NAME` has the leased entry `["lock", NAME]`. Each holder of the
//! semaphore has `["lock", NAME, number]`. Each kind tests for the other.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::driver::WaitEnd;
use crate::limits::{LOCK_TEST_INTERVAL, LOCK_WATCH_DELAY, RETRY_PAUSE};
use crate::wait::{Waiting, persist};
use crate::{
    Answer, Batch, BoxFuture, Bytes, Compare, Delete, Error, Executed, Key, Lease, Put, Range,
    Result, Revision, Space, SpaceRequest, Subject, Test, Written, key,
};

/// The key of the lock with this name. Read or watch it to learn who holds the lock. The holders
/// of a semaphore are [under](Range::Under) it.
pub fn lock_key(name: &str) -> Key {
    key![coordination::waiters::LOCK, name]
}

impl Space {
    /// Waits for the lock with this name, in order of arrival.
    pub fn lock(&self, name: &str) -> LockBuilder {
        let (space, key, value) = (self.clone(), lock_key(name), Bytes::new());
        LockBuilder {
            space,
            key,
            value,
            holders: None,
            ttl: None,
            lease: None,
            timeout: None,
            on_sent: None,
        }
    }
}

/// A request for a lock. Dropping its future leaves the queue, and releases a lock that was granted
/// meanwhile. If the lock's own lease is lost during the wait, it queues again with a new one.
#[derive(Clone)]
#[must_use = "nothing is locked unless you await it"]
pub struct LockBuilder {
    space: Space,
    key: Key,
    value: Bytes,
    holders: Option<u64>,
    ttl: Option<Duration>,
    lease: Option<Lease>,
    timeout: Option<Duration>,
    on_sent: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl LockBuilder {
    /// Stores a value in the lock's entry, such as the address of a leader.
    pub fn value(mut self, value: impl AsRef<[u8]>) -> Self {
        self.value = Bytes::copy_from_slice(value.as_ref());
        self
    }

    /// Makes it a semaphore: it is granted while fewer than this many hold it, and nobody holds the
    /// exclusive lock of the same name. That lock waits until the semaphore has no holder.
    pub fn shared(mut self, holders: u64) -> Self {
        self.holders = Some(holders);
        self
    }

    /// Sets the time of the lock's own lease.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Uses this lease instead of creating one, which saves a request. Releasing then needs the
    /// right `take`. If it stays unknown whether the lock was granted, the lease is lost.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.lease = Some(lease.clone());
        self
    }

    /// Gives up with [`Error::TimedOut`] after this time. With a shorter time, the cluster still
    /// gets its [answer time](crate::Coordination::answer_time) to grant a free lock.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Calls `hook` each time that the request to join the queue has been sent. The requests that
    /// this connection sends from then on are executed after it. The hook must not block.
    pub fn on_sent(mut self, hook: impl Fn() + Send + Sync + 'static) -> Self {
        self.on_sent = Some(Arc::new(hook));
        self
    }

    /// Takes the lock if it is free now.
    pub async fn try_now(self) -> Result<Option<Lock>> {
        Ok(self.first_try().await?.0)
    }

    async fn first_try(&self) -> Result<(Option<Lock>, Lease)> {
        let lease = self.first_lease().await?;
        Ok((self.try_with(lease.clone()).await?, lease))
    }

    /// Repeats a call through an outage, unless the program's lease is lost with the first failure.
    async fn persist<T, F: Future<Output = Result<T>>>(&self, call: impl Fn() -> F) -> Result<T> {
        if self.lease.is_some() { call().await } else { persist(call).await }
    }

    async fn try_with(&self, lease: Lease) -> Result<Option<Lock>> {
        let (this, (sender, result)) = (self.clone(), oneshot::channel());
        // If the caller goes away, the lock is dropped with the channel, and so released.
        self.space.driver().clean_up(async move {
            let _ = sender.send(match this.space.batch(this.batch(&lease)).await {
                Ok(done) if !done.outcome.passed => Ok(None),
                result => this.settle(lease, result).map(Some),
            });
        });
        result.await.unwrap_or(Err(Error::Unknown))
    }

    async fn first_lease(&self) -> Result<Lease> {
        if self.holders == Some(0) {
            return Err(Error::Usage("a semaphore for 0 holders is never free; allow at least 1"));
        }
        match &self.lease {
            Some(lease) => {
                lease.handle_in(&self.space)?;
                lease.loss().map_or_else(|| Ok(lease.clone()), Err)
            }
            None => self.space.lease(self.ttl).await,
        }
    }

    fn batch(&self, lease: &Lease) -> Batch {
        let all = Range::Under(self.key.clone());
        let tests = match self.holders {
            None => vec![Test::absent(all)],
            Some(most) => {
                vec![Test::absent(&self.key), Test::new(all, Compare::Less, Subject::Count(most))]
            }
        };
        let put = Put::new(self.key.clone(), self.value.clone()).leased(lease.id());
        Batch { tests, ..Batch::default() }.then(Put { numbered: self.holders.is_some(), ..put })
    }

    async fn run(self) -> Result<Lock> {
        let began = tokio::time::Instant::now();
        let Some(limit) = self.timeout else {
            return self.queue(self.persist(|| self.first_lease()).await?).await;
        };
        let patience = limit.max(self.space.coordination.answer_time());
        let tried = timeout(patience, self.persist(|| self.first_try())).await;
        let (lock, lease) = tried.map_err(|_| Error::TimedOut(limit))??;
        if let Some(lock) = lock {
            return Ok(lock);
        }
        let left = limit.checked_sub(began.elapsed()).ok_or(Error::TimedOut(limit))?;
        timeout(left, self.queue(lease)).await.unwrap_or(Err(Error::TimedOut(limit)))
    }

    async fn queue(&self, mut lease: Lease) -> Result<Lock> {
        loop {
            // A lease of the lock's own is dropped with this future, which releases the lock.
            let this = self.clone();
            let undo = move |_, end| -> BoxFuture<()> {
                drop(this.lease.clone().map(|lease| this.settle(lease, granted(end))));
                Box::pin(async {})
            };
            let batch = self.batch(&lease);
            let space = self.space.pinned()?;
            let end = match self.persist(|| space.check_plain_wait(&batch)).await {
                Ok(()) => {
                    let mut waiting = Waiting::begin(&space, &lease, batch, Box::new(undo))?;
                    self.on_sent.iter().for_each(|hook| hook());
                    waiting.end().await
                }
                Err(error) => WaitEnd::Failed(error),
            };
            let has_waited = matches!(end, WaitEnd::RanAfterWait(_));
            let result = match granted(end) {
                Err(error) => match self.space.recover(space.own_key_id(), error).await {
                    Ok(()) => continue,
                    Err(error) => Err(error),
                },
                done => done,
            };
            let result = match self.settle(lease, result) {
                Ok(lock) if has_waited => lock.confirmed().await,
                result => result,
            };
            match result {
                Err(Error::LockLost(_)) if self.lease.is_none() => {}
                Err(error) if error.is_transient() && self.lease.is_none() => {}
                result => return result,
            }
            sleep(RETRY_PAUSE).await;
            lease = persist(|| self.space.lease(self.ttl)).await?;
        }
    }

    /// Turns the result of the batch into a lock, or makes sure that no entry stays behind.
    fn settle(&self, lease: Lease, result: Result<Executed>) -> Result<Lock> {
        let mut done = result.inspect_err(|error| {
            if error.may_have_happened() {
                lease.give_up();
            }
        })?;
        let Written { revision: token, key, .. } =
            Written::new(self.key.clone(), done.revision, done.outcome.outcomes.pop())?;
        let (space, owns_lease) = (self.space.clone(), self.lease.is_none());
        let holding = Holding { space, key, token, lease, owns_lease };
        let (notice, deleted) = watch::channel(false);
        let monitor = self.space.driver().runtime.spawn(holding.clone().monitor(notice));
        let lock = Lock { holding, deleted, monitor: monitor.abort_handle(), released: false };
        lock.lease().loss().map_or(Ok(lock), Err)
    }
}

awaitable!(LockBuilder => Lock);

fn granted(end: WaitEnd) -> Result<Executed> {
    match end {
        WaitEnd::Ran(done) | WaitEnd::RanAfterWait(done) => Ok(done),
        WaitEnd::Failed(error) => Err(error),
        WaitEnd::Cancelled | WaitEnd::GivenBack => Err(Error::Closed),
    }
}

/// A held lock. Dropping it releases the lock in the background.
#[must_use = "the lock is released when it is dropped"]
pub struct Lock {
    holding: Holding,
    deleted: watch::Receiver<bool>,
    monitor: AbortHandle,
    released: bool,
}

impl Lock {
    /// N7: a grant may have been on its way for any time, so only a new read shows who holds it.
    async fn confirmed(self) -> Result<Lock> {
        let is_held = tokio::select! {
            biased;
            why = self.lost() => return Err(why),
            is_held = persist(|| self.holding.is_current()) => is_held?,
        };
        if !is_held {
            return Err(Error::LockLost(self.key().clone()));
        }
        self.lease().loss().map_or(Ok(self), Err)
    }

    /// The fencing token. It is larger than that of every earlier holder. Holders of a semaphore
    /// have different tokens at the same time.
    pub fn token(&self) -> Revision {
        self.holding.token
    }

    /// The key of this holder's entry. A put on it loses the lock, unless it
    /// [keeps the lease](crate::PutBuilder::keep_lease).
    pub fn key(&self) -> &Key {
        &self.holding.key
    }

    /// The lease on which the lock depends.
    pub fn lease(&self) -> &Lease {
        &self.holding.lease
    }

    /// A test that passes only while this holder has the lock.
    pub fn test(&self) -> Test {
        self.holding.test()
    }

    /// Whether the lease is valid, and the entry is not known to be deleted or replaced.
    pub fn is_held(&self) -> bool {
        !*self.deleted.borrow() && self.lease().is_valid()
    }

    /// Waits until the lock is lost, and returns why. Dropping the future loses nothing.
    ///
    /// A lease that runs out is reported before anybody else gets the lock. If a client deletes or
    /// replaces the entry, or ends the lease, the notice comes afterwards.
    pub async fn lost(&self) -> Error {
        let mut deleted = self.deleted.clone();
        tokio::select! {
            biased;
            why = self.lease().lost() => why,
            Ok(_) = deleted.wait_for(|deleted| *deleted) => Error::LockLost(self.key().clone()),
        }
    }

    /// Releases the lock, and waits until the service has confirmed that. A lock that is lost
    /// already is no error. After a failure, the library keeps trying in the background.
    pub async fn release(mut self) -> Result<()> {
        self.holding.release().await?;
        self.released = true;
        Ok(())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.monitor.abort();
        if !self.released {
            self.holding.space.driver().clean_up(self.holding.clone().insist_on_release());
        }
    }
}

/// One holder's entry.
#[derive(Clone)]
struct Holding {
    space: Space,
    key: Key,
    token: Revision,
    lease: Lease,
    owns_lease: bool,
}

impl Holding {
    fn test(&self) -> Test {
        Test::new(&self.key, Compare::Equal, Subject::Created(self.token))
    }

    fn test_lease(&self, compare: Compare) -> Test {
        Test::new(&self.key, compare, Subject::Lease(self.lease.id()))
    }

    /// A batch that passes while the entry exists and has the lease.
    fn if_held(&self) -> Batch {
        Batch::default().when(self.test()).when(self.test_lease(Compare::Equal))
    }

    /// A linearizable read, ahead of the program's requests.
    async fn is_current(&self) -> Result<bool> {
        match self.space.query(&SpaceRequest::Batch(self.if_held())).await {
            Some(result) => expect!(result.reply.answer?, Answer::Batch(done) => done.passed),
            None => self.space.urgent(self.if_held()).await,
        }
    }

    /// Deletes the entry, also if a put has taken it off the lease.
    async fn delete(&self) -> Result<()> {
        // In a space that was created again, another holder can have the same token.
        let unless_foreign = Batch::default()
            .when(self.test_lease(Compare::NotEqual))
            .when(Test::new(&self.key, Compare::Equal, Subject::Version(1)))
            .otherwise(Delete::new(&self.key));
        self.space.urgent(Batch::default().when(self.test()).then(unless_foreign)).await.map(drop)
    }

    async fn release(&self) -> Result<()> {
        if !self.owns_lease {
            return self.delete().await;
        }
        match tokio::join!(self.lease.end(), self.delete()) {
            // Ending the lease does not need the right `take`.
            (ended, Err(Error::Refused(_) | Error::Closed)) => ended,
            (ended, deleted) => ended.and(deleted),
        }
    }

    async fn insist_on_release(self) {
        while let Err(error) = self.release().await
            && self.lease.is_valid()
        {
            if !error.is_transient() {
                return tracing::warn!(key = %self.key, %error, "cannot release a lock");
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Gives notice when the entry is gone, or no longer has the lease.
    async fn monitor(self, notice: watch::Sender<bool>) {
        sleep(LOCK_WATCH_DELAY).await;
        while self.lease.is_valid() {
            // Without a permit or the right to read, only the test is left.
            let permit = self.space.coordination.0.lock_watches.try_acquire();
            let watch = self.space.watch(&self.key).changes_only().lease(&self.lease);
            let mut watch = if permit.is_ok() { watch.await.ok() } else { None };
            loop {
                match self.space.urgent(self.if_held()).await {
                    Ok(true) => {}
                    Ok(false) => return notice.send_modify(|deleted| *deleted = true),
                    Err(_) => break,
                }
                let Some(watch) = &mut watch else { break };
                // A watch does not show a put that names other readers.
                if let Ok(Err(_)) = timeout(self.lease.ttl(), watch.next()).await {
                    break;
                }
            }
            drop((watch, permit));
            sleep(LOCK_TEST_INTERVAL).await;
        }
    }
}
