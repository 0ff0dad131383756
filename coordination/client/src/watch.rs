//! Watches: the current entries of a range, then every change.
//!
//! A [`Watch`] knows how far it has come. When its lease is lost or its inbox is full, it registers
//! again from there. While the service is too full for that, it reads the history at intervals.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use coordination::session::{Handle, Input};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::driver::Receiver;
use crate::inbox::Inbox;
use crate::limits::{LEASE_ATTEMPTS, POLL_INTERVAL, POLL_TIME, RETRY_PAUSE};
use crate::space_keys::Pin;
use crate::switching::is_about_key;
use crate::{
    Changes, Entry, Error, Event, Lease, Loss, Position, Range, Refusal, Result, Revision, Space,
};

impl Space {
    /// Watches a range: first its current entries, then every change.
    pub fn watch(&self, range: impl Into<Range>) -> WatchBuilder {
        let (space, range) = (self.clone(), range.into());
        WatchBuilder { space, range, start: Start::Entries, old: false, lease: None }
    }
}

#[derive(Clone)]
enum Start {
    Entries,
    Now,
    After(Revision),
}

/// The options of a watch.
#[derive(Clone)]
#[must_use = "nothing is watched unless you await it"]
pub struct WatchBuilder {
    space: Space,
    range: Range,
    start: Start,
    old: bool,
    lease: Option<Lease>,
}

impl WatchBuilder {
    /// Reports the changes after this revision, without the current entries.
    pub fn after(mut self, revision: Revision) -> Self {
        self.start = Start::After(revision);
        self
    }

    /// Reports the changes from now on, without the current entries.
    pub fn changes_only(mut self) -> Self {
        self.start = Start::Now;
        self
    }

    /// Includes the previous entry in each change.
    pub fn old(mut self) -> Self {
        self.old = true;
        self
    }

    /// Ends the watch with this lease. By default, it goes on under a new shared lease.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.lease = Some(lease.clone());
        self
    }

    async fn run(self) -> Result<Watch> {
        loop {
            let key = self.space.own_key_id();
            match self.clone().begin().await {
                Err(error) if self.space.has_overtaken(key, &error) => {}
                result => return result,
            }
        }
    }

    async fn begin(self) -> Result<Watch> {
        let link = match &self.lease {
            Some(lease) => Link::Leased(lease.clone()),
            None => match self.space.shared_lease().await {
                Err(error) if error.is_service_full() => Link::Paused(Instant::now()),
                lease => Link::Leased(lease?),
            },
        };
        let info = self.space.info().await?;
        let (after, current) = match self.start {
            Start::After(revision) => (revision, None),
            Start::Now => (info.revision, None),
            Start::Entries => {
                let listing = self.space.list(self.range.clone()).await?;
                (listing.revision, Some(listing.entries.into_iter().map(as_event).collect()))
            }
        };
        let mut watch = Watch {
            options: self,
            space_id: info.id,
            current,
            events: VecDeque::new(),
            next: Position::after(after),
            complete: after,
            link,
        };
        let mut leases = 1;
        loop {
            match watch.receive().await {
                Ok(false) => {}
                // The next shared lease is longer.
                Err(Error::LeaseLost(_)) if leases < LEASE_ATTEMPTS && !watch.has_failed() => {
                    leases += 1;
                }
                Err(error) if error.is_service_full() && !watch.has_failed() => {}
                Err(error) if watch.events.is_empty() => return Err(error),
                _ => return Ok(watch),
            }
        }
    }
}

awaitable!(WatchBuilder => Watch);

fn as_event(entry: Entry) -> Event {
    let at = Position { revision: entry.changed, index: 0 };
    Event { at, key: entry.key.clone(), new: Some(entry), old: None }
}

/// The changes of some whole revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revisions {
    /// The changes, oldest first. Empty if only `complete` has moved.
    pub events: Vec<Event>,
    /// The watch has now reported everything up to this revision.
    pub complete: Revision,
    /// Set if these are the entries with which the watch began, by key.
    pub initial: bool,
}

/// How a watch is connected to the service.
enum Link {
    Paused(Instant),
    /// A task, so that it goes on when the program drops a future of the watch.
    Leasing(JoinHandle<Result<Lease>>),
    Leased(Lease),
    /// Holds the place at which this registration began, and the key that it named.
    Registered(Handle, Arc<Inbox>, Position, Pin),
    /// Reads the next page of the history. Holds the time to try registering again.
    Polling(JoinHandle<Result<Changes>>, Instant),
    Failed(Error),
}

/// The changes of a range, without gap or repetition. Dropping it ends the watch.
///
/// It waits through an outage of any length. It fails with `TooOld` if the history has dropped
/// changes that it still needs, and with [`Error::SpaceReplaced`] if its space was deleted and
/// created again. Start a new watch then. An error is final.
pub struct Watch {
    options: WatchBuilder,
    space_id: u64,
    /// The initial entries that the program has not taken.
    current: Option<VecDeque<Event>>,
    /// At most one inbox, and the beginning of one revision before it.
    events: VecDeque<Event>,
    /// All changes before this place were received.
    next: Position,
    /// The last [`Revisions::complete`], or the revision at the start.
    complete: Revision,
    link: Link,
}

impl Watch {
    /// The next entry or change. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Event> {
        if let Some(entry) = self.current.as_mut().and_then(VecDeque::pop_front) {
            return Ok(entry);
        }
        self.current = None;
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            self.fill().await?;
        }
    }

    /// All initial entries, even if there are none, and then whole revisions. So the program never
    /// sees half of a batch. Dropping the future loses nothing.
    pub async fn next_revisions(&mut self) -> Result<Revisions> {
        if let Some(all) = self.current.take() {
            return Ok(Revisions { events: all.into(), complete: self.complete, initial: true });
        }
        while self.next.revision - 1 <= self.complete {
            self.fill().await?;
        }
        let complete = self.next.revision - 1;
        self.complete = complete;
        let whole = self.events.partition_point(|event| event.at.revision <= complete);
        Ok(Revisions { events: self.events.drain(..whole).collect(), complete, initial: false })
    }

    /// Reports an error only on the next call, after the changes that came before it.
    async fn fill(&mut self) -> Result<()> {
        if let Link::Failed(error) = &self.link {
            return Err(error.clone());
        }
        let _ = self.receive().await;
        Ok(())
    }

    /// Takes one step, and notes how to go on after an error. Returns whether the service has
    /// accepted the watch in this step.
    async fn receive(&mut self) -> Result<bool> {
        self.step().await.inspect_err(|error| {
            let resumes = self.options.lease.as_ref().is_none_or(Lease::is_valid);
            // The service may lack only changes that were received, but not yet acknowledged.
            let ahead = matches!(error, Error::Refused(Refusal::TooOld { .. }))
                && matches!(self.link, Link::Registered(_, _, began, _) if began < self.next);
            self.link = if resumes && (ahead || error.is_transient()) {
                Link::Paused(Instant::now() + RETRY_PAUSE)
            } else if resumes && error.is_service_full() {
                self.poll(Duration::ZERO, Instant::now() + POLL_TIME)
            } else if let Error::LeaseLost(Loss::Refused(refusal)) = error {
                Link::Failed(refusal.clone().into())
            } else {
                Link::Failed(error.clone())
            };
        })
    }

    fn has_failed(&self) -> bool {
        matches!(self.link, Link::Failed(_))
    }

    fn poll(&self, pause: Duration, until: Instant) -> Link {
        let WatchBuilder { space, range, old, .. } = &self.options;
        let (read, range, old) = (space.clone(), range.clone(), *old);
        let (id, from) = (self.space_id, self.next);
        let page = async move {
            sleep(pause).await;
            let page = read.changes(range, from, old).await;
            check_same_space(&read, id).await.and(page)
        };
        Link::Polling(space.driver().runtime.spawn(page), until)
    }

    async fn step(&mut self) -> Result<bool> {
        let WatchBuilder { space, range, old, lease: own, .. } = &self.options;
        match &mut self.link {
            Link::Failed(error) => return Err(error.clone()),
            Link::Paused(until) => {
                sleep_until(*until).await;
                let leasing = lease_in_same_space(space.clone(), self.space_id, own.clone());
                self.link = Link::Leasing(space.driver().runtime.spawn(leasing));
            }
            Link::Leasing(task) => {
                self.link = Link::Leased(task.await.map_err(|_| Error::Closed)??)
            }
            Link::Leased(lease) => {
                let (lease, inbox) = (lease.handle_in(space)?, Arc::<Inbox>::default());
                let (range, from, old) = (range.clone(), Some(self.next), *old);
                let watch = |id| Input::Watch { id, lease, range, from, old };
                let (receiver, key) = (Receiver::Watch(lease, inbox.clone()), space.pin()?);
                let envelope = key.as_ref().map(|key| space.envelope(key));
                let id = space.driver().begin(receiver, envelope, watch)?;
                self.link = Link::Registered(id, inbox, self.next, key);
            }
            Link::Polling(task, until) => {
                let (page, until) = (task.await.map_err(|_| Error::Closed)??, *until);
                own.as_ref().and_then(Lease::loss).map_or(Ok(()), Err)?;
                self.events.extend(page.events);
                self.next = self.next.max(page.next);
                self.link = match page.more {
                    true => self.poll(Duration::ZERO, until),
                    false if Instant::now() < until => self.poll(POLL_INTERVAL, until),
                    false => Link::Paused(until),
                };
                return Ok(true);
            }
            Link::Registered(id, inbox, _, key) => {
                let mut arrived = inbox.take().await;
                let opened = key.as_ref().map(|key| key.open_events(range, &mut arrived.events));
                if let Some(Err((index, why))) = opened {
                    self.next = self.next.max(arrived.events[index].at);
                    self.events.extend(arrived.events.drain(..index));
                    space.driver().step(Input::Cancel { id: *id, give_back: false });
                    return Err(space.forged(why));
                }
                self.events.extend(arrived.events);
                self.next = arrived.next.unwrap_or(self.next);
                if matches!(&arrived.stopped, Some(Err(error)) if is_about_key(error)) {
                    // The check of the space then switches to the new key, or says what is missing.
                    self.link = Link::Paused(Instant::now() + RETRY_PAUSE);
                } else if arrived.stopped.transpose()?.is_some() {
                    self.link = Link::Paused(Instant::now());
                }
                return Ok(arrived.started || arrived.next.is_some());
            }
        }
        Ok(false)
    }
}

/// The lease comes first: if the space is replaced after the check, the lease ends with it.
async fn lease_in_same_space(space: Space, id: u64, own: Option<Lease>) -> Result<Lease> {
    let lease = own.map_or_else(|| space.coordination.shared_lease(&space.name), Ok)?;
    lease.created().await?;
    check_same_space(&space, id).await.map(|()| lease)
}

async fn check_same_space(space: &Space, id: u64) -> Result<()> {
    let same = space.info().await?.id == id;
    same.then_some(()).ok_or_else(|| Error::SpaceReplaced(space.name().into()))
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Link::Registered(id, ..) = self.link {
            self.options.space.driver().step(Input::Cancel { id, give_back: false });
        }
    }
}
