//! A process that can follow its cluster (G8). The servers' frames and offered plans go in. Its own
//! frames wait in its lines.

use std::collections::{BTreeMap, VecDeque};

use coordination::{Batch, DEFAULT_SPACE, Get, Request, SpaceRequest, key};
use protocol::client_session::Input;
use protocol::generation::Candidate;
use protocol::guest::Connection;
use protocol::messages::{ToClient, ToServer};
use protocol::queries::{self, Asker, Freshness, InFlight, QueryFrame};
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{Micros, OrderNumber, ServerId};
use testing::hosts::id;

use super::cluster::admin_key;
use crate::stepped::network::Received;
use crate::stepped::process::Process;

pub(super) enum Sent {
    Message(ToServer),
    Query(QueryFrame),
}

/// An open connection, with the frames that are under way.
#[derive(Default)]
pub(super) struct Line {
    pub(super) number: Connection,
    /// Which start of the guest it leads to.
    pub(super) guest_start: u64,
    pub(super) sent: VecDeque<Sent>,
    pub(super) received: VecDeque<Received>,
}

pub(super) struct Client {
    pub(super) process: Process,
    /// The index of the generation whose keys it uses.
    pub(super) generation: usize,
    /// By server.
    pub(super) lines: Vec<Option<Line>>,
    /// It has yet to learn which of its servers are down.
    pub(super) is_new: bool,
    /// It is cut off until then.
    pub(super) back_at: Micros,
    /// The plans that it probes, by the server that has offered them.
    pub(super) probes: BTreeMap<usize, Candidate>,
    /// Each open read, with the last write that was answered before it began.
    pub(super) reads: BTreeMap<u64, OrderNumber>,
    /// The reads that have a result: that write, and the order number of the result.
    pub(super) results: Vec<(OrderNumber, OrderNumber)>,
    asker: Asker,
    last_read: u64,
}

/// A query for the key that most writes change.
pub(super) fn query() -> Vec<u8> {
    let batch = Batch::default().then(Get::new(key!["other"]));
    Request::Space(DEFAULT_SPACE.to_owned(), SpaceRequest::Batch(batch)).encode()
}

impl Client {
    pub(super) fn new(process: Process, n: usize) -> Client {
        Client {
            process,
            generation: 0,
            lines: (0..n).map(|_| None).collect(),
            is_new: true,
            back_at: Micros(0),
            probes: BTreeMap::new(),
            reads: BTreeMap::new(),
            results: Vec::new(),
            asker: Asker::new(n, Micros::from_ms(300)),
            last_read: 0,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.process.is_busy() || !self.reads.is_empty()
    }

    pub(super) fn connect(&mut self, now: Micros, server: usize, line: Line) {
        self.lines[server] = Some(line);
        self.process.step(now, Input::Connected(id(server)));
        self.ask(now, queries::Input::Connected(id(server)));
    }

    pub(super) fn disconnect(&mut self, now: Micros, server: usize) {
        if self.lines[server].take().is_some() || self.is_new {
            self.process.step(now, Input::Disconnected(id(server)));
            self.ask(now, queries::Input::Disconnected(id(server)));
        }
    }

    pub(super) fn receive(&mut self, now: Micros, server: ServerId, frame: Received) {
        match frame {
            Received::Message(ToClient::Status(status)) => {
                if self.asker.awaits_status(server) {
                    self.ask(now, queries::Input::Status(server, &status));
                }
            }
            Received::Message(message) => {
                self.process.step(now, Input::FromServer(server, message))
            }
            Received::News(news) => self.process.hear(now, server, news),
            Received::Answer(answer) => {
                self.ask(now, queries::Input::Answer(server, answer.into()))
            }
        }
    }

    /// Runs its timers, and sends what the process has to send.
    pub(super) fn act(&mut self, now: Micros) {
        self.ask(now, queries::Input::Tick);
        self.process.act(now);
        for (server, message) in std::mem::take(&mut self.process.outbox) {
            self.send(server, Sent::Message(message));
        }
    }

    fn send(&mut self, server: ServerId, frame: Sent) {
        if let Some(line) = &mut self.lines[server.index()] {
            line.sent.push_back(frame);
        }
    }

    /// Begins a linearizable read, which must show the write with the order number `written`.
    pub(super) fn read(&mut self, now: Micros, written: OrderNumber) {
        self.last_read += 1;
        self.reads.insert(self.last_read, written);
        let read = queries::Input::Read {
            number: self.last_read,
            payload: query(),
            freshness: Freshness::Current,
            in_flight: InFlight::Writes,
            sequencer: self.process.session.sequencer(),
        };
        self.ask(now, read);
    }

    fn ask(&mut self, now: Micros, input: queries::Input<'_>) {
        let mut outputs = Vec::new();
        self.asker.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                queries::Output::AskStatus(to) => self.send(to, Sent::Message(ToServer::Status)),
                queries::Output::Send(to, query) => self.send(to, Sent::Query(query)),
                queries::Output::Done { number, order, .. } => {
                    let written = self.reads.remove(&number).expect("a read ends once");
                    self.results.push((written, order));
                }
                // An ordered read would be one more request like the writes.
                queries::Output::Order { number, .. } => _ = self.reads.remove(&number),
            }
        }
    }

    /// Begins to probe a plan that came in place of a handshake, if it is valid.
    pub(super) fn take_offer(&mut self, from: usize, offered: &[u8], present: &ClusterId) {
        if self.probes.values().all(|probe| probe.signed().encode() != offered)
            && let Some(candidate) = Candidate::new(offered, present, &admin_key().public())
        {
            self.probes.insert(from, candidate);
        }
    }

    /// Moves to the generation with this index, id and size.
    pub(super) fn follow(&mut self, now: Micros, generation: usize, id: ClusterId, n: usize) {
        (self.generation, self.is_new) = (generation, true);
        self.lines = (0..n).map(|_| None).collect();
        self.probes.clear();
        self.process.follow(now, id, n);
        self.asker.follow(n);
    }
}
