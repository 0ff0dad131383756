//! Detects that servers have lost messages that the listener delivered. The input is repeated
//! deliveries. The output is [`Output::Lost`], which ends the listener.
//!
//! With durability `process`, a power failure of more than `f` machines may lose the last seconds.
//! Other messages then reuse the order numbers, and a listener that continued would miss them.
//!
//! A server therefore repeats the last messages on each new connection. A correct server
//! contradicts an agreed delivery only after a loss. If `f + 1` servers do, the listener asks for
//! older and older messages that it remembers, until `f + 1` servers confirm one. Messages after
//! that one may have changed.

use shared_registers::ids::{OrderNumber, ServerId};

use super::{Listener, Output, Vote};
use crate::canary::{Canary, broken};
use crate::limits::REPEATED;
use crate::messages::{ToClient, ToServer};

/// Samples of past deliveries, and the search for the start of a loss.
pub(super) struct Lost {
    /// The first that was heard.
    began: Option<OrderNumber>,
    /// For each power of two, the last delivery whose order number has it as its lowest set bit.
    /// Older samples are thus sparser.
    heard: [Option<(OrderNumber, Vote)>; 64],
    probe: Option<Probe>,
}

/// All servers are asked for a message that was heard.
struct Probe {
    order: OrderNumber,
    vote: Vote,
    /// By server.
    answers: Vec<Option<ProbeAnswer>>,
}

/// What a server says of a message that was heard.
#[derive(Clone, Copy, PartialEq)]
enum ProbeAnswer {
    Same,
    Another,
    Expired,
}

impl Default for Lost {
    fn default() -> Lost {
        Lost { began: None, heard: [None; 64], probe: None }
    }
}

impl Lost {
    /// A message leaves the listener.
    pub(super) fn note(&mut self, order: OrderNumber, vote: Vote) {
        self.began.get_or_insert(order);
        self.heard[order.0.trailing_zeros() as usize % 64] = Some((order, vote));
    }

    pub(super) fn forget_answer_of(&mut self, server: ServerId) {
        if let Some(probe) = &mut self.probe {
            probe.answers[server.index()] = None;
        }
    }

    /// The last message before `order` that is remembered.
    fn before(&self, order: OrderNumber) -> Option<(OrderNumber, Vote)> {
        let older = self.heard.iter().flatten().filter(|(heard, _)| *heard < order);
        older.max_by_key(|(heard, _)| *heard).copied()
    }
}

impl Listener {
    /// The first delivery to ask for on a new connection, including the repeated ones.
    pub(super) fn first_repeated(&self) -> OrderNumber {
        let began = self.lost.began.unwrap_or(self.next);
        began.max(OrderNumber(self.next.0.saturating_sub(REPEATED)))
    }

    /// Whether the listener has paused to find the start of a loss.
    pub(super) fn is_probing(&self) -> bool {
        self.lost.probe.is_some()
    }

    /// Starts probing earlier messages if `f + 1` servers contradict an agreed delivery.
    pub(super) fn detect_loss(&mut self, out: &mut Vec<Output>) {
        if self.is_probing() {
            return self.evaluate_probe(out);
        }
        let mut denied: Vec<_> = self.sources.iter().filter_map(|source| source.denies).collect();
        if denied.len() > self.config.f && !broken(Canary::P5Lost) {
            denied.sort_unstable();
            self.probe_before(denied[self.config.f].min(self.next), out);
        }
    }

    /// Asks for the last message before `order` that is remembered.
    fn probe_before(&mut self, order: OrderNumber, out: &mut Vec<Output>) {
        let Some((order, vote)) = self.lost.before(order) else {
            return self.finish_probing(self.lost.began.unwrap_or(self.next), out);
        };
        self.lost.probe = Some(Probe { order, vote, answers: vec![None; self.config.n] });
        for server in ServerId::all(self.config.n) {
            if self.sources[server.index()].connected {
                self.send_probe(server, out);
            }
        }
    }

    /// Asks a server for the message that is looked at.
    pub(super) fn send_probe(&self, server: ServerId, out: &mut Vec<Output>) {
        if let Some(probe) = &self.lost.probe {
            let only = ToServer::Subscribe { from: probe.order, messages: 1, bytes: 1 };
            out.push(Output::Send(server, only));
        }
    }

    /// Records the answer to a probe. Other messages are dropped; servers send them again later.
    pub(super) fn on_probe_answer(&mut self, server: ServerId, message: &ToClient) {
        let Some(probe) = &mut self.lost.probe else { return };
        let answer = match message {
            ToClient::Delivery(delivery) if delivery.order == probe.order => {
                let same = (delivery.id, delivery.digest, delivery.time) == probe.vote;
                if same { ProbeAnswer::Same } else { ProbeAnswer::Another }
            }
            ToClient::TooOld { from, .. } if *from == probe.order => ProbeAnswer::Expired,
            _ => return,
        };
        probe.answers[server.index()].get_or_insert(answer);
    }

    fn evaluate_probe(&mut self, out: &mut Vec<Output>) {
        let Some(probe) = &self.lost.probe else { return };
        let order = probe.order;
        let count_of =
            |answer| probe.answers.iter().filter(|given| **given == Some(answer)).count();
        if count_of(ProbeAnswer::Same) > self.config.f {
            self.finish_probing(order.next(), out);
        } else if count_of(ProbeAnswer::Another) > self.config.f {
            self.probe_before(order, out);
        } else if count_of(ProbeAnswer::Expired) > self.config.f {
            // Nobody can tell any more.
            self.finish_probing(self.lost.began.unwrap_or(order), out);
        }
    }

    /// Ends the search. Deliveries before `first` are unchanged.
    fn finish_probing(&mut self, first: OrderNumber, out: &mut Vec<Output>) {
        self.lost.probe = None;
        self.slots.clear();
        self.fetches.clear();
        if first < self.next {
            out.push(Output::Lost { first });
            self.ended = true;
            return;
        }
        // Nothing that is lost had left the listener.
        for server in ServerId::all(self.config.n) {
            let source = &mut self.sources[server.index()];
            (source.held, source.denies) = (0, None);
            if source.connected {
                self.subscribe_again(server, self.next, out);
            }
        }
    }
}
