//! Ends a pipeline at its first failure, so that no request is ordered after one that has failed.
//!
//! Servers order the requests of one session without gaps (C2). But a client of independent calls
//! does not let one failure block the others: it withdraws a request that expires unsent, and moves
//! the requests behind a refused one to a new session. In a pipeline that would leave a hole in the
//! middle, which no retry can fill in the right place.
//!
//! So a pipeline *halts* when a request fails, unless that request is known to be ordered. It sends
//! no request any more, and fails all that are left. Each error still has its request's outcome.

use protocol::client_session::Ticket;
use shared_registers::ids::OrderId;
use tokio::time::Instant;

use super::Driver;
use crate::outcome::Outcome;

/// What has become of a pipeline. For a client of independent calls, the values never change.
#[derive(Default)]
pub(super) struct Pipeline {
    /// New requests fail at once.
    pub(super) is_closed: bool,
    /// Set once the pipeline has halted: the requests that were then sent and unanswered.
    halted_with: Option<Vec<(Ticket, OrderId)>>,
    /// The requests after this one will never be ordered. The session may have given them new ids,
    /// and count them as sent, but the driver has dropped those frames.
    void_after: Option<Ticket>,
}

impl Pipeline {
    pub(super) fn has_halted(&self) -> bool {
        self.halted_with.is_some()
    }

    /// Whether an earlier failure keeps this request from ever being ordered.
    pub(super) fn is_void(&self, ticket: Ticket) -> bool {
        self.void_after.is_some_and(|failed| ticket > failed)
    }

    /// The ids with which a halted pipeline can be resumed. A late answer does not shorten the
    /// list, because the caller has already got an error for that request.
    pub(super) fn unanswered(&self) -> Option<Vec<OrderId>> {
        let sent = self.halted_with.as_ref()?.iter();
        Some(sent.filter(|(ticket, _)| !self.is_void(*ticket)).map(|(_, id)| *id).collect())
    }
}

impl Driver {
    /// Lets a pipeline take no further request. The earlier ones go on.
    pub(crate) fn close_pipeline(&mut self, _: Instant) {
        self.pipeline.is_closed = self.config.is_pipeline;
    }

    /// Halts a pipeline, because this request has failed.
    pub(super) fn halt_pipeline(&mut self, ticket: Ticket, outcome: Outcome) {
        if !self.config.is_pipeline || matches!(outcome, Outcome::Ordered { .. }) {
            return;
        }
        self.pipeline.is_closed = true;
        if !self.pipeline.has_halted() {
            self.pipeline.halted_with = Some(self.sent_without_answer().collect());
        }
        if outcome == Outcome::NotOrdered {
            self.void_requests_after(ticket);
        }
    }

    /// Notes that the requests of a halted pipeline that follow this one cannot be ordered.
    pub(super) fn void_requests_after(&mut self, ticket: Ticket) {
        if self.pipeline.has_halted() && !self.pipeline.is_void(ticket) {
            self.pipeline.void_after = Some(ticket);
        }
    }

    /// Fails all requests that a halted pipeline still has.
    pub(super) fn drain_pipeline(&mut self, now: Instant) {
        // Go backwards, because withdrawing a request renumbers the later ones.
        while self.pipeline.has_halted()
            && let Some(ticket) = self.queue.newest()
        {
            self.expire(ticket, now);
        }
    }
}
