//! Connects the [`Listener`] of a subscription to the sockets and to the subscriber.
//!
//! The listener compares what the servers deliver, and passes on a message only when `f + 1` of
//! them agree, in order and without gaps. The channel to the subscriber has no bound of its own.
//! Memory is bounded by credit instead: the listener delivers only as much as it was given room
//! for, and the subscriber returns room as it reads.
//!
//! A client has at most one subscription. Up to `f` servers may lie, so no `f` of them can end it.
//!
//! `docs/internals/protocol` has the rules that labels such as N3 name, and a glossary.

use std::collections::BTreeSet;

use protocol::listener::{self, Listener, ListenerConfig, Start};
use protocol::messages::ToServer;
use shared_registers::ids::{Micros, OrderNumber, ServerId};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{Driver, micros};
use crate::error::ClientError;
use crate::limits::{WAITING_BYTES, WAITING_MESSAGES};
use crate::subscription::Message;

pub(super) struct Listening {
    pub(super) listener: Listener,
    /// The servers that have refused the subscription, because the application keeps its requests
    /// private (N3).
    pub(super) refused: BTreeSet<ServerId>,
    sink: mpsc::UnboundedSender<Result<Message, ClientError>>,
}

impl Driver {
    /// Starts a subscription.
    pub(crate) fn subscribe(
        &mut self,
        start: Start,
        sink: mpsc::UnboundedSender<Result<Message, ClientError>>,
        now: Instant,
    ) {
        let n = self.connections.len();
        let (f, cluster, fetch) = (self.config.f, self.config.cluster, micros(self.config.fetch));
        // A placeholder: `start` decides where the subscription begins.
        let from = OrderNumber(1);
        let config = ListenerConfig { n, f, cluster, from, fetch };
        let listener = Listener::starting(config, start);
        self.end_listening(Some(ClientError::Replaced));
        self.listening = Some(Listening { listener, refused: BTreeSet::new(), sink });
        let room = listener::Input::Room { messages: WAITING_MESSAGES, bytes: WAITING_BYTES };
        self.step_listener(room, now);
        for server in ServerId::all(n) {
            if self.connections[server.index()].is_open() {
                self.step_listener(listener::Input::Connected(server), now);
            }
        }
    }

    /// Ends the subscription, if any. Passes `why` to the subscriber and unsubscribes at the
    /// servers.
    pub(crate) fn end_listening(&mut self, why: Option<ClientError>) {
        // Handle the listener's pending output before unsubscribing.
        self.apply_outputs();
        let Some(listening) = self.listening.take() else { return };
        if let Some(why) = why {
            // The subscription may have been dropped.
            let _ = listening.sink.send(Err(why));
        }
        for (server, connection) in
            ServerId::all(self.config.servers.len()).zip(&mut self.connections)
        {
            // The listener is dropped here, but its counts of ignored messages must last.
            connection.ignored += listening.listener.ignored(server);
            connection.send(&ToServer::UNSUBSCRIBE);
        }
    }

    pub(crate) fn step_listener(&mut self, input: listener::Input, now: Instant) {
        let now = self.micros_at(now);
        if let Some(listening) = &mut self.listening {
            listening.listener.step(now, input, &mut self.listener_outputs);
        }
    }

    /// Ends the subscription once `f + 1` servers, and so a correct one, have refused it (N3).
    pub(super) fn on_subscription_refused(&mut self, server: ServerId) {
        let Some(listening) = &mut self.listening else { return };
        listening.refused.insert(server);
        if listening.refused.len() > self.config.f {
            self.end_listening(Some(self.private_order()));
        }
    }

    pub(super) fn apply_listener_outputs(&mut self) {
        let mut ended = None;
        let mut listener_outputs = std::mem::take(&mut self.listener_outputs);
        for output in listener_outputs.drain(..) {
            let Some(listening) = &self.listening else { continue };
            // Sending to a dropped subscription fails. It is about to be unsubscribed.
            match output {
                listener::Output::Send(server, message) => {
                    self.connections[server.index()].send(&message);
                }
                listener::Output::Deliver(delivered) => {
                    let _ = listening.sink.send(Ok(delivered.into()));
                }
                listener::Output::TooOld { first } => ended = Some(ClientError::TooOld { first }),
                listener::Output::Lost { first } => ended = Some(self.lost_messages(first)),
            }
        }
        self.listener_outputs = listener_outputs;
        // `end_listening` calls this function again, so it can only run after the loop.
        if ended.is_some() {
            self.end_listening(ended);
        }
    }

    pub(super) fn listener_deadline(&self) -> Option<Micros> {
        self.listening.as_ref()?.listener.next_deadline()
    }
}
