//! Takes messages from the connections' inboxes and passes them to the core, within rate limits and
//! per-turn budgets. Also answers status and trace queries.

use protocol::brief_status;
use protocol::guest::{Event, Receipt};
use protocol::lanes::is_lane;
use protocol::messages::{OrderMessage, Status, ToClient, ToGuest, ToServer};
use protocol::trace::Moment;
use shared_registers::crypto::Digest;
use shared_registers::details::Tag;
use shared_registers::ids::{ClientId, Micros, ServerId};

use super::{Guest, details};
use crate::connections::{Cost, Message};
use crate::limits::{
    MESSAGES_PER_TURN, PIECES_PER_TURN, RATE_BURST, ROOM_PAUSE, SIGNATURES_PER_TURN,
};
use crate::net::Token;

impl Guest<'_> {
    /// Handles a fair share of each connection's messages.
    pub(super) fn serve(&mut self) {
        while let Some(event) = self.connections.next_client_event() {
            self.receive(event);
        }
        // These budgets keep snapshot transfers and signature checks from delaying other requests.
        let mut left = [PIECES_PER_TURN, SIGNATURES_PER_TURN];
        for token in self.connections.take_ready() {
            let (before, mut passed_over, mut rests) = (left, false, None);
            for _ in 0..MESSAGES_PER_TURN {
                if let Some(order) = self.connections.next_request(token)
                    && let Err(until) = self.check_limits(order)
                {
                    tracing::debug!("delays {}: its client is at a limit", Tag(order.id));
                    self.counters.rests += 1;
                    rests = Some(until);
                    break;
                }
                let needs_check = |order: &OrderMessage, from: Option<ServerId>| {
                    self.core.must_verify(order) && from.is_none_or(|from| self.may_forward(from))
                };
                if let Some(cost) = self.connections.next_cost(token, needs_check) {
                    let left = &mut left[cost as usize];
                    if *left == 0 {
                        passed_over = before[cost as usize] == 0;
                        break;
                    }
                    *left -= 1;
                    self.counters.signatures_checked += u64::from(cost == Cost::Signature);
                }
                let Some(message) = self.connections.next_message(token) else { break };
                if self.handle(token, message) == Receipt::Forged {
                    break; // A connection gets one forgery checked in each turn.
                }
            }
            match rests {
                Some(until) => self.connections.throttle(token, until),
                None if passed_over => self.connections.passed_over(token),
                None => self.connections.served(token),
            }
        }
    }

    /// Checks the rates and the room of a request's client. The error is when to try again.
    fn check_limits(&self, order: &OrderMessage) -> Result<(), Micros> {
        self.rate.check(self.now, order.id.client.index())?;
        self.useless.check(self.now, order.id.client.index())?;
        let waits = self.core.replica().is_some_and(|replica| replica.should_wait(order));
        if waits { Err(self.now.plus(ROOM_PAUSE)) } else { Ok(()) }
    }

    /// M7: whether a client's lanes together may have reached `client_rate`. None of them can know.
    fn is_near_its_rate(&self, client: ClientId) -> bool {
        self.answered.check(self.now.since(Micros(RATE_BURST.0 / 2)), client.index()).is_err()
    }

    /// Whether signed forwards from this guest are accepted. Too many forgeries block them.
    fn may_forward(&self, from: ServerId) -> bool {
        self.forgeries.check(self.now, from.index()).is_ok()
    }

    fn handle(&mut self, token: Token, message: Message) -> Receipt {
        #[cfg(feature = "faulty-guest")]
        if self.connections.faulty.ignores(&message) {
            return Receipt::Other;
        }
        match message {
            Message::Query(client, query) => self.handle_query(token, client, &query),
            Message::Status => self.answer_status(token, false),
            Message::BriefStatus => self.answer_status(token, true),
            Message::Trace(from) => self.answer_trace(token, from),
            Message::Guest(from, message) => return self.handle_guest(token, from, message),
            Message::Client(client, message) => return self.handle_client(token, client, message),
        }
        Receipt::Other
    }

    fn handle_guest(&mut self, token: Token, from: ServerId, message: ToGuest) -> Receipt {
        let mut request = None;
        match &message {
            // A correct guest checks signatures before it forwards, so ignore a source of
            // forgeries.
            ToGuest::Forward(order) if order.is_signed() && !self.may_forward(from) => {
                tracing::debug!("dropped {}: server {from} forwards forgeries", Tag(order.id));
                self.counters.forwards_unheard += 1;
                return Receipt::Other;
            }
            ToGuest::Forward(order) => {
                self.counters.forwards_received += 1;
                request = Some(order.id);
            }
            // The peer will ask again.
            ToGuest::Fetch { .. } if !self.connections.has_room(token) => {
                self.counters.pieces_dropped += 1;
                return Receipt::Other;
            }
            _ => {}
        }
        let receipt = self.receive(Event::Guest(token, from, message));
        if let Some(id) = request {
            details::received(id, "another guest", receipt, self.core.is_active());
        }
        if receipt == Receipt::Forged {
            self.forgeries.take(self.now, from.index());
        }
        receipt
    }

    fn handle_client(&mut self, token: Token, client: ClientId, message: ToServer) -> Receipt {
        let mut request = None;
        self.connections.routes.on_message(token, &message);
        match &message {
            ToServer::Order(order) => {
                self.counters.orders_received += 1;
                let id = *request.insert(order.id);
                self.trace.note(|| Moment::Received(id));
                self.rate.take(self.now, client.index());
            }
            ToServer::Sent { session, .. }
                if is_lane(*session) && self.is_near_its_rate(client) =>
            {
                return Receipt::Other;
            }
            // Queue nothing more for a client that does not read its replies.
            ToServer::FetchReply { .. } if !self.connections.has_room(token) => {
                self.counters.dropped_replies += 1;
                return Receipt::Other;
            }
            ToServer::FetchDelivery { .. }
                if !self.connections.has_room_for_fetch(token, self.now) =>
            {
                self.counters.dropped_replies += 1;
                return Receipt::Other;
            }
            ToServer::Subscribe { from, messages, bytes } => {
                tracing::debug!(%client, %from, messages, bytes, "a client subscribed");
            }
            _ => {}
        }
        let receipt = self.receive(Event::Client(token, client, message));
        if let Some(id) = request {
            details::received(id, "its client", receipt, self.core.is_active());
        }
        if matches!(receipt, Receipt::Useless | Receipt::Forged) {
            self.useless.take(self.now, client.index());
        }
        if let Some(id) = request.filter(|_| receipt == Receipt::Taken) {
            self.observed.timing.on_request(id, self.now);
            self.query_limits.on_request(self.now);
        }
        receipt
    }

    fn receive(&mut self, event: Event<'_>) -> Receipt {
        let (mut port, mut io) = self.split();
        port.receive(event, &mut io)
    }

    fn answer_trace(&mut self, token: Token, from: u64) {
        // Queue nothing more for a peer that does not read its replies.
        if !self.connections.has_room(token) {
            self.counters.dropped_replies += 1;
            return;
        }
        let points = self.trace.page(self.clock.now(), from);
        match self.connections.send(token, &ToClient::Trace(points)) {
            Some(_) => self.counters.traces_sent += 1,
            None => self.counters.dropped_replies += 1,
        }
    }

    fn answer_status(&mut self, token: Token, is_brief: bool) {
        let made = self.status.take();
        let answer = made.unwrap_or_else(|| ToClient::Status(Box::new(self.make_status())));
        let sent = match &answer {
            ToClient::Status(status) if is_brief => {
                self.counters.brief_statuses += 1;
                self.connections.send(token, &ToClient::Status(Box::new(brief_status::of(status))))
            }
            // The gauges may name what a client has no right to see.
            ToClient::Status(status) if self.connections.is_operator(token) => {
                let mut status = status.clone();
                status.counters.extend(self.private_counters());
                self.connections.send(token, &ToClient::Status(status))
            }
            // N3: with the chain value, a client could test guesses of other clients' requests.
            ToClient::Status(status) if !self.core.order_is_public() => {
                let status = Status { chain: Digest::default(), ..Status::clone(status) };
                self.connections.send(token, &ToClient::Status(Box::new(status)))
            }
            answer => self.connections.send(token, answer),
        };
        match sent {
            Some(_) => self.counters.status_sent += 1,
            None => self.counters.dropped_replies += 1,
        }
        self.status = Some(answer);
    }
}
