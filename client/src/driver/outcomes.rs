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

    /// Why this client takes no new request, if it takes none.
    pub(super) fn refuse_request(&self) -> Option<ClientError> {
        if self.config.is_listen_only {
            // The hosts would refuse the request too, but it could cost a sequencer its term (K6).
            let no_answer = NoAnswer { listen_only: true, ..self.no_answer(&[]) };
            return Some(ClientError::Deadline(Box::new(no_answer)));
        }
        self.pipeline.is_closed.then(|| self.after_failure())
    }

    /// The error for a request of a pipeline in which an earlier request has failed.
    pub(super) fn after_failure(&self) -> ClientError {
        let outcome = self.outcome_of_unsent(None);
        ClientError::Deadline(Box::new(NoAnswer {
            outcome,
            after_failure: true,
            ..self.no_answer(&[])
        }))
    }

    /// The outcome of a request that this client has not sent. If it resumes a session, an earlier
    /// process may have.
    fn outcome_of_unsent(&self, ticket: Option<Ticket>) -> Outcome {
        let Some(first) = self.config.resume else { return Outcome::NotOrdered };
        // Only a pipeline gives every ticket a count. Other clients drop some requests.
        let ticket = ticket.filter(|_| self.config.is_pipeline);
        let id = ticket.map(|ticket| OrderId { count: first.count + (ticket.0 - 1), ..first });
        Outcome::Unknown { id }
    }

    /// Whether `f + 1` servers agree on the request's order number.
    pub(super) fn is_agreed(&self, ticket: Ticket) -> bool {
        self.session.unanswered().any(|order| order.ticket == ticket && order.agreed.is_some())
    }

    /// Fails a request with a deadline error that includes its outcome.
    pub(super) fn expire(&mut self, ticket: Ticket, now: Instant) {
        if self.pipeline.is_void(ticket) && !self.is_agreed(ticket) {
            return self.answer(ticket, Err(self.after_failure()));
        }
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
            _ => self.outcome_of_unsent(Some(ticket)),
        };
        // The caller may resend the request from another process, so the lane must outlive this one
        // (M4).
        self.may_be_resumed |= outcome != Outcome::NotOrdered;
        let error = ClientError::Deadline(Box::new(NoAnswer { outcome, delivered, ..no_answer }));
        self.answer(ticket, Err(error));
    }

    /// Fails all requests and the subscription if more than `f` servers hold different keys. One of
    /// those servers is correct, so waiting would not help. Fewer servers could all be lying.
    pub(super) fn fail_on_wrong_keys(&mut self, now: Instant) {
        if self.queue.is_empty() && self.listening.is_none() && self.ending.caller.is_none() {
            return;
        }
        let servers = self.connections.iter().filter(|c| c.has_wrong_key()).count();
        if servers > self.config.f {
            let (n, key_file) = (self.connections.len(), self.config.key_file.clone());
            let error = ClientError::WrongKey { servers, n, key_file };
            // Newest first, because withdrawing a request renumbers the later ones.
            while let Some(ticket) = self.queue.newest() {
                if self.is_agreed(ticket) {
                    // Its outcome is known, which the error about the keys would hide.
                    self.expire(ticket, now);
                } else {
                    self.withdraw(ticket, now);
                    self.answer(ticket, Err(error.clone()));
                }
            }
            self.finish_end_search(Err(error.clone()));
            self.end_listening(Some(error));
        }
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
        let now = || self.sent_without_answer().map(|(_, id)| id).collect();
        self.pipeline.unanswered().unwrap_or_else(now)
    }

    pub(super) fn sent_without_answer(&self) -> impl Iterator<Item = (Ticket, OrderId)> {
        let open = self.session.unanswered().filter(|order| order.sent && order.agreed.is_none());
        open.map(|order| (order.ticket, order.id))
    }

    /// The last request of this client that `f + 1` servers confirm. Only a resumed session asks.
    pub(crate) fn last_delivered(&self) -> Option<(u64, u64)> {
        self.session.last_delivered()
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
            after_failure: false,
            listen_only: false,
            no_lane: None,
            delivered: None,
            key_file: self.config.key_file.clone(),
        }
    }
}
