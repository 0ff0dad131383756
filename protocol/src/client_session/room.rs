//! Decides from recent reply sizes whether a session may send another request. All replies in
//! flight must fit into the servers' reply caches, so that none expires before it is fetched.

use super::{ClientSession, MAX_IN_FLIGHT};
use crate::ledger::large;
use crate::limits::KEPT_REPLY_BYTES;

/// A typical reply is the mean of about this many.
const TYPICAL_OF: u64 = 8;

/// A session begins with a few requests, until it is known how large the replies are.
const AT_FIRST: u64 = KEPT_REPLY_BYTES as u64 / 8;

/// How large replies are, of those that are [not small](crate::limits::SMALL_REPLY_BYTES).
pub(super) struct Replies {
    /// The expected size of the next reply.
    pub(super) typical: u64,
    /// The largest reply so far, including small ones.
    pub(super) longest: usize,
}

impl Replies {
    pub(super) fn new() -> Replies {
        Replies { typical: AT_FIRST, longest: 0 }
    }
}

impl ClientSession {
    /// Records the size of a reply. It competes with earlier replies for the servers' cache.
    pub(super) fn note_reply(&mut self, key: (u64, u64), bytes: usize) {
        self.replies.longest = self.replies.longest.max(bytes);
        let (large, typical) = (large(bytes) as u64, self.replies.typical);
        self.replies.typical = ((TYPICAL_OF - 1) * typical + large) / TYPICAL_OF;
        if large > 0 {
            self.entries.range_mut(..key).for_each(|(_, earlier)| earlier.outrun += large);
        }
    }

    /// Whether another request can be taken.
    pub fn has_room(&self) -> bool {
        let open = self.entries.range((self.session, 0)..).next();
        let span = open.map_or(0, |((_, first), _)| self.last_count + 1 - first);
        if self.lane.as_ref().is_some_and(|lane| !lane.has_room(span)) {
            return false;
        }
        let Some((_, oldest)) = open else {
            return self.entries.len() < self.config.max_in_flight;
        };
        // Reply sizes are not known in advance. Servers keep unexpectedly large replies while they
        // have room.
        let expected = self.replies.typical * (self.entries.len() as u64 + 1);
        self.entries.len() < self.config.max_in_flight
            && span < MAX_IN_FLIGHT as u64
            && oldest.outrun + expected <= KEPT_REPLY_BYTES as u64
    }
}
