//! The service `Watch`. The requests of one stream go in, and its answers come out.
//!
//! A stream works only while its client reads, so a slow client holds up nobody.
//!
//! | module | purpose |
//! |---|---|
//! | `follower` | fetches the events once, for all watches that are up to date |
//! | `polling`, `filter`, `live` | the feed, its ranges, and those of the live watches |
//! | `hub` | hands them to the streams |
//! | `scans` | lets the watches that are behind catch up together |
//! | `span`, `pages` | what a scan reads, and how scans share it |
//! | `history` | reads older events of a range |
//! | `index` | finds the watches of a key |
//! | `mailbox`, `memory` | what waits for a stream, and how it counts against the budget |
//! | `watches` | the watches of one stream |

mod filter;
mod follower;
mod history;
mod hub;
mod index;
mod live;
mod mailbox;
mod memory;
mod pages;
mod polling;
mod scans;
mod span;
mod watches;

use bytes::Bytes;
use coordination_client::Revision;
use coordination_client::admin::SpaceInfo;
use coordination_client::failure::Measure;
use coordination_client::limits::MAX_KEY_BYTES;
use futures_util::stream::{self, Fuse};
use futures_util::{FutureExt, StreamExt};
use prost::Message;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

pub(crate) use self::hub::Hub;
pub(crate) use self::watches::Watches;
use self::watches::deny;
use crate::auth::needs;
use crate::context::Context;
use crate::errors::{COMPACTED, Messages, Result, STOPPED, at_most, require};
use crate::front::persist;
use crate::keys::Keys;
use crate::limits::{
    BUNDLED_WATCH_BYTES, BUNDLED_WATCH_REQUESTS, MAX_PROGRESS_REQUESTS, WATCH_STEP_BYTES,
};
use crate::messages::{Event, WatchCreateRequest, WatchRequest, WatchResponse};

/// The id in answers that concern no single watch.
const NO_WATCH: i64 = -1;

pub(crate) fn watch(context: Context, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
    let period = context.front.settings.progress_interval;
    let mut idle = interval_at(Instant::now() + period, period);
    idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let requests = requests.fuse();
    let watches = Watches::new(context.clone());
    let stream = Stream {
        context,
        requests,
        watches,
        idle,
        next_id: 0,
        asked: 0,
        progress: None,
        notifies: false,
        failure: None,
        sent: 0,
    };
    let next = |mut stream: Box<Stream>| async move { Some((stream.next().await, stream)) };
    stream::unfold(Box::new(stream), next).boxed()
}

struct Stream {
    context: Context,
    requests: Fuse<Messages<WatchRequest>>,
    watches: Watches,
    idle: Interval,
    next_id: i64,
    /// Progress requests for which the revision is not read yet.
    asked: usize,
    /// The revision that earlier ones wait for, and their number.
    progress: Option<(Revision, usize)>,
    /// The idle watches are due for their notifications.
    notifies: bool,
    /// A request was bad. Those before it get their answers first.
    failure: Option<Status>,
    /// The bytes of events since it has last let other calls run.
    sent: usize,
}

impl Stream {
    async fn next(&mut self) -> Result<WatchResponse> {
        if self.sent >= WATCH_STEP_BYTES {
            self.sent = 0;
            yield_now().await;
        }
        loop {
            if let Some(answer) = self.watches.pop() {
                self.sent += answer.events.iter().map(Event::size).sum::<usize>();
                return Ok(answer);
            }
            if let Some(error) = self.failure.take() {
                return Err(error);
            }
            if std::mem::take(&mut self.notifies) {
                self.watches.notify_idle();
                continue;
            }
            if let Some((revision, count)) = self.progress
                && let Some(complete) = self.watches.complete(revision)
            {
                self.progress = None;
                // A client would resume a watch from this revision, before its start.
                if self.watches.have_started(complete) {
                    (0..count).for_each(|_| _ = self.watches.answer(NO_WATCH, complete));
                }
                continue;
            }
            self.step().await?;
            self.watches.collect();
        }
    }

    /// Waits for one thing to do, and does it.
    async fn step(&mut self) -> Result<()> {
        if self.asked > 0 && self.progress.is_none() {
            self.progress = Some((self.info().await?.revision, std::mem::take(&mut self.asked)));
            return Ok(());
        }
        let progress = self.progress.filter(|_| self.watches.are_attached());
        let awaited = progress.map(|(revision, _)| revision.max(self.watches.newest));
        let hub = &self.context.front.hub;
        tokio::select! {
            Some(request) = self.requests.next() => self.handle(request?).await?,
            () = self.watches.ready() => self.watches.advance().await,
            _ = self.idle.tick() => self.notifies = true,
            () = hub.reached(awaited.unwrap_or(0)), if awaited.is_some() => {}
        }
        Ok(())
    }

    /// An error would end all watches of the stream. So if it has any, this waits out an outage.
    async fn info(&mut self) -> Result<SpaceInfo> {
        let context = self.context.clone();
        let waits = !self.watches.is_empty();
        // Other calls share the request. In a task, it goes on if this client stops reading.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let info = || context.confirm_policy();
            if waits { persist(info).await } else { info().await }
        });
        task.join_next().await.and_then(|joined| joined.ok()).ok_or(STOPPED)?
    }

    /// Adds the requests that have arrived behind the first.
    fn bundle(&mut self, first: WatchRequest) -> Vec<WatchRequest> {
        let mut bytes = first.encoded_len();
        let mut all = vec![first];
        while all.len() < BUNDLED_WATCH_REQUESTS
            && bytes < BUNDLED_WATCH_BYTES
            && self.failure.is_none()
            && let Some(Some(next)) = self.requests.next().now_or_never()
        {
            match next {
                Ok(request) => {
                    bytes += request.encoded_len();
                    all.push(request);
                }
                Err(error) => self.failure = Some(error),
            }
        }
        all
    }

    /// Handles the requests that have arrived. One read of the revision serves them all.
    async fn handle(&mut self, first: WatchRequest) -> Result<()> {
        let requests = self.bundle(first);
        let creates = requests.iter().any(|request| request.create_request.is_some());
        let info = if creates { Some(self.info().await?) } else { None };
        for request in requests {
            if let Some((create, info)) = request.create_request.zip(info.as_ref()) {
                let key = create.key.clone();
                if let Err(why) = self.create(create, info) {
                    self.context.front.log_refusal(&why, "Watch", || Some(key.into()));
                    let answer = self.watches.answer(NO_WATCH, info.revision);
                    (answer.created, answer.canceled) = (true, true);
                    answer.cancel_reason = why.message().into();
                }
            } else if let Some(cancel) = request.cancel_request {
                self.watches.cancel(cancel.watch_id, "");
            } else if request.progress_request.is_some() {
                self.asked = MAX_PROGRESS_REQUESTS.min(self.asked + 1);
            }
        }
        Ok(())
    }

    fn create(&mut self, mut request: WatchCreateRequest, info: &SpaceInfo) -> Result<()> {
        at_most(request.key.len().max(request.range_end.len()), MAX_KEY_BYTES, Measure::Key)?;
        require(request.start_revision >= 0, COMPACTED)?;
        // Copies, so that the watch does not keep the buffer of the whole request.
        request.key =
            Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
        request.range_end = Bytes::copy_from_slice(&request.range_end);
        // The request for `info` has confirmed the policy.
        let watcher = self.context.with_need(needs::watch(&request));
        let denied = |why: Status| Status::new(why.code(), deny(&watcher, &why));
        watcher.check_known_policy().map_err(denied)?;
        if !Keys::new(&request.key, &request.range_end).contains(&request.key) {
            return Err(Status::unknown("mvcc: watcher range is empty"));
        }
        if request.watch_id == 0 {
            while self.watches.has(self.next_id) {
                self.next_id += 1;
            }
            request.watch_id = self.next_id;
            self.next_id += 1;
        } else if self.watches.has(request.watch_id) {
            return Err(Status::unknown("mvcc: duplicate watch ID provided on the WatchStream"));
        }
        let id = request.watch_id;
        let start = request.start_revision;
        self.watches.add(&watcher, request, info.revision)?;
        self.watches.hide_values_before(id, info.oldest);
        self.watches.answer(id, info.revision).created = true;
        if start != 0 && start < info.oldest as i64 {
            self.watches.end_compacted(id, info.oldest);
        }
        Ok(())
    }
}
