//! Feeds: the changes of some ranges, without ordered requests (N6). The results of polls go in,
//! and the events of whole revisions come out.

use std::time::Duration;

use client::raw::PollEnd;
use coordination::{FeedCursor, FeedPage, FeedPoll};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::limits::RETRY_PAUSE;
use crate::{Coordination, Event, Position, Range, Request, Revision, Revisions, Space};

impl Space {
    /// Follows the ranges after a revision, with the previous entries if `old` is set. `id` is the
    /// [id](crate::SpaceInfo::id) of this space. A connection can read one feed at a time.
    pub fn feed(&self, id: u64, ranges: Vec<Range>, old: bool, after: Revision) -> Feed {
        let poll = FeedPoll {
            space: self.name().into(),
            space_id: id,
            is_marked: self.driver().transport.takes_large_replies,
            ranges,
            old,
            from: Position::after(after),
            until: after,
            waits: false,
        };
        let probed = watch::channel(0).1;
        Feed { space: self.clone(), cursor: FeedCursor::new(poll), events: Vec::new(), probed }
    }
}

impl Coordination {
    /// Orders a request whenever a lease may have run out, because an idle service ends it
    /// up to 2 s late (L8). A watch does that itself, but a [`Feed`] does not. Never returns.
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
    cursor: FeedCursor,
    /// The beginning of one revision.
    events: Vec<Event>,
    /// The revision that the last probe has found. Late answers raise it.
    probed: watch::Receiver<Revision>,
}

impl Feed {
    /// The highest revision that the space is known to have.
    pub fn newest(&self) -> Revision {
        self.cursor.poll.until
    }

    /// Whether [`Self::next`] waits for a change.
    pub fn waits(&self) -> bool {
        self.cursor.poll.waits
    }

    /// Whether it holds a part of a revision.
    pub fn is_within_revision(&self) -> bool {
        self.cursor.poll.from.index > 0
    }

    /// Goes on to a revision that the space has, without waiting for a change.
    pub fn hurry_to(&mut self, revision: Revision) {
        self.cursor.hurry_to(revision);
    }

    /// Reads one page, and returns the revisions that it completes, which may be none. Dropping the
    /// future loses nothing. After `None`, a read of the history tells what is wrong, if anything.
    pub async fn next(&mut self) -> Option<Revisions> {
        let key = self.space.pin().ok()?;
        let transport = &self.space.driver().transport;
        transport.check_level().await.ok()?;
        let mut payload = key.as_ref().map(|key| self.space.envelope(key)).unwrap_or_default();
        payload.extend(self.cursor.poll.encode());
        let client = transport.client().ok()?;
        if self.cursor.is_behind() {
            self.probed = client.probe_mark();
        }
        let began = Instant::now();
        let end = client.poll(payload, self.cursor.patience());
        // An open poll must not keep a closed connection alive.
        drop(client);
        let FeedPoll { from, waits, .. } = self.cursor.poll;
        let is_passed = async { self.probed.wait_for(|mark| *mark >= from.revision).await.is_ok() };
        tokio::select! {
            biased;
            end = end => match end {
                PollEnd::Agreed { bytes, mark } => {
                    let mut page = FeedPage::decode(&bytes).filter(|it| self.cursor.is_next(it))?;
                    if let Some(key) = key {
                        key.open_events(&Range::ALL, &mut page.changes.events).ok()?;
                    }
                    self.cursor.pass(&page.changes, mark, began.elapsed());
                    self.events.extend(page.changes.events);
                }
                PollEnd::TimedOut if waits => self.cursor.on_idle(),
                _ => return None,
            },
            true = is_passed, if waits => {}
        }
        self.cursor.hurry_to(*self.probed.borrow());
        let complete = self.cursor.poll.from.revision - 1;
        let whole = self.events.partition_point(|event| event.at.revision <= complete);
        Some(Revisions { events: self.events.drain(..whole).collect(), complete, initial: false })
    }
}
