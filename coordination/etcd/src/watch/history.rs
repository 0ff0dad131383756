//! Reads the history of a range. Pages go in, and the events of whole revisions come out.

use coordination_client::calls::Position;
use coordination_client::raw::{Answer, SpaceRequest};
use coordination_client::{Range, Refusal, Revision};
use futures_util::future::join_all;

use super::memory::{Meter, SharedEvent, cost_of};
use super::span::Span;
use crate::context::Context;
use crate::errors::{Result, UNEXPECTED};
use crate::front::persist;
use crate::limits::{PAGE_COST_BYTES, PAGES_IN_FLIGHT};
use crate::{bulk, keys};

pub(super) struct History {
    range: Range,
    old: bool,
    /// All changes before this place were read.
    next: Position,
    /// Those that were not taken: at most [`PAGES_IN_FLIGHT`] pages and one revision.
    events: Vec<SharedEvent>,
    /// The bytes of all events so far.
    pub(super) bytes: usize,
    /// The highest revision that the space is known to have.
    pub(super) newest: Revision,
    /// How many revisions a page is expected to hold. 0 if that is unknown.
    pub(super) stride: u64,
    /// The last read has reached the end of the history.
    pub(super) is_at_end: bool,
}

impl History {
    pub(super) fn new(span: &Span, after: Revision, newest: Revision) -> History {
        let next = Position::after(after);
        History {
            range: span.range(),
            old: span.old,
            next,
            events: Vec::new(),
            bytes: 0,
            newest,
            stride: 0,
            is_at_end: false,
        }
    }

    /// How many pages may be read side by side, with this much memory for events.
    pub(super) fn width(events: &Meter) -> usize {
        (events.limit / 2 / PAGE_COST_BYTES).clamp(2, PAGES_IN_FLIGHT)
    }

    /// How many pages it expects up to `newest`, and at least one.
    pub(super) fn pages_left(&self) -> usize {
        let revisions = self.newest.saturating_sub(self.next.revision);
        1 + revisions.checked_div(self.stride).unwrap_or(0) as usize
    }

    /// The revision up to which it has read everything.
    pub(super) fn complete(&self) -> Revision {
        self.next.revision - 1
    }

    /// Reads up to `width` pages, and waits out an outage.
    ///
    /// Many writers add more than one page in the time of one request. So this also asks for the
    /// next pages, from where they probably begin, and uses them up to the first gap.
    pub(super) async fn read(
        &mut self,
        context: &Context,
        width: usize,
    ) -> Result<Result<(), Refusal>> {
        let hub = &context.front.hub;
        let width = width.min(self.pages_left()) as u64;
        hub.history_reads.inc_by(width);
        let guesses = (1..width).map(|page| self.complete() + page * self.stride);
        let starts = Vec::from_iter([self.next].into_iter().chain(guesses.map(Position::after)));
        let range = &self.range;
        let old = self.old;
        let page = |from| {
            let request = move || SpaceRequest::Changes { range: range.clone(), from, old };
            persist(move || context.request(request()))
        };
        let replies = join_all(starts.iter().copied().map(page)).await;
        let mut strides = Vec::new();
        for (from, reply) in starts.into_iter().zip(replies) {
            let reply = reply?;
            self.newest = self.newest.max(reply.revision);
            let page = match reply.answer {
                Ok(Answer::Changes(page)) => page,
                Ok(_) => Err(UNEXPECTED)?,
                Err(_) if from > self.next => break,
                Err(refusal) => return Ok(Err(refusal)),
            };
            strides.extend(page.more.then(|| page.next.revision.saturating_sub(from.revision)));
            if from <= self.next {
                let before = self.events.len();
                let new = page.events.into_iter().filter(|event| event.at >= self.next);
                let mut new = Vec::from_iter(new.filter_map(keys::event));
                if page.next.revision == from.revision {
                    // One revision can be as large as the space.
                    let new = new.iter_mut();
                    bulk::pack(new.flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv)));
                }
                self.events.extend(new.into_iter().map(|event| hub.events.share(event)));
                self.bytes += cost_of(&self.events[before..]);
                self.is_at_end = !page.more;
                self.next = self.next.max(page.next);
            }
        }
        self.stride = strides.into_iter().min().unwrap_or(0);
        hub.mailboxes.make_room();
        Ok(Ok(()))
    }

    /// Takes the events up to [`Self::complete`].
    pub(super) fn take(&mut self) -> Vec<SharedEvent> {
        let whole = self.events.partition_point(|event| event.revision() < self.next.revision);
        self.events.drain(..whole).collect()
    }
}
