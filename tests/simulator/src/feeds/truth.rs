//! The history as its writer knows it, without any server. What a follower believes goes in, and a
//! verdict comes out.

use std::collections::BTreeMap;

use coordination::{Changes, FeedPoll, Key, Position, Revision};
use shared_registers::ids::Micros;

use super::Checked;

struct Change {
    made: Micros,
    key: Key,
    value: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Truth {
    pub(super) revision: Revision,
    /// The revisions before this one are compacted.
    pub(super) oldest: Revision,
    changes: BTreeMap<Position, Change>,
}

impl Truth {
    pub(super) fn add(&mut self, made: Micros, keys: &[Key], value: &[u8]) {
        self.revision += 1;
        for (index, key) in (0..).zip(keys) {
            let change = Change { made, key: key.clone(), value: value.to_vec() };
            self.changes.insert(Position { revision: self.revision, index }, change);
        }
    }

    pub(super) fn check_progress(&self, believed: Revision) -> Checked {
        if believed > self.revision {
            return Err(format!("false progress: to revision {believed} of {}", self.revision));
        }
        Ok(())
    }

    /// A page must have exactly the wanted events of an interval that exists.
    pub(super) fn check_page(&self, poll: &FeedPoll, page: &Changes) -> Checked {
        self.check_progress(page.complete())?;
        let passed = self.changes.range(poll.from..page.next);
        let wanted = passed.filter(|(_, it)| poll.ranges.iter().any(|of| of.contains(&it.key)));
        let expected = wanted.map(|(at, it)| (*at, &it.key, Some(&it.value[..])));
        let events = page.events.iter();
        let found = events.map(|it| (it.at, &it.key, it.new.as_ref().map(|new| &new.value[..])));
        if !found.eq(expected) {
            return Err(format!("false or missing events from {:?} to {:?}", poll.from, page.next));
        }
        Ok(())
    }

    /// The correct servers are always connected, so only a compaction may end a feed.
    pub(super) fn check_end(&self, at: Position) -> Checked {
        if at.revision >= self.oldest {
            return Err(format!("a feed has ended without a compaction, at {at:?}"));
        }
        Ok(())
    }

    /// The age of the first change, of any key, that a feed at this position has not passed.
    pub(super) fn delay(&self, now: Micros, at: Position) -> Micros {
        Micros(self.changes.range(at..).next().map_or(0, |(_, it)| now.0 - it.made.0))
    }
}
