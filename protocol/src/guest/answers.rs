//! Dispatches messages from clients and other guests to the replica and the subscriptions. The
//! output is replies, forwarded requests and snapshot pieces (P1, P5, N1, N3).
//!
//! A guest that is catching up drops requests, because it cannot tell whether they were delivered.
//! Clients resend them.

use std::sync::Arc;

use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId};

use super::{Action, Connection, Core, Guest, Receipt};
use crate::lanes::{LAST, PROBE};
use crate::messages::{Body, Delivery, OrderMessage, Refusal, ToClient, ToGuest, ToServer};
use crate::replica::{Input, Lookup};
use crate::roster::slots::Standing;
use crate::signing::Forged;
use crate::transfer;

impl Guest<'_> {
    /// Whether this guest lacks the signed request and can still use it.
    pub fn lacks(&self, order: &OrderMessage) -> bool {
        self.replica().is_some_and(|replica| replica.lacks(order))
    }

    /// Whether this signed request would cost the verification of a signature.
    pub fn must_verify(&self, order: &OrderMessage) -> bool {
        self.lacks(order) && self.config.verifier.known_root(order).is_none()
    }

    /// Passes a message to the replica. Counts and drops it if the replica may not act yet.
    pub(super) fn pass_message(&mut self, now: Micros, input: Input<'_>, out: &mut Vec<Action>) {
        match self.core.active_replica() {
            Some(replica) => replica.step(now, input, out),
            None => self.counters.not_at_work += 1,
        }
    }

    pub(super) fn set_clients(&mut self, now: Micros, standings: Arc<[Standing]>) {
        if let Core::Replica { replica, .. } = &mut self.core {
            replica.set_clients(now, standings.clone());
        }
        self.config.verifier.standings = standings;
    }

    pub(super) fn on_connected(&mut self, client: ClientId) {
        self.connected.insert(client);
        if let Some(replica) = self.core.active_replica() {
            replica.on_connected(client);
        }
    }

    pub(super) fn on_disconnected(&mut self, client: ClientId) {
        self.connected.remove(&client);
        if let Some(replica) = self.core.active_replica() {
            replica.on_disconnected(client);
        }
    }

    pub(super) fn on_client(
        &mut self,
        now: Micros,
        (on, client): (Connection, ClientId),
        message: ToServer,
        out: &mut Vec<Action>,
    ) -> Receipt {
        let id = |session, count| OrderId { client, session, count };
        match message {
            // R6: a request that cannot be proposed is dropped. Its client resends it.
            ToServer::Order(_) if self.reads_only && self.is_active() => return Receipt::Useless,
            ToServer::Order(_) if self.reads_only => {}
            ToServer::Order(order) => return self.on_order(now, on, order, out),
            // The client asks for its last request, but the streams may still be incomplete.
            ToServer::FetchReply { session: 0, .. } if self.reads_only => {}
            ToServer::FetchReply { count: LAST, .. } if self.reads_only => {}
            ToServer::FetchReply { .. } if message == PROBE => {
                let answer = self.core.active_replica().and_then(|it| it.answer_probe(client));
                out.extend(answer.map(|answer| Action::Reply(on, answer)));
            }
            ToServer::FetchReply { session, count } => {
                self.pass_message(now, Input::FetchReply(id(session, count)), out);
            }
            ToServer::Sent { session, count, ago } => {
                self.pass_message(now, Input::Sent(id(session, count), Micros(ago)), out);
            }
            // N3. Without message credit, SUBSCRIBE only ends a subscription.
            ToServer::Subscribe { messages: 1.., .. } | ToServer::FetchDelivery { .. }
                if !self.order_is_public =>
            {
                self.counters.subscriptions_refused += 1;
                out.push(Action::Private(on));
            }
            ToServer::Subscribe { from, messages, bytes } => {
                self.subscriptions.subscribe(on, from, messages, bytes);
            }
            ToServer::Credit { messages, bytes } => {
                self.subscriptions.give_credit(on, messages, bytes);
            }
            ToServer::FetchDelivery { order } => self.on_fetch_delivery(on, order, out),
            // The driver answers these; see `status`.
            ToServer::Status | ToServer::Trace { .. } => {}
        }
        Receipt::Other
    }

    fn on_order(
        &mut self,
        now: Micros,
        on: Connection,
        order: OrderMessage,
        out: &mut Vec<Action>,
    ) -> Receipt {
        let Some(replica) = self.core.active_replica() else {
            // The signature of a dropped request is not checked.
            self.counters.not_at_work += 1;
            return Receipt::Other;
        };
        let OrderId { session, count, .. } = order.id;
        match replica.check(&self.config.verifier, order) {
            Ok(order) => match replica.on_order(now, order, out) {
                true => Receipt::Taken,
                false => Receipt::Useless,
            },
            Err(Forged) => {
                self.counters.orders_forged += 1;
                let reason = Refusal::BadSignature;
                out.push(Action::Reply(on, ToClient::Refused { session, count, reason }));
                Receipt::Forged
            }
        }
    }

    /// The last delivery that subscribers may get (R9).
    pub(super) fn last_visible(&self) -> OrderNumber {
        self.replica().map_or(OrderNumber(0), |replica| self.held.last(replica.last_delivered()))
    }

    pub(super) fn on_writable(&mut self, on: Connection, max_bytes: usize, out: &mut Vec<Action>) {
        let Some(replica) = self.core.replica() else { return };
        let (last, bytes) = (self.last_visible(), replica.sends_payloads(self.held.waits()));
        let lookup = |order| match replica.delivery(order, bytes) {
            Lookup::Found(ToClient::Delivery(Delivery {
                payload: Body::Here(payload), ..
            })) if payload.len() > max_bytes => replica.delivery(order, false),
            found => found,
        };
        let next = self.subscriptions.take_next(on, last, lookup);
        out.extend(next.map(|message| Action::Reply(on, message)));
    }

    fn on_fetch_delivery(&mut self, on: Connection, order: OrderNumber, out: &mut Vec<Action>) {
        let Some(replica) = self.core.replica() else { return };
        let found = match replica.delivery(order, true) {
            Lookup::Found(found) => found,
            Lookup::TooOld { first } => ToClient::TooOld { from: order, first },
            Lookup::Future => return,
        };
        self.subscriptions.on_fetched(on, &found);
        out.push(Action::Reply(on, found));
    }

    pub(super) fn on_guest(
        &mut self,
        now: Micros,
        (on, server): (Connection, ServerId),
        message: ToGuest,
        out: &mut Vec<Action>,
    ) -> Receipt {
        match message {
            ToGuest::Forward(_) if self.reads_only => {}
            // Skip the signature check, so that repeated forwards stay cheap.
            ToGuest::Forward(order) if order.is_signed() && !self.lacks(&order) => {
                self.counters.forwards_known += 1;
            }
            ToGuest::Forward(order) => match self.config.verifier.check(order) {
                Ok(order) => self.pass_message(now, Input::Forward(server, order), out),
                Err(Forged) => {
                    self.counters.orders_forged += 1;
                    return Receipt::Forged;
                }
            },
            // Answer from memory, or else from the store, which holds all that this server may have
            // claimed.
            ToGuest::Fetch { digest, from } => {
                let held = self.replica().and_then(|replica| replica.piece_of(&digest, from));
                out.push(match held {
                    Some(held) => Action::Piece(on, transfer::answer(digest, from, Some(held))),
                    None => Action::StoredPiece(on, digest, from),
                });
            }
            // Answers belong on connections that this guest opened.
            ToGuest::Piece { .. } | ToGuest::Gone { .. } => {}
        }
        Receipt::Other
    }
}
