//! The service `Watch`. The requests of one stream go in, and its answers come out.
//!
//! A stream works only while its client reads, so a slow client holds up nobody.
//!
//! | module | purpose |
//! |---|---|
//! | `follower` | fetches the events once, for all watches that are up to date |
//! | `hub` | hands them to the streams |
//! | `history` | reads older events of a range |
//! | `index` | finds the watches of a key |
//! | `watches` | the watches of one stream; they catch up from the history |

mod follower;
mod history;
mod hub;
mod index;
mod watches;

use bytes::Bytes;
use coordination_client::limits::MAX_KEY_BYTES;
use coordination_client::{Measure, Revision, SpaceInfo};
use futures_util::stream::{self, Fuse};
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;

pub(crate) use self::hub::Hub;
pub(crate) use self::watches::Watches;
use self::watches::denial_reason;
use crate::auth::needs;
use crate::context::Context;
use crate::errors::{COMPACTED, Messages, Result, at_most, require};
use crate::front::persist;
use crate::keys::Keys;
use crate::limits::MAX_PROGRESS_REQUESTS;
use crate::messages::{WatchCreateRequest, WatchRequest, WatchResponse};

/// The id in answers that concern no single watch.
const NO_WATCH: i64 = -1;

pub(crate) fn watch(context: Context, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
    let period = context.front.options.progress_interval;
    let mut idle = interval_at(Instant::now() + period, period);
    idle.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let requests = requests.fuse();
    let watches = Watches::new(context.clone());
    let stream = Stream { context, requests, watches, idle, next_id: 0, asked: 0, progress: None };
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
}

impl Stream {
    async fn next(&mut self) -> Result<WatchResponse> {
        loop {
            if let Some(answer) = self.watches.answers.pop_front() {
                return Ok(answer);
            }
            if self.asked > 0 && self.progress.is_none() {
                self.read_progress().await?;
            }
            if let Some((revision, count)) = self.progress
                && let Some(complete) = self.watches.complete(revision)
            {
                self.progress = None;
                // A client would resume a watch from this revision, before its start.
                if self.watches.have_started(complete) {
                    (0..count).for_each(|_| _ = self.watches.answer(NO_WATCH, complete));
                }
            }
            if !self.watches.answers.is_empty() {
                continue;
            }
            let awaited = self.progress.map(|(revision, _)| revision.max(self.watches.newest));
            let hub = &self.context.front.hub;
            tokio::select! {
                Some(request) = self.requests.next() => self.handle(request?).await?,
                () = self.watches.ready() => self.watches.advance().await,
                _ = self.idle.tick() => self.watches.notify_idle(),
                () = hub.reached(awaited.unwrap_or(0)), if awaited.is_some() => {}
            }
        }
    }

    /// Reads the revision once for all progress requests that have arrived.
    async fn read_progress(&mut self) -> Result<()> {
        for _ in 0..MAX_PROGRESS_REQUESTS {
            let Some(Some(request)) = self.requests.next().now_or_never() else { break };
            self.handle(request?).await?;
        }
        self.progress = Some((self.info().await?.revision, std::mem::take(&mut self.asked)));
        Ok(())
    }

    /// An error would end all watches of the stream. So if it has any, this waits out an outage.
    async fn info(&mut self) -> Result<SpaceInfo> {
        let context = &self.context;
        if self.watches.is_empty() {
            context.info().await
        } else {
            persist(|| context.info()).await
        }
    }

    async fn handle(&mut self, request: WatchRequest) -> Result<()> {
        if let Some(create) = request.create_request {
            let info = self.info().await?;
            let key = create.key.clone();
            if let Err(why) = self.create(create, &info) {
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
        let denied = |why: Status| Status::new(why.code(), denial_reason(&why));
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
