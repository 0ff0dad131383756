//! Feeds: the changes of some ranges, without ordered requests (N6). The results of polls go in,
//! and the events of whole revisions come out.

use std::time::Duration;

use client::raw::PollEnd;
use coordination::{FeedPage, FeedPoll};
use tokio::time::sleep;

use crate::limits::{FEED_IDLE_TIME, FEED_TIMEOUT, RETRY_PAUSE};
use crate::{Coordination, Event, Position, Range, Request, Revision, Revisions, Space};

impl Space {
    /// Follows the ranges after a revision, with the previous entries if `old` is set. `id` is the
    /// [id](crate::SpaceInfo::id) of this space. The cluster must have reached
    /// [`FEED_LEVEL`](crate::limits::FEED_LEVEL), and a connection can read one feed at a time.
    pub fn feed(&self, id: u64, ranges: Vec<Range>, old: bool, after: Revision) -> Feed {
        let poll = FeedPoll {
            space: self.name().into(),
            space_id: id,
            is_marked: false,
            ranges,
            old,
            from: Position::after(after),
            until: after,
            waits: false,
        };
        Feed { space: self.clone(), poll, events: Vec::new(), is_behind: true }
    }
}

impl Coordination {
    /// Orders a request whenever a lease may have run out, because only requests end leases. A
    /// watch does that itself, but a [`Feed`] does not. Never returns.
    pub async fn end_leases_on_time(&self) {
        loop {
            let pause = match self.request(Request::Tick).await {
                Ok(reply) => reply.next_expiry_us.map_or(Duration::MAX, Duration::from_micros),
                Err(_) => RETRY_PAUSE,
            };
            // A lease that is created after the reply lasts at least the shortest time.
            sleep(pause.min(self.shortest_lease())).await;
        }
    }
}

/// The changes of some ranges, without gap or repetition. Unlike a [`Watch`](crate::Watch), it
/// leaves every failure to its caller.
pub struct Feed {
    space: Space,
    /// The next poll.
    poll: FeedPoll,
    /// The beginning of one revision.
    events: Vec<Event>,
    /// The space may have changed since the last page, so the next one tells how far to go.
    is_behind: bool,
}

impl Feed {
    /// The highest revision that the space is known to have.
    pub fn newest(&self) -> Revision {
        self.poll.until
    }

    /// Whether [`Self::next`] waits for a change.
    pub fn waits(&self) -> bool {
        self.poll.waits
    }

    /// Whether it holds a part of a revision.
    pub fn is_within_revision(&self) -> bool {
        self.poll.from.index > 0
    }

    /// Goes on to a revision that the space has, without waiting for a change.
    pub fn hurry_to(&mut self, revision: Revision) {
        if revision >= self.poll.from.revision {
            self.poll.until = self.poll.until.max(revision);
            self.poll.waits = false;
        }
    }

    /// Reads one page, and returns the revisions that it completes, which may be none. Dropping the
    /// future loses nothing. After `None`, a read of the history tells what is wrong, if anything.
    pub async fn next(&mut self) -> Option<Revisions> {
        let key = self.space.pin().ok()?;
        let transport = &self.space.driver().transport;
        self.poll.is_marked = transport.marks();
        let mut payload = key.as_ref().map(|key| self.space.envelope(key)).unwrap_or_default();
        payload.extend(self.poll.encode());
        let patience = if self.poll.waits { FEED_IDLE_TIME } else { FEED_TIMEOUT };
        let end = transport.client().ok()?.poll(payload, patience);
        match end.await {
            PollEnd::Agreed { bytes, mark } => {
                let mut page = FeedPage::decode(&bytes).filter(|page| self.is_next(page))?;
                if let Some(key) = key {
                    key.open_events(&Range::ALL, &mut page.changes.events).ok()?;
                }
                self.take(page, mark);
            }
            PollEnd::TimedOut if self.poll.waits => {
                self.poll.waits = false;
                self.is_behind = true;
            }
            _ => return None,
        }
        let complete = self.poll.from.revision - 1;
        let whole = self.events.partition_point(|event| event.at.revision <= complete);
        Some(Revisions { events: self.events.drain(..whole).collect(), complete, initial: false })
    }

    fn is_next(&self, page: &FeedPage) -> bool {
        page.space_id == self.poll.space_id
            && page.from == self.poll.from
            && page.from <= page.changes.next
    }

    fn take(&mut self, FeedPage { changes, .. }: FeedPage, mark: Revision) {
        self.poll.from = changes.next;
        self.poll.until = self.poll.until.max(mark).max(changes.complete());
        self.poll.waits = true;
        if std::mem::take(&mut self.is_behind) {
            self.hurry_to(mark);
        }
        if changes.more {
            self.hurry_to(changes.next.revision);
        }
        self.events.extend(changes.events);
    }
}
