//! Batches that wait until their tests pass, and what happens when their future is dropped.

use std::collections::BTreeSet;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use coordination::session::{Handle, Input};
use futures_util::future::try_join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::driver::{Receiver, WaitEnd};
use crate::encrypting::nonces;
use crate::limits::RETRY_PAUSE;
use crate::{
    Batch, BatchOutcome, BoxFuture, Content, Entry, Error, Executed, Lease, LeaseChange, LeaseId,
    Loss, Operation, Outcome, Put, Refusal, Result, Space, SpaceKey, Test,
};

impl Space {
    /// Runs a batch as soon as its tests pass. It must have no `otherwise`.
    pub fn wait(&self, batch: Batch) -> WaitBuilder<Executed> {
        WaitBuilder::new(self, batch, Ok)
    }
}

/// A waiting batch.
///
/// Dropping its future cancels it. If it has run, what it deleted is given back, and what it put
/// stays. If the deletion was final already, this client writes the entries that the batch
/// returned again, as their new owner. That needs the right `add`, and leaves out other clients'
/// secrets. [`Self::timeout`] and [`Self::cancel_on`] have none of these limits.
///
/// A batch that has waited, and has deleted nothing, succeeds only if a new read finds the leases
/// of its puts. Otherwise the result is [`Error::LeaseLost`].
///
/// If the shared lease is lost, a batch without a put waits on under a new one. In an encrypted
/// space, a batch that tests values queues again whenever they change, and may miss a brief one.
#[must_use = "nothing waits unless you await it"]
pub struct WaitBuilder<T> {
    space: Space,
    batch: Batch,
    lease: Option<Lease>,
    timeout: Duration,
    cancel: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
    convert: Box<dyn FnOnce(Executed) -> Result<T> + Send + Sync>,
}

impl<T> WaitBuilder<T> {
    pub(crate) fn new(
        space: &Space,
        batch: Batch,
        convert: impl FnOnce(Executed) -> Result<T> + Send + Sync + 'static,
    ) -> Self {
        let (space, cancel, convert) = (space.clone(), Box::pin(pending()), Box::new(convert));
        WaitBuilder { space, batch, lease: None, timeout: Duration::MAX, cancel, convert }
    }

    /// Waits under this lease instead of the one that the space's waits and watches share. If it
    /// is lost, the wait fails, unless the batch has deleted entries for good.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.lease = Some(lease.clone());
        self
    }

    /// Cancels the wait after this time. When the service has confirmed that, the result is
    /// [`Error::TimedOut`], or that of the batch if it has run meanwhile.
    ///
    /// A cluster that does not answer gets the [answer time](crate::Coordination::answer_time)
    /// more. The result is then [`Error::Unavailable`] or [`Error::Unknown`].
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Like [`Self::timeout`], but cancels when `event` completes, with [`Error::Cancelled`].
    pub fn cancel_on(mut self, event: impl Future<Output = ()> + Send + Sync + 'static) -> Self {
        self.cancel = Box::pin(event);
        self
    }

    /// A full service gives no lease to wait under. A batch that need not wait still runs, or
    /// nobody could take entries to make room.
    async fn run_once(self, full: Error) -> Result<T> {
        let (space, batch, (sender, end)) = (self.space.clone(), self.batch, oneshot::channel());
        self.space.driver().clean_up(async move {
            let _ = sender.send(match space.batch(batch).await {
                Ok(done) if done.outcome.passed => WaitEnd::Ran(done),
                result => WaitEnd::Failed(result.err().unwrap_or(full)),
            });
        });
        let undo: Undo = Box::new(|space, end| Box::pin(restore(space, end)));
        match (Waiting { space: self.space, id: None, open: Some((end, undo)), sealed: None })
            .end()
            .await
        {
            WaitEnd::Ran(done) | WaitEnd::RanAfterWait(done) => (self.convert)(done),
            WaitEnd::Failed(error) => Err(error),
            WaitEnd::Cancelled | WaitEnd::GivenBack => Err(Error::Closed),
        }
    }

    /// Waits once, for at most the time `left`. Also returns why the wait was cancelled, if it was.
    async fn queue(
        &mut self,
        pinned: &Space,
        lease: &Lease,
        batch: Batch,
        left: Duration,
    ) -> Result<(WaitEnd, Option<Error>)> {
        let answer_time = self.space.coordination.answer_time();
        // The space may have a new key by then.
        let space = self.space.clone();
        let undo = move |_, end| -> BoxFuture<()> { Box::pin(restore(space, end)) };
        let mut waiting = Waiting::begin(pinned, lease, batch, Box::new(undo))?;
        let why = tokio::select! {
            biased;
            end = waiting.end() => return Ok((end, None)),
            () = &mut self.cancel => Error::Cancelled,
            () = sleep(left) => Error::TimedOut(self.timeout),
        };
        Ok((waiting.cancel(answer_time).await, Some(why)))
    }

    /// N7: the program's lease, and those to which the batch has bound entries, must still exist.
    /// A wait that is cancelled already has no `time_left`.
    async fn confirm_leases(&mut self, done: &Executed, time_left: Option<Duration>) -> Result<()> {
        let mut leases = BTreeSet::from_iter(self.lease.as_ref().map(Lease::id));
        add_bound_leases(&self.batch, &done.outcome, &mut leases);
        let space = &self.space;
        let reads = leases.into_iter().map(|id| persist(move || space.lease_info(id, false)));
        let given_up = async {
            if let Some(time_left) = time_left {
                let _ = timeout(time_left, &mut self.cancel).await;
            }
            sleep(space.coordination.answer_time()).await;
        };
        let result = tokio::select! {
            biased;
            result = try_join_all(reads) => result,
            () = given_up => Err(Error::Unknown),
        };
        result.map(drop).map_err(|error| match error {
            Error::Refused(Refusal::Expired(_)) => Error::LeaseLost(Loss::Gone),
            Error::Refused(why) => Error::LeaseLost(Loss::Refused(why)),
            _ => Error::Unknown,
        })
    }

    /// What a batch has deleted is returned even if the lease is lost, because it is gone for good.
    fn finish(self, done: Executed) -> Result<T> {
        let lost = self.lease.as_ref().and_then(Lease::loss);
        match lost.filter(|_| !done.has_deleted()) {
            Some(Error::Refused(why)) => Err(Error::LeaseLost(Loss::Refused(why))),
            Some(lost) => Err(lost),
            None => (self.convert)(done),
        }
    }

    async fn run(mut self) -> Result<T> {
        if !self.batch.otherwise.is_empty() {
            return Err(Error::Usage("a batch that waits has no `otherwise`; leave it out"));
        }
        let (began, answer_time) = (Instant::now(), self.space.coordination.answer_time());
        let left = |limit: Duration| limit.saturating_sub(began.elapsed());
        let for_lease = self.timeout.max(answer_time);
        let repeatable = self.lease.is_none() && !puts(&self.batch);
        loop {
            let lease = match &self.lease {
                Some(lease) => lease.clone(),
                None => tokio::select! {
                    biased;
                    () = &mut self.cancel => return Err(Error::Cancelled),
                    lease = persist(|| self.space.shared_lease()) => match lease {
                        Err(full) if full.is_service_full() => return self.run_once(full).await,
                        lease => lease?,
                    },
                    () = sleep(left(for_lease)) => return Err(Error::Unavailable(for_lease)),
                },
            };
            let (space, batch) = (self.space.pinned()?, &self.batch);
            let batch = tokio::select! {
                biased;
                batch = persist(|| space.decided(batch.clone())) => batch,
                () = &mut self.cancel => return Err(Error::Cancelled),
                () = sleep(left(self.timeout).saturating_add(answer_time)) => {
                    return Err(Error::Unavailable(for_lease));
                }
            };
            let (end, cancelled) = match batch {
                Ok(batch) => self.queue(&space, &lease, batch, left(self.timeout)).await?,
                Err(error) => (WaitEnd::Failed(error), None),
            };
            match end {
                WaitEnd::RanAfterWait(done) if !done.has_deleted() => {
                    let time_left = cancelled.is_none().then(|| left(self.timeout));
                    self.confirm_leases(&done, time_left).await?;
                    return self.finish(done);
                }
                WaitEnd::Ran(done) | WaitEnd::RanAfterWait(done) => return self.finish(done),
                WaitEnd::Cancelled | WaitEnd::GivenBack => {
                    return Err(cancelled.unwrap_or(Error::Closed));
                }
                WaitEnd::Failed(lost @ Error::LeaseLost(_))
                    if repeatable && lost.is_transient() => {}
                WaitEnd::Failed(Error::Contended) => {}
                WaitEnd::Failed(error) => {
                    self.space.recover(space.own_key_id(), error).await?;
                    // Even with a short time limit, the batch gets one attempt that counts.
                    if matches!(cancelled, Some(Error::TimedOut(_))) && !left(for_lease).is_zero() {
                        continue;
                    }
                }
            }
            if let Some(why) = cancelled {
                return Err(why);
            }
        }
    }
}

impl<T: 'static> IntoFuture for WaitBuilder<T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

/// Repeats a call for as long as the cluster does not answer. It must be safe to repeat.
pub async fn persist<T, F: IntoFuture<Output = Result<T>>>(call: impl Fn() -> F) -> Result<T> {
    loop {
        match call().await {
            Err(error) if error.is_transient() => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn puts(batch: &Batch) -> bool {
    batch.then.iter().chain(&batch.otherwise).any(|operation| match operation {
        Operation::Put(_) => true,
        Operation::Batch(inner) => puts(inner),
        Operation::Get(_) | Operation::Delete(_) => false,
    })
}

/// Adds the leases of the puts that have run.
fn add_bound_leases(batch: &Batch, done: &BatchOutcome, leases: &mut BTreeSet<LeaseId>) {
    let branch = if done.passed { &batch.then } else { &batch.otherwise };
    for step in branch.iter().zip(&done.outcomes) {
        match step {
            (Operation::Put(Put { lease: LeaseChange::Set(id), .. }), _) => _ = leases.insert(*id),
            (Operation::Batch(inner), Outcome::Batch(done)) => {
                add_bound_leases(inner, done, leases)
            }
            _ => {}
        }
    }
}

/// Deals with the end of a wait that nobody awaits any more.
pub(crate) type Undo = Box<dyn FnOnce(Space, WaitEnd) -> BoxFuture<()> + Send>;

/// A wait that is under way.
pub(crate) struct Waiting {
    space: Space,
    /// The session's name for it, unless it runs without a lease.
    id: Option<Handle>,
    /// `None` once the caller has the result.
    open: Option<(oneshot::Receiver<WaitEnd>, Undo)>,
    sealed: Sealed,
}

/// In an encrypted space: the key of a wait, and the batch whose result it opens.
type Sealed = Option<(Arc<SpaceKey>, Batch)>;

fn decrypt(space: &Space, sealed: Sealed, mut end: WaitEnd) -> WaitEnd {
    let (Some((key, batch)), WaitEnd::Ran(done) | WaitEnd::RanAfterWait(done)) = (sealed, &mut end)
    else {
        return end;
    };
    match key.open_batch(&batch, &mut done.outcome) {
        Ok(()) => end,
        Err(why) => WaitEnd::Failed(space.forged(why)),
    }
}

impl Waiting {
    /// In an encrypted space, the batch's tests of values must be [decided](Space::decided).
    pub(crate) fn begin(
        space: &Space,
        lease: &Lease,
        mut batch: Batch,
        undo: Undo,
    ) -> Result<Waiting> {
        let key = space.pin()?;
        if let Some(key) = &key {
            key.seal_batch(&mut batch, &mut nonces()?);
        }
        let envelope = key.as_ref().map(|key| space.envelope(key));
        let sealed = key.map(|key| (key, batch.clone()));
        let (lease, (sender, receiver)) = (lease.handle_in(space)?, oneshot::channel());
        let wait = |id| Input::Wait { id, lease, tests: batch.tests, then: batch.then };
        let id = space.driver().begin(Receiver::Wait(lease, sender), envelope, wait)?;
        Ok(Waiting { space: space.clone(), id: Some(id), open: Some((receiver, undo)), sealed })
    }

    /// Waits for its end. Dropping the future loses nothing.
    pub(crate) async fn end(&mut self) -> WaitEnd {
        let (receiver, _) = self.open.as_mut().expect("a wait ends once");
        let end = receiver.await;
        self.open = None;
        decrypt(&self.space, self.sealed.take(), end.unwrap_or(WaitEnd::Failed(Error::Unknown)))
    }

    fn begin_cancel(&self, give_back: bool) {
        if let Some(id) = self.id {
            self.space.driver().step(Input::Cancel { id, give_back });
        }
    }

    /// Cancels it, but keeps what it has deleted. Without an answer in time, it is dropped.
    async fn cancel(mut self, patience: Duration) -> WaitEnd {
        self.begin_cancel(false);
        timeout(patience, self.end()).await.unwrap_or(WaitEnd::Failed(Error::Unknown))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let Some((receiver, undo)) = self.open.take() else { return };
        let (driver, space, sealed) = (self.space.driver(), self.space.clone(), self.sealed.take());
        self.begin_cancel(true);
        driver.clean_up(async move {
            if let Ok(end) = receiver.await {
                let end = decrypt(&space, sealed, end);
                undo(space, end).await;
            }
        });
    }
}

/// Writes the entries again that a batch has taken for good, unless their keys are in use.
async fn restore(space: Space, end: WaitEnd) {
    let (WaitEnd::Ran(done) | WaitEnd::RanAfterWait(done)) = end else { return };
    for Entry { key, value, mut readers, secret, lease, owner, .. } in taken(done.outcome) {
        if owner != space.coordination.client_id() {
            if secret {
                tracing::warn!(%key, "a dropped wait took a secret that it cannot put back");
                continue;
            }
            readers.iter_mut().filter(|all| !all.contains(&owner)).for_each(|all| all.push(owner));
        }
        let content = Some(Content { value, readers, secret });
        let lease = lease.map_or(LeaseChange::Clear, LeaseChange::Set);
        let put = Put { key: key.clone(), numbered: false, content, lease, old: false };
        if let Err(error) = space.urgent(Batch::default().when(Test::absent(&key)).then(put)).await
        {
            tracing::warn!(%key, %error, "a dropped wait took an entry that it cannot put back");
        }
    }
}

/// The deleted entries that a batch returned.
pub(crate) fn taken(batch: BatchOutcome) -> Vec<Entry> {
    let entries = |outcome| match outcome {
        Outcome::Delete { old, .. } => old,
        Outcome::Batch(inner) => taken(inner),
        Outcome::Get(_) | Outcome::Put { .. } => Vec::new(),
    };
    batch.outcomes.into_iter().flat_map(entries).collect()
}
