//! The [`Driver`] of a real guest. The core's actions go in. Messages, store operations, rings of
//! the doorbell, trace points and log lines come out.

use protocol::counters::ProcessCounters;
use protocol::guest::port::{self, Driver, Port, Results, Watch};
use protocol::guest::{Action, Event, Note};
use protocol::messages::{ServerFrame, ToClient, ToGuest};
use protocol::queries::NamedAnswer;
use protocol::replica::Replica;
use protocol::trace::Moment;
use protocol::transfer;
use shared_registers::details::Tag;
use shared_registers::ids::{ClientId, Micros, OrderNumber, Seq};
use shared_registers::record::Record;

use super::report::{Observations, Transfer, log_note};
use super::{Clock, Guest, details};
use crate::bell::Doorbell;
use crate::connections::Connections;
use crate::net::{Poll, Token};
use crate::peers::Peers;
use crate::rate::Rate;
use crate::registers::{ReadFile, WriteFile};
use crate::store::Store;
use crate::trace::{Trace, replied};

/// The parts of a [`Guest`] that do its I/O.
pub(super) struct Io<'g> {
    connections: &'g mut Connections,
    route: &'g mut Vec<Token>,
    answered: &'g mut Rate,
    peers: &'g mut Peers,
    poll: &'g Poll,
    store: &'g mut Store,
    doorbell: &'g mut Doorbell,
    counters: &'g mut ProcessCounters,
    observed: &'g mut Observations,
    trace: &'g mut Trace,
    transfer: &'g mut Option<Transfer>,
    clock: &'g Clock,
    now: &'g mut Micros,
    last_timed: &'g mut OrderNumber,
    application: &'g str,
    servers: usize,
}

impl<'a> Guest<'a> {
    /// Borrows the core with its registers, and all the rest as its driver.
    pub(super) fn split(&mut self) -> (Port<'_, 'a, ReadFile, WriteFile>, Io<'_>) {
        let port = Port::new(self.now, &mut self.core, &mut self.registers.files, &mut self.out);
        let io = Io {
            connections: &mut self.connections,
            route: &mut self.route,
            answered: &mut self.answered,
            peers: &mut self.peers,
            poll: &self.poll,
            store: &mut self.store,
            doorbell: &mut self.registers.doorbell,
            counters: &mut self.counters,
            observed: &mut self.observed,
            trace: &mut self.trace,
            transfer: &mut self.transfer,
            clock: &self.clock,
            now: &mut self.now,
            last_timed: &mut self.last_timed,
            application: self.name,
            servers: self.setup.cluster.n(),
        };
        (port, io)
    }
}

impl Driver for Io<'_> {
    fn execute(&mut self, action: Action) -> Option<Event<'static>> {
        match action {
            Action::Write { .. } | Action::Port(_) => unreachable!("the port executes these"),
            Action::ToClient(client, message) => self.reply_on_route(client, &message),
            Action::Reply(token, message) => _ = self.reply(token, &message),
            Action::News(client, news) => self.connections.send_news(client, news, self.counters),
            Action::Private(token) => {
                let sent = self.connections.send_frame(token, &ServerFrame::Private);
                self.counters.dropped_replies += u64::from(sent.is_none());
            }
            Action::Forward(to, order) => {
                tracing::debug!("forwards {} to server {to}", Tag(order.id));
                self.peers.forward(to, order, self.counters);
            }
            Action::Ask(source, question) => self.peers.ask(source, &question),
            Action::Piece(token, piece) => self.send_piece(token, &piece),
            Action::StoredPiece(token, digest, from) => {
                let piece = transfer::answer(digest, from, self.store.piece_of(&digest, from));
                self.send_piece(token, &piece);
            }
            Action::Store(snapshot) => self.store.put(snapshot),
            Action::Settle(at) => self.store.settle(at),
            Action::Load { digest, size } => {
                return Some(Event::Loaded(digest, self.store.load(&digest, size)));
            }
            Action::Checked { digest, bytes, whole } => {
                self.store.on_checked(digest, whole);
                if whole {
                    self.counters.snapshot_bytes_loaded += bytes;
                }
            }
            Action::Note(note) => {
                if let Note::Active { fresh, .. } = note {
                    self.store.set_owner(self.application, fresh);
                } else if let Note::FellBehind { .. } = note {
                    self.store.abandon();
                }
                self.observed.on_note(&note, *self.now);
                log_note(*self.now, &note, self.servers, self.transfer);
            }
        }
        None
    }

    fn answer_query(&mut self, to: Token, answer: &NamedAnswer) -> bool {
        self.connections.send_answer(to, answer) || !self.connections.is_open(to)
    }

    fn ring(&mut self) {
        self.doorbell.ring(*self.now, self.counters);
    }

    fn has_doorbell(&self) -> bool {
        self.doorbell.is_answered()
    }

    fn has_snapshots(&self) -> bool {
        self.store.has_snapshots()
    }

    #[cfg(feature = "faulty-guest")]
    fn before_write(&mut self, body: Vec<u8>) -> Option<Vec<u8>> {
        self.connections.faulty.write(self.servers, body)
    }

    fn after_write(&mut self, seq: Seq) {
        self.trace.note(|| Moment::Written(seq));
    }

    fn before_deliveries(&mut self) {
        self.peers.dial_and_send(*self.now, self.poll, self.counters);
    }
}

impl Watch for Io<'_> {
    fn before(&mut self, record: &Record<'_>) {
        self.trace.read(record);
        details::reading(record);
        #[cfg(feature = "faulty-guest")]
        self.connections.faulty.decoys.on_record(record);
    }

    fn after(&mut self, _: Micros, replica: &Replica, results: Results<'_, '_>) -> Micros {
        let mut results = results.peekable();
        // A replay executes requests without any result.
        let delivered = replica.last_delivered();
        let has_executed = std::mem::replace(self.last_timed, delivered) != delivered;
        if has_executed || results.peek().is_some() {
            if details::are_on() {
                let results: Vec<_> =
                    results.inspect(|result| details::committed(result)).collect();
                self.trace.delivered(results.into_iter());
            } else {
                self.trace.delivered(results);
            }
            // The application ran, and may have taken any amount of time.
            *self.now = self.clock.now();
        }
        *self.now
    }

    fn on_held(&mut self, answers: Results<'_, '_>) {
        if details::are_on() {
            answers.for_each(details::held);
        }
    }
}

impl port::Connections for Io<'_> {
    fn is_open(&self, to: Token) -> bool {
        self.connections.is_open(to)
    }

    fn has_room(&self, to: Token) -> bool {
        self.connections.has_room_for_delivery(to)
    }

    fn max_payload_bytes(&self) -> usize {
        self.connections.max_payload_bytes()
    }

    fn send(&mut self, to: Token, message: ToClient) {
        match (self.connections.send_to_listener(to, &message, false), message) {
            (Some(bytes), ToClient::Delivery(_)) => {
                self.counters.deliveries_sent += 1;
                self.counters.delivery_bytes_sent += bytes;
            }
            (Some(_), _) => {}
            (None, _) => self.counters.dropped_replies += 1,
        }
    }
}

impl Io<'_> {
    /// Sends a reply on every connection of the client's route.
    fn reply_on_route(&mut self, client: ClientId, message: &ToClient) {
        let mut tokens = std::mem::take(self.route);
        self.connections.routes.route_answer(client, message, &mut tokens);
        self.counters.dropped_replies += u64::from(tokens.is_empty());
        let mut is_sent = false;
        for token in tokens.drain(..) {
            let short = self.connections.routes.shortened(token, message);
            if self.reply(token, short.as_ref().unwrap_or(message)) {
                self.trace.on_sealed(client, message);
                is_sent = true;
            }
        }
        details::answered(client, message, is_sent);
        *self.route = tokens;
        if let Some(id) = replied(client, message) {
            self.observed.timing.on_reply(id, *self.now);
            if self.answered.check(*self.now, client.index()).is_ok() {
                self.answered.take(*self.now, client.index());
            }
        }
    }

    /// Returns whether the connection took the reply.
    fn reply(&mut self, token: Token, message: &ToClient) -> bool {
        let sent = match message {
            ToClient::Delivery(_) => self.connections.send_to_listener(token, message, true),
            _ => self.connections.send(token, message),
        };
        match sent {
            Some(bytes) => {
                self.counters.replies_sent += 1;
                self.counters.reply_bytes_sent += bytes;
            }
            None => self.counters.dropped_replies += 1,
        }
        sent.is_some()
    }

    fn send_piece(&mut self, token: Token, piece: &ToGuest) {
        match self.connections.send_to_guest(token, piece) {
            Some(bytes) => {
                self.counters.pieces_sent += 1;
                self.counters.piece_bytes_sent += bytes;
            }
            None => self.counters.pieces_dropped += 1,
        }
    }
}
