//! Fetches the events for the hub.
//!
//! While it keeps up, it follows the watched ranges with a feed. While the servers decline its
//! polls, it follows the whole space with one watch of the service. When it falls behind, it reads
//! the watched ranges from the history, each at its own pace. So no watch falls behind because of
//! other keys.

use std::sync::Arc;

use coordination_client::admin::SpaceInfo;
use coordination_client::{Error, Range, Revision, Space};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::history::History;
use super::hub::Lagging;
use super::polling::{self, End};
use super::span::Span;
use crate::context::Context;
use crate::front::persist;
use crate::limits::{
    FEED_RETRY, GROUP_BYTES, GROUPS_IN_FLIGHT, LAG_BYTES, LAG_TIME, PAGE_COST_BYTES, RETRY_PAUSE,
    WATCH_GROUPS,
};

/// Feeds the hub until no watch needs it or it fails.
pub(super) async fn run(context: Context) {
    let mut failure = None;
    tokio::select! {
        end = feed(&context) => match end {
            Some(error @ Error::SpaceReplaced(_)) => failure = Some(error.to_string()),
            // Each watch finds the cause when it reads the history.
            _ => sleep(RETRY_PAUSE).await,
        },
        () = context.front.hub.unused() => {}
    }
    context.front.hub.stop(failure);
}

async fn feed(context: &Context) -> Option<Error> {
    let hub = &context.front.hub;
    let info = || persist(|| context.info());
    let id = info().await.ok()?.id;
    loop {
        let mut just_read = match follow(context, id).await {
            Ok(info) => info,
            Err(error) => return Some(error),
        };
        loop {
            let now = match just_read.take() {
                Some(now) => now,
                None => info().await.ok()?,
            };
            if now.id != id {
                return Some(Error::SpaceReplaced(now.name));
            }
            // Only a space that has lost revisions is behind its follower.
            now.revision.checked_sub(hub.complete())?;
            read_watched(context, now.revision).await;
            if hub.skip_towards(now.revision) >= now.revision {
                break;
            }
        }
    }
}

/// Follows in the best way that the servers offer. Returns when the history has to be read, with
/// the space if it has just read that.
async fn follow(context: &Context, id: u64) -> Result<Option<SpaceInfo>, Error> {
    let policy = context.front.auth.current();
    if polling::follow(context, id).await == End::Interrupted {
        return Ok(None);
    }
    // A watch of the service would not notice that the space has been replaced before it. And a
    // poll with an old stamp does not show that the servers decline polls.
    let now = context.info().await.ok();
    if now.as_ref().is_none_or(|now| now.id != id)
        || !Arc::ptr_eq(&policy, &context.front.auth.current())
    {
        return Ok(now);
    }
    timeout(FEED_RETRY, follow_space(context)).await.unwrap_or(Ok(())).map(|()| None)
}

/// Follows the whole space. Returns when that has fallen behind, or when the policy has changed.
async fn follow_space(context: &Context) -> Result<(), Error> {
    let after = context.front.hub.complete();
    match follow_within(context, &context.front.auth.current().space, after).await {
        // The next request loads the new one (A4).
        Err(Error::OldPolicy) => Ok(()),
        end => end,
    }
}

async fn follow_within(context: &Context, space: &Space, after: Revision) -> Result<(), Error> {
    let mut changes = space.watch(Range::ALL).after(after).old().await?;
    let mut bytes = 0;
    let mut asked = JoinSet::new();
    loop {
        let Ok(next) = timeout(LAG_TIME, changes.next_revisions()).await else {
            // An event without the end of its revision is the beginning of a large one.
            match changes.next().now_or_never() {
                Some(event) => return event.map(drop),
                None => continue,
            }
        };
        let next = next?;
        let complete = next.complete;
        context.front.ages.note(complete);
        bytes += context.front.hub.distribute(next);
        if bytes >= LAG_BYTES {
            bytes = 0;
            if matches!(asked.try_join_next(), Some(Ok(Some(earlier))) if complete < earlier) {
                return Ok(());
            }
            if asked.is_empty() {
                let context = context.clone();
                asked.spawn(async move { context.info().await.ok().map(|info| info.revision) });
            }
        }
    }
}

/// Brings each watch up to `current`, or as far as it gets in [`LAG_TIME`].
async fn read_watched(context: &Context, current: Revision) {
    let mut all = context.front.hub.lagging(current);
    all.sort_unstable_by(|a, b| a.range().cmp(&b.range()));
    let mut waiting = split(&all);
    let mut reading = FuturesUnordered::new();
    let deadline = Instant::now() + LAG_TIME;
    let width = (context.front.hub.events.limit / PAGE_COST_BYTES).clamp(2, GROUPS_IN_FLIGHT);
    loop {
        while reading.len() < width
            && let Some(group) = waiting.pop()
        {
            reading.push(read_group(context, group, current, deadline));
        }
        let Some(parts) = reading.next().await else { return };
        waiting.extend(parts);
    }
}

/// Cuts sorted watches into at most [`WATCH_GROUPS`] groups. Equal ranges stay together.
fn split(mut watches: &[Lagging]) -> Vec<&[Lagging]> {
    let ranges = Vec::from_iter(watches.chunk_by(|a, b| a.range() == b.range()).map(<[_]>::len));
    let groups = ranges.chunks(ranges.len().div_ceil(WATCH_GROUPS).max(1));
    groups.filter_map(|group| watches.split_off(..group.iter().sum())).collect()
}

/// Reads one range that covers the group. If that is too much at once, returns the group's parts.
async fn read_group<'a>(
    context: &Context,
    group: &'a [Lagging],
    current: Revision,
    deadline: Instant,
) -> Vec<&'a [Lagging]> {
    let [first, last] = [&group[0], &group[group.len() - 1]];
    let alike = first.range() == last.range();
    let Some(span) = Span::covering(group.iter().map(|watch| &watch.interest)) else {
        return Vec::new();
    };
    let after = group.iter().map(|watch| watch.complete).min().unwrap_or(current);
    let mut history = History::new(&span, after, current);
    history.stride = if alike { first.stride } else { 0 };
    loop {
        // These watches are nearly up to date, so they do not wait behind bulk work.
        let bulk = &context.front.budget.bulk;
        let mut memory = bulk.charge(PAGE_COST_BYTES);
        let most = History::width(&context.front.hub.events).min(history.pages_left());
        let width = 1 + (1..most).take_while(|_| memory.try_grow(PAGE_COST_BYTES)).count();
        let read = matches!(history.read(context, width).await, Ok(Ok(())));
        let complete = history.complete();
        if !alike && (!read || (complete < current && history.bytes > GROUP_BYTES)) {
            return split(group);
        }
        if !read {
            let last = group.iter().filter(|watch| watch.complete == after);
            last.for_each(|watch| context.front.hub.release(watch.serial));
            return Vec::new();
        }
        context.front.hub.distribute_to(group, history.take(), complete, history.stride);
        if complete >= current || (complete > after && deadline <= Instant::now()) {
            return Vec::new();
        }
    }
}
