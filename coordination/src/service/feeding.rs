//! Answers the polls of feeds (N6). A poll goes in, and a page of the history comes out once it is
//! complete. Where the page ends does not depend on the space's present revision.

use protocol::application::Polled;
use protocol::canary::{Canary, broken};

use super::Service;
use super::budget::Budget;
use super::large::Room;
use super::protection::Caller;
use super::reading::View;
use super::space::SpaceId;
use crate::limits::{
    EXAMINED_PER_READ, FEED_LAG_BYTES, FEED_LAG_CHANGES, FEED_LAG_SHARE, FEED_RANGES,
};
use crate::range::Span;
use crate::{
    Changes, Compaction, Envelope, Error, FeedPage, FeedPoll, Measure, Position, Range, Request,
    SpaceRequest, codec,
};

/// How much more a page may pass before it ends without an event.
struct Lag {
    changes: u64,
    bytes: u64,
}

impl Lag {
    /// Passes a change. Returns whether the page has to end.
    fn pass(&mut self, bytes: usize) -> bool {
        self.changes = self.changes.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes as u64);
        self.changes == 0 || self.bytes == 0
    }
}

impl Service {
    /// Declines instead of refusing, because this server may be behind (Q8).
    pub(super) fn answer_poll(&self, client: u32, payload: &[u8]) -> Option<Polled> {
        let (envelope, message) = Envelope::split(payload);
        let poll = FeedPoll::decode(message).filter(|poll| self.is_valid_poll(poll))?;
        let caller = Caller { client, envelope: envelope.as_ref() };
        let id = self.usable_space(caller, &poll.space).ok().filter(|id| *id == poll.space_id)?;
        if !broken(Canary::N6AnyReader) {
            self.rights(id, client).to_read().ok()?;
        }
        let space = self.spaces.get(id);
        if space.head.revision < poll.until && !broken(Canary::N6Unreached) {
            return Some(Polled::NotYet);
        }
        if !broken(Canary::N6Compacted) {
            space.check_history(poll.from).ok()?;
        }
        let mut work = Budget::of(Measure::Examined, EXAMINED_PER_READ);
        let mut view = self.view(id, client, &mut work);
        let page = view.feed(&poll, self.allowed_lag(id), self.room(poll.is_marked));
        let Some(changes) = page.ok()? else { return Some(Polled::NotYet) };
        let stamp = space.protected.map(|protected| protected.stamp);
        let bytes = FeedPage { space_id: id, stamp, from: poll.from, changes }.encode();
        Some(Polled::Ready { bytes, mark: space.head.revision })
    }

    fn is_valid_poll(&self, poll: &FeedPoll) -> bool {
        let is_valid = |range: &Range| {
            let read = SpaceRequest::Changes { range: range.clone(), from: poll.from, old: false };
            self.validate(&Request::Space(poll.space.clone(), read)).is_ok()
        };
        self.rules.has_feeds
            && poll.from <= Position::after(poll.until)
            && (1..=FEED_RANGES).contains(&poll.ranges.len())
            && poll.ranges.iter().all(is_valid)
    }

    /// A feed of quiet keys must move on long before the history drops its position.
    fn allowed_lag(&self, id: SpaceId) -> Lag {
        let info = self.limits_info(id);
        let changes = match info.limits.compaction {
            Compaction::Revisions(kept) => FEED_LAG_CHANGES.min(kept / FEED_LAG_SHARE),
            _ => FEED_LAG_CHANGES,
        };
        Lag { changes, bytes: FEED_LAG_BYTES.min(info.history_bytes / FEED_LAG_SHARE) }
    }
}

impl View<'_> {
    /// Returns `None` if the history ends before the page does.
    fn feed(
        &mut self,
        poll: &FeedPoll,
        mut lag: Lag,
        room: Room,
    ) -> Result<Option<Changes>, Error> {
        let selections = Vec::from_iter(poll.ranges.iter().map(Range::selection));
        let span = Span {
            start: selections.iter().map(|it| &it.span.start).min().cloned().unwrap_or_default(),
            end: selections.iter().map(|it| &it.span.end).max().cloned().unwrap_or_default(),
        };
        let mut events = Vec::new();
        let mut bytes = 0;
        let mut last = poll.until;
        let mut may_end = !poll.waits;
        for change in self.space.history.from(poll.from, &span) {
            if may_end && change.at.revision > last && !broken(Canary::N6ToPresent) {
                break;
            }
            last = last.max(change.at.revision);
            let is_wanted = selections.iter().any(|it| it.contains(change.key));
            let event = self.examine(change.key).and_then(|()| match is_wanted {
                true => self.event(change, poll.old, room),
                false => Ok(None),
            });
            bytes += event.iter().flatten().map(codec::size).sum::<usize>();
            match event {
                Ok(None) if may_end => {}
                Ok(None) => {
                    let versions = change.new.into_iter().chain(change.old);
                    may_end = lag.pass(versions.map(|id| self.store.get(id).len()).sum());
                }
                Ok(Some(event)) if events.is_empty() || bytes <= room.page_bytes => {
                    events.push(event);
                    may_end = true;
                }
                Err(error) if change.at == poll.from => return Err(error),
                _ => return Ok(Some(Changes { events, next: change.at, more: true })),
            }
        }
        Ok(may_end.then(|| Changes { events, next: Position::after(last), more: false }))
    }
}
