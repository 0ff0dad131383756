//! Drives a rival's servers: keeps their disks and clocks, sends their messages, and records what
//! the correct ones do.

use std::mem::take;

use protocol::application::Bytes;
use rivals::crypto::Keys;
use rivals::erratic::Erratic;
use rivals::message::{Message, encode};
use rivals::server::{self, CommittedBatch, Note, RivalServer};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, ServerId, Term};
use shared_registers::record::Checkpoint;

use super::network::Endpoint;
use super::world::World;
use crate::application::Tally;
use crate::cluster::CLUSTER;
use crate::history::Event;

#[derive(Default)]
pub(super) struct Process {
    pub(super) id: u16,
    /// None while it is down.
    pub(super) server: Option<Box<dyn RivalServer>>,
    disk: Vec<Bytes>,
    /// Messages that have arrived during a pause.
    inbox: Vec<Message>,
    pub(super) paused_until: Micros,
    /// How far its clock is ahead.
    pub(super) skew: Micros,
    pub(super) faulty: bool,
    pub(super) erratic: Option<Erratic>,
    /// Whether a second process has its key. Each of the two talks to one side.
    pub(super) twin: bool,
    pub(super) side: bool,
}

impl Process {
    pub(super) fn new(id: u16) -> Process {
        Process { id, ..Process::default() }
    }
}

impl World {
    pub(super) fn start(&mut self, index: usize) {
        let process = &mut self.processes[index];
        if process.server.is_some() || self.healed.is_some() {
            return;
        }
        let keys = Keys::simulated(self.config, process.id);
        let server = server::start(keys, Box::new(Tally::default()), &process.disk);
        process.server = Some(server.expect("a server can read its own records"));
        process.paused_until = Micros(0);
        let started =
            Event::GuestStarted { server: ServerId(process.id), correct: !process.faulty };
        self.history.push(self.now, started);
        self.serve(index, None);
    }

    pub(super) fn serve(&mut self, index: usize, message: Option<Message>) {
        let (process, endpoint) = (&mut self.processes[index], Endpoint::Process(index));
        let Some(server) = &mut process.server else { return };
        process.inbox.extend(message);
        let (id, faulty, paused_until) = (process.id, process.faulty, process.paused_until);
        if self.now < paused_until {
            return self.wake_at(endpoint, paused_until);
        }
        let effects = server.step(self.now.plus(process.skew), take(&mut process.inbox));
        let deadline = server.deadline().since(process.skew);
        if effects.replaces_disk {
            process.disk.clear();
        }
        process.disk.extend(effects.records);
        self.wake_at(endpoint, deadline);
        for (to, message) in effects.messages {
            let valid = encode(&message);
            for to in to.each(id, self.config.n()) {
                let sent = match &mut self.processes[index].erratic {
                    Some(erratic) => erratic.distort(&message),
                    None => Some((Micros(0), valid.clone())),
                };
                if let Some((delay, bytes)) = sent {
                    self.send(endpoint, to, delay, &bytes);
                }
            }
        }
        if !faulty {
            effects.notes.into_iter().for_each(|note| self.record(id, note));
        }
    }

    fn record(&mut self, id: u16, note: Note) {
        let server = ServerId(id);
        match &note {
            Note::Committed(done) => {
                deliveries(server, done).for_each(|event| self.history.push(self.now, event));
                let (batch, chain) = (Batch(done.head.number), Digest(done.head.digest.0));
                self.history.push(self.now, Event::Committed { server, batch, chain });
            }
            Note::Restored(head) => {
                let (batch, chain, order) = (Batch(head.number), Digest(head.digest.0), head.order);
                let checkpoint = Checkpoint { term: Term(0), batch, digest: chain, cut: vec![] };
                self.history.push(self.now, Event::Restored { server, checkpoint, order, chain });
            }
            other if self.verbose => println!("{:>12} server {id}: {other:?}", self.now.0),
            _ => {}
        }
        self.notes.push((self.now, id, note));
    }
}

/// The requests of a batch, as the checkers know them.
pub(super) fn deliveries(server: ServerId, batch: &CommittedBatch) -> impl Iterator<Item = Event> {
    batch.executed.iter().map(move |done| {
        let (order, id, payload) = (done.order, done.id, done.payload.to_vec());
        let digest = shared_registers::order::digest(&CLUSTER, id, &payload);
        Event::Delivered { server, order, id, digest, time: batch.time, payload }
    })
}
