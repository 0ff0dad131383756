//! Executes the core's actions as register writes, messages, store operations and log lines.

use protocol::guest::port::Port;
use protocol::guest::{Action, Event, Note};
use protocol::messages::{ServerFrame, ToClient, ToGuest};
use protocol::trace::Moment;
use protocol::transfer;
use shared_registers::ids::{ClientId, Micros};

use super::Guest;
use super::looking_on::RecordHooks;
use crate::connections::Connections;
use crate::counters::Counters;
use crate::net::Token;
use crate::trace::Trace;

/// Sends a reply on every connection of the client's route.
pub(super) fn answer(
    connections: &mut Connections,
    counters: &mut Counters,
    trace: &mut Trace,
    client: ClientId,
    answer: &ToClient,
) {
    let mut index = 0;
    while let Some(token) = connections.route_of(client, index) {
        if send(connections, counters, token, answer) {
            trace.on_sealed(client, answer);
        }
        index += 1;
    }
    counters.dropped_replies += u64::from(index == 0);
}

/// Returns whether it was sent.
fn send(
    connections: &mut Connections,
    counters: &mut Counters,
    token: Token,
    message: &ToClient,
) -> bool {
    let sent = connections.send(token, message);
    match sent {
        Some(bytes) => {
            counters.replies_sent += 1;
            counters.reply_bytes_sent += bytes;
        }
        None => counters.dropped_replies += 1,
    }
    sent.is_some()
}

impl Guest<'_> {
    /// Executes all pending actions. Register writes and the doorbell come first, because every
    /// other server waits for them.
    pub(super) fn execute_actions(&mut self) {
        let mut actions = std::mem::take(&mut self.out);
        let now = self.now;
        let mut port = Port::new(now, &mut self.core, &mut self.registers.files, &mut self.out);
        for action in &mut actions {
            if let Action::Write { seq, body } = action {
                let (seq, body) = (*seq, std::mem::take(body));
                #[cfg(feature = "faulty-guest")]
                let Some(body) = self.connections.faulty.write(self.setup.cluster.n(), body) else {
                    continue;
                };
                port.write(seq, body);
                self.trace.note(|| Moment::Written(seq));
            }
        }
        port.write_waiting();
        self.registers.ring_if_needed(now, &mut self.counters);
        self.report_rung(&mut actions);
        for action in actions.drain(..) {
            self.execute_action(now, action);
        }
        self.peers.dial_and_send(now, &self.poll, &mut self.counters);
        // Any new actions wait for the next turn.
        actions.append(&mut self.out);
        self.out = actions;
    }

    fn report_rung(&mut self, out: &mut Vec<Action>) {
        let Guest { core, registers, connections, counters, trace, clock, now, .. } = self;
        let mut looking_on = RecordHooks { connections, counters, trace, clock, now };
        Port::new(*looking_on.now, core, &mut registers.files, out).rung(&mut looking_on);
    }

    /// Executes the actions of one message at once, so that the connection's queue bounds their
    /// memory. Register writes wait for the end of the turn.
    pub(super) fn execute_replies(&mut self, from: usize) {
        let now = self.now;
        for action in self.out.split_off(from) {
            match action {
                Action::Write { .. } => self.out.push(action),
                action => self.execute_action(now, action),
            }
        }
    }

    fn execute_action(&mut self, now: Micros, action: Action) {
        let Guest { connections, counters, trace, store, .. } = self;
        match action {
            // The port has already executed these.
            Action::Write { .. } | Action::Port(_) => {}
            Action::ToClient(client, message) => {
                answer(connections, counters, trace, client, &message);
            }
            Action::Reply(token, message) => {
                send(connections, counters, token, &message);
            }
            Action::News(client, news) => connections.send_news(client, news, counters),
            Action::Private(token) => {
                let sent = connections.send_frame(token, &ServerFrame::Private);
                counters.dropped_replies += u64::from(sent.is_none());
            }
            Action::Forward(to, order) => self.peers.forward(to, order, counters),
            Action::Ask(source, question) => self.peers.ask(source, &question),
            Action::Piece(token, piece) => self.send_piece(token, &piece),
            Action::StoredPiece(token, digest, from) => {
                let piece = transfer::answer(digest, from, store.piece_of(&digest, from));
                self.send_piece(token, &piece);
            }
            Action::Store(snapshot) => store.put(snapshot),
            Action::Settle(at) => store.settle(at),
            Action::Load { digest, size } => {
                let found = store.load(&digest, size);
                self.core.step(now, Event::Loaded(digest, found), &mut self.out);
            }
            Action::Checked { digest, bytes, whole } => {
                store.on_checked(digest, whole);
                match whole {
                    true => counters.snapshot_bytes_loaded += bytes,
                    false => counters.snapshot_files_damaged += 1,
                }
            }
            Action::Note(note) => {
                if let Note::Active { fresh, .. } = note {
                    store.set_owner(self.name, fresh);
                }
                self.log(now, &note);
            }
        }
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

    /// Tells the core which snapshots are now stored, so that it can claim them.
    pub(super) fn on_stored(&mut self, now: Micros) {
        for checkpoint in self.store.take_stored(&mut self.counters) {
            self.core.step(now, Event::Stored(checkpoint), &mut self.out);
        }
    }
}
