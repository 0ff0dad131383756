//! Builds the error for a failed request, which tells its caller whether a retry is safe.
//!
//! A request that got no answer may have been ordered all the same, and sending it again would then
//! execute it twice. So a request that expires is reported as [`Outcome::NotOrdered`] only if it
//! was never sent, and is withdrawn so that it never will be. The error also says what each server
//! did, so that an operator can find the cause.
//!
//! Several failures that are no time-outs also use [`ClientError::Deadline`], with a field of
//! [`NoAnswer`] that tells them apart.
//!
//! `docs/internals/protocol` has the rules that labels such as M4 name, and a glossary.

use protocol::client_session::{Failure, NoLane, ServerResponse, Ticket};
use protocol::queries;
use shared_registers::ids::{OrderId, OrderNumber};
use tokio::time::Instant;

use super::{Connection, Driver};
use crate::Delivered;
use crate::error::{ClientError, NoAnswer, Reach, ServerAccount};
use crate::outcome::Outcome;

impl Driver {
    /// The error for a request that the session has given up.
    pub(super) fn failure(&self, why: Failure) -> ClientError {
        let no_answer = |outcome, later_session| {
            let no_answer = NoAnswer { outcome, later_session, ..self.no_answer(&[]) };
            ClientError::Deadline(Box::new(no_answer))
        };
        match why {
            Failure::Refused { servers, reason } => {
                let key_file = self.config.key_file.clone();
                ClientError::Refused { servers, reason, key_file }
            }
            Failure::Overtaken { id, by } => no_answer(Outcome::Unknown { id: Some(id) }, Some(by)),
            Failure::Lost { id } => {
                let outcome = Outcome::Unknown { id: Some(id) };
                let no_answer = NoAnswer { outcome, lost: true, ..self.no_answer(&[]) };
                ClientError::Deadline(Box::new(no_answer))
            }
            Failure::Forgotten { .. } => no_answer(Outcome::Ordered { order: None }, None),
            Failure::TooLarge { .. } | Failure::TooMany => {
                unreachable!("`submit` asked for the limit, and the driver for room")
            }
        }
    }

    /// The error for a subscription whose messages the servers lost, starting at `first`.
    pub(super) fn lost_messages(&self, first: OrderNumber) -> ClientError {
        let lost_messages = Some(first);
        ClientError::Deadline(Box::new(NoAnswer { lost_messages, ..self.no_answer(&[]) }))
    }

    /// The error for a subscription that the servers refuse.
    pub(super) fn private_order(&self) -> ClientError {
        ClientError::Deadline(Box::new(NoAnswer { private_order: true, ..self.no_answer(&[]) }))
    }

    /// The error for requests that were not sent because this process got no lane: a session of its
    /// own among the processes that share its key.
    pub(super) fn no_lane(&self, why: NoLane) -> ClientError {
        ClientError::Deadline(Box::new(NoAnswer { no_lane: Some(why), ..self.no_answer(&[]) }))
    }

    /// Fails a request with a deadline error that includes its outcome.
    pub(super) fn expire(&mut self, ticket: Ticket, now: Instant) {
        let order = self.session.unanswered().find(|order| order.ticket == ticket);
        let said = order.as_ref().map(|order| &order.said[..]).unwrap_or_default();
        let left = self.queue.deadline_of(ticket).map(|deadline| deadline - now);
        let waited = self.config.deadline.saturating_sub(left.unwrap_or_default());
        let no_lane = self.reach().no_lane.filter(|why| *why == NoLane::Full);
        let no_answer = NoAnswer { waited, no_lane, ..self.no_answer(said) };
        let place = order.as_ref().and_then(|order| Some((order.agreed?, order.id)));
        let delivered = place.map(|(order, id)| Delivered { order, id });
        let outcome = match order {
            // `f + 1` servers agree on the order number, and only the reply's bytes are missing.
            Some(order) if order.agreed.is_some() => Outcome::Ordered { order: order.agreed },
            // A request that was sent cannot be withdrawn, and may still be ordered.
            Some(order) if !self.withdraw(ticket, now) => Outcome::Unknown { id: Some(order.id) },
            // The request was just withdrawn, or the session never got it.
            _ => Outcome::NotOrdered,
        };
        // The caller may resend the request from another process, so the lane must outlive this one
        // (M4).
        self.may_be_resumed |= outcome != Outcome::NotOrdered;
        let error = ClientError::Deadline(Box::new(NoAnswer { outcome, delivered, ..no_answer }));
        self.answer(ticket, Err(error));
    }

    /// Withdraws a request if it is unsent, so that it is never ordered. Returns whether it did.
    pub(super) fn withdraw(&mut self, ticket: Ticket, now: Instant) -> bool {
        let now = self.micros_at(now);
        self.session.withdraw(now, ticket, &mut self.session_outputs)
    }

    /// Calls [`Self::expire`] for every request that has a slot.
    pub(crate) fn expire_all(&mut self, now: Instant) {
        // Turn the open reads into requests first, so that they fail too.
        self.step_asker(queries::Input::BeforeRequest, now);
        self.queue.assign_slots();
        // Go backwards, because withdrawing a request renumbers the later ones.
        while let Some(ticket) = self.queue.newest_with_slot() {
            self.expire(ticket, now);
        }
    }

    /// The requests that were sent and have no answer, in sending order.
    pub(crate) fn unanswered(&self) -> Vec<OrderId> {
        let open = self.session.unanswered().filter(|order| order.sent && order.agreed.is_none());
        open.map(|order| order.id).collect()
    }

    /// Which servers are connected, and whether other processes with this key are in the way.
    pub(crate) fn reach(&self) -> Reach {
        let account =
            |connection: &Connection| (!connection.is_open()).then(|| connection.problem().clone());
        let reach = Reach {
            quorum: self.config.f + 1,
            servers: self.connections.iter().map(account).collect(),
            no_lane: None,
            key_file: self.config.key_file.clone(),
        };
        // Without a quorum, the missing servers are the trouble to report, and not the lanes.
        let full = (reach.is_enough() && self.session.waits_for_a_lane()).then_some(NoLane::Full);
        Reach { no_lane: full.or(self.is_contested.then_some(NoLane::NotShared)), ..reach }
    }

    /// Builds the error details from each server's response to a request.
    fn no_answer(&self, said: &[ServerResponse]) -> NoAnswer {
        let account = |(i, connection): (usize, &Connection)| match said.get(i) {
            Some(ServerResponse::Replied(order)) => ServerAccount::Replied(*order),
            Some(ServerResponse::Refused(reason)) => ServerAccount::Refused(*reason),
            Some(ServerResponse::Stale(session)) => ServerAccount::Stale(*session),
            _ if connection.is_open() => ServerAccount::Silent,
            _ => connection.problem().clone(),
        };
        NoAnswer {
            quorum: self.config.f + 1,
            waited: self.config.deadline,
            servers: self.connections.iter().enumerate().map(account).collect(),
            ignored: self.ignored(),
            outcome: Outcome::NotOrdered,
            later_session: None,
            lost: false,
            lost_messages: None,
            private_order: false,
            no_lane: None,
            delivered: None,
            key_file: self.config.key_file.clone(),
        }
    }
}
