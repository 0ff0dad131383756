//! The queue of a client's unanswered requests. It keeps them in call order, and slows down callers
//! that submit faster than the cluster answers.
//!
//! Servers keep only a limited number of requests and replies for one client. So at most the first
//! `max_in_flight` requests have a *slot*. Their callers continue, and the session (the state
//! machine that sends requests) gets these requests when it has room. The rest wait for a slot: one
//! per waiting call, plus those of [`DROPPED_CALLS`].
//!
//! A [`Ticket`] is a request's number in call order. `given <= last_slotted <= last` always holds,
//! so no request overtakes an earlier one. Every queued request up to `last_slotted` holds one slot
//! and its bytes, and gives them back when it is removed.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use protocol::client_session::Ticket;
use shared_registers::details::Tag;
use shared_registers::ids::OrderId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::Reply;
use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::limits::DROPPED_CALLS;
use crate::trail::Trail;

/// A request without an answer.
pub(crate) struct Request {
    /// Empty once the session has taken the payload.
    pub(crate) payload: Vec<u8>,
    pub(crate) deadline: Instant,
    pub(crate) answer: oneshot::Sender<Result<Reply, ClientError>>,
    /// Dropped when the request gets a slot. Present only if the caller waits for that.
    pub(crate) slot_waiter: Option<oneshot::Sender<()>>,
    /// The bytes that this request adds to `load`.
    pub(crate) bytes: usize,
    /// The bytes of all unanswered requests, shared with the [`Client`](crate::Client). The client
    /// also counts the references to learn the number of those requests.
    pub(crate) load: Arc<AtomicUsize>,
    /// The callers that want to know the request's id.
    pub(crate) trail: Trail,
    /// The id that the debug log has named. A new session gives the request another one.
    pub(crate) logged_as: Option<OrderId>,
}

impl Request {
    /// Takes the request off its client's load, and returns the channel for its answer.
    pub(super) fn finish(self) -> oneshot::Sender<Result<Reply, ClientError>> {
        self.load.fetch_sub(self.bytes, Ordering::Relaxed);
        self.answer
    }
}

pub(super) struct RequestQueue {
    requests: BTreeMap<Ticket, Request>,
    /// The newest ticket that was issued.
    last: Ticket,
    /// The last request that was given a slot.
    last_slotted: Ticket,
    /// The last request that the session got.
    given: Ticket,
    free_slots: usize,
    /// Payload bytes still available for slots. An oversized request is in flight alone.
    free_bytes: usize,
    /// When this ticket is issued, the requests of dropped calls are removed.
    sweep_at: Ticket,
    /// Whether an unsent request is dropped when its caller stops waiting. In a pipeline it is not,
    /// because the later requests would be ordered without it.
    may_drop: bool,
}

impl RequestQueue {
    pub(super) fn new(config: &ClientConfig) -> RequestQueue {
        RequestQueue {
            requests: BTreeMap::new(),
            last: Ticket(0),
            last_slotted: Ticket(0),
            given: Ticket(0),
            free_slots: config.max_in_flight,
            free_bytes: config.max_bytes_in_flight,
            sweep_at: Ticket(DROPPED_CALLS),
            may_drop: !config.is_pipeline,
        }
    }

    pub(super) fn push(&mut self, request: Request) {
        self.last.0 += 1;
        self.requests.insert(self.last, request);
    }

    /// The last ticket that was issued. Its request may be gone.
    pub(super) fn last_issued(&self) -> Ticket {
        self.last
    }

    /// The last ticket that the session got. Its request may be gone.
    pub(super) fn last_given(&self) -> Ticket {
        self.given
    }

    /// Logs that a request was sent, and tells its trail, unless that was done for this id.
    pub(super) fn log_sent(&mut self, ticket: Ticket, id: OrderId) {
        if let Some(request) = self.requests.get_mut(&ticket)
            && request.logged_as.replace(id) != Some(id)
        {
            tracing::debug!("sent {} to the servers", Tag(id));
            request.trail.note(id);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn contains(&self, ticket: Ticket) -> bool {
        self.requests.contains_key(&ticket)
    }

    pub(super) fn oldest(&self) -> Option<Ticket> {
        self.requests.keys().next().copied()
    }

    pub(super) fn newest(&self) -> Option<Ticket> {
        self.requests.keys().next_back().copied()
    }

    pub(super) fn newest_with_slot(&self) -> Option<Ticket> {
        self.requests.range(..=self.last_slotted).next_back().map(|(ticket, _)| *ticket)
    }

    pub(super) fn deadline_of(&self, ticket: Ticket) -> Option<Instant> {
        self.requests.get(&ticket).map(|request| request.deadline)
    }

    /// Gives all requests this deadline.
    pub(super) fn set_deadlines(&mut self, deadline: Instant) {
        self.requests.values_mut().for_each(|request| request.deadline = deadline);
    }

    /// The deadline of the oldest request.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.requests.values().next().map(|request| request.deadline)
    }

    /// The requests whose callers have stopped waiting, newest first.
    pub(super) fn dropped(&self) -> Vec<Ticket> {
        let newest_first = self.requests.iter().rev();
        let dropped =
            newest_first.filter(|(_, request)| self.may_drop && request.answer.is_closed());
        dropped.map(|(ticket, _)| *ticket).collect()
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.requests.values().any(|request| !request.answer.is_closed())
    }

    /// Whether it is time to remove the [dropped](Self::dropped) requests.
    pub(super) fn is_sweep_due(&self) -> bool {
        self.last == self.sweep_at
    }

    pub(super) fn on_swept(&mut self) {
        // A sweep visits the whole queue. Sweeping a longer queue less often keeps the cost per
        // request constant.
        self.sweep_at.0 += DROPPED_CALLS.max(self.requests.len() as u64);
    }

    /// Removes a request from the queue and returns the channel for its answer.
    pub(super) fn remove(
        &mut self,
        ticket: Ticket,
    ) -> Option<oneshot::Sender<Result<Reply, ClientError>>> {
        let request = self.requests.remove(&ticket)?;
        if ticket <= self.last_slotted {
            self.free_slots += 1;
            self.free_bytes += request.bytes;
        }
        Some(request.finish())
    }

    /// Assigns free slots to the next waiting requests.
    pub(super) fn assign_slots(&mut self) {
        if self.last_slotted == self.last {
            return;
        }
        let mut dropped = Vec::new();
        for (&ticket, next) in self.requests.range_mut((Excluded(self.last_slotted), Unbounded)) {
            if self.may_drop && next.answer.is_closed() {
                dropped.push(ticket);
            } else if self.free_slots > 0 && self.free_bytes >= next.bytes {
                self.last_slotted = ticket;
                self.free_slots -= 1;
                self.free_bytes -= next.bytes;
                // Dropping the sender wakes the caller of `submit`.
                next.slot_waiter = None;
            } else {
                // A later, smaller request might fit, but it must not overtake this one.
                break;
            }
        }
        for ticket in dropped {
            // Not `Self::remove`: this request never got a slot, but `last_slotted` may have passed
            // it, so `remove` would give one back.
            self.requests.remove(&ticket).map(Request::finish);
        }
    }

    /// Whether the session has got the last request that was given a slot.
    pub(super) fn has_given_all(&self) -> bool {
        self.given == self.last_slotted
    }

    /// How many requests have a slot, and wait for the session.
    pub(super) fn ready(&self) -> usize {
        self.requests.range((Excluded(self.given), Included(self.last_slotted))).count()
    }

    /// The payloads of the requests that have a slot and wait for the session. Each counts as given
    /// once the iterator yields it. A request whose caller has stopped waiting is never sent: its
    /// ticket goes into `dropped`, and the driver must remove it.
    pub(super) fn give(
        &mut self,
        dropped: &mut Vec<Ticket>,
    ) -> impl Iterator<Item = (Ticket, Vec<u8>)> {
        let ready = (Excluded(self.given), Included(self.last_slotted));
        self.requests.range_mut(ready).filter_map(|(&ticket, next)| {
            self.given = ticket;
            if self.may_drop && next.answer.is_closed() {
                dropped.push(ticket);
                return None;
            }
            Some((ticket, std::mem::take(&mut next.payload)))
        })
    }
}

#[cfg(test)]
impl RequestQueue {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn free_slots(&self) -> usize {
        self.free_slots
    }

    pub(super) fn free_bytes(&self) -> usize {
        self.free_bytes
    }
}
