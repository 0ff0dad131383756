//! The poll for the next changes of some ranges, its result, and the choice of the next poll (N6).

use std::time::Duration;

use protocol::limits::LONGEST_POLL;
use serde::{Deserialize, Serialize};

use crate::limits::FEED_IDLE_US;
use crate::{Changes, Position, Range, Revision, Stamp};

const IDLE_TIME: Duration = Duration::from_micros(FEED_IDLE_US);

/// Asks for the next page of a feed. Every server that answers gives the same page, however far
/// ahead it is. It is never ordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPoll {
    /// The space's name.
    pub space: String,
    /// Its [id](crate::SpaceInfo::id).
    pub space_id: u64,
    /// Whether the client takes large replies, as with [`Request::mark`](crate::Request::mark).
    pub is_marked: bool,
    /// At most [`FEED_RANGES`](crate::limits::FEED_RANGES). They may overlap.
    pub ranges: Vec<Range>,
    /// Whether each change has the previous entry.
    pub old: bool,
    /// Where the page begins.
    pub from: Position,
    /// The page reaches this revision, unless it is full before.
    pub until: Revision,
    /// Whether an empty page goes on beyond that, up to the first revision with an event. It also
    /// ends once it has passed many changes of other keys.
    pub waits: bool,
}

/// The result of a [`FeedPoll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPage {
    /// The id of the space.
    pub space_id: u64,
    /// The stamp of its policy, if it is encrypted.
    pub stamp: Option<Stamp>,
    /// Where the page begins.
    pub from: Position,
    /// Its events and its end. `more` says that it is full.
    pub changes: Changes,
}

/// Where a feed is. The ends of its polls go in, and the next poll comes out.
#[derive(Clone, Debug)]
pub struct FeedCursor {
    /// The next poll.
    pub poll: FeedPoll,
    is_behind: bool,
}

impl FeedCursor {
    /// Begins with a poll that does not wait.
    pub fn new(poll: FeedPoll) -> FeedCursor {
        FeedCursor { poll, is_behind: true }
    }

    /// Whether the next poll has to find out how far the space is. Send a
    /// [probe](protocol::polls::Input::Probe) before it, and [hurry](Self::hurry_to) to its marks.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// How long to wait for the next poll's result.
    pub fn patience(&self) -> Duration {
        if self.poll.waits { IDLE_TIME } else { Duration::from_micros(LONGEST_POLL.0) }
    }

    /// Goes on to a revision that the space has, without waiting for a change.
    pub fn hurry_to(&mut self, revision: Revision) {
        if revision >= self.poll.from.revision {
            self.poll.until = self.poll.until.max(revision);
            self.poll.waits = false;
        }
    }

    /// Takes note that a waiting poll has timed out. Any other time-out is a failure.
    pub fn on_idle(&mut self) {
        self.poll.waits = false;
        self.is_behind = true;
    }

    /// Whether the page answers the poll.
    pub fn is_next(&self, page: &FeedPage) -> bool {
        page.space_id == self.poll.space_id
            && page.from == self.poll.from
            && page.from <= page.changes.next
    }

    /// Moves past the next page, whose poll `took` this long.
    pub fn pass(&mut self, changes: &Changes, mark: Revision, took: Duration) {
        self.poll.from = changes.next;
        self.poll.until = self.poll.until.max(mark).max(changes.complete());
        self.poll.waits = true;
        // On a slow disk or link, a waiting poll would time out before its page arrives.
        if std::mem::take(&mut self.is_behind) || took >= IDLE_TIME {
            self.hurry_to(mark);
        }
        if changes.more {
            self.hurry_to(changes.next.revision);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn n6_no_poll_of_a_busy_feed_times_out_on_slow_disks() {
        let two_syncs = Duration::from_secs(3);
        let mut cursor = FeedCursor::new(FeedPoll {
            space: String::new(),
            space_id: 1,
            is_marked: false,
            ranges: vec![Range::ALL],
            old: false,
            from: Position::after(0),
            until: 0,
            waits: false,
        });
        for mark in [5, 6, 9, 9] {
            assert!(cursor.patience() > two_syncs);
            let next = Position::after(cursor.poll.until);
            cursor.pass(&Changes { events: Vec::new(), next, more: false }, mark, two_syncs);
        }
        assert_eq!(cursor.poll.from, Position::after(9));
        assert!(cursor.poll.waits);
    }
}
