//! Drives a rival's clients, and records what the correct ones send and accept. A lying client
//! leaves out servers, and gives the others different requests under one count.

use rand::RngExt;
use rivals::client::RivalClient;
use rivals::config::RivalConfig;
use rivals::crypto::{Keys, Signed};
use rivals::message::{Message, Reply, Request, encode, request_id};
use rivals::server::Recipient;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, ServerId};

use super::network::Endpoint;
use super::world::World;
use crate::cluster::CLUSTER;
use crate::history::Event;

pub(super) struct Caller {
    pub(super) client: RivalClient,
    /// The side whose twins it hears.
    pub(super) side: bool,
    /// Whether the client has sent its one request after the faults.
    finished: bool,
}

impl Caller {
    pub(super) fn new(config: RivalConfig, id: u16) -> Caller {
        Caller {
            client: RivalClient::new(Keys::simulated(config, id)),
            side: false,
            finished: false,
        }
    }
}

impl World {
    pub(super) fn all_answered(&self) -> bool {
        let is_done = |caller: &Caller| caller.finished && caller.client.deadline().is_none();
        self.callers
            .iter()
            .zip(&self.plan.clients)
            .all(|(caller, plan)| plan.lying || is_done(caller))
    }

    /// Lets a client send its next request, or repeat the last.
    pub(super) fn call(&mut self, client: u16) {
        let lying = self.plan.clients[usize::from(client)].lying;
        let caller = &mut self.callers[usize::from(client)];
        let payload = self.now.0.to_le_bytes().to_vec();
        if !caller.finished
            && let Ok(ticket) = caller.client.submit(payload.clone().into())
        {
            caller.finished = self.healed.is_some();
            let id = request_id(client, ticket);
            if !lying {
                let digest = shared_registers::order::digest(&CLUSTER, id, &payload);
                self.history
                    .push(self.now, Event::Broadcast { client: id.client, ticket, payload });
                self.history.push(self.now, Event::Sent { id, digest });
            }
        }
        caller.side ^= self.rng.random_bool(0.3);
        let request = caller.client.poll(self.now);
        if let Some(deadline) = caller.client.deadline() {
            self.wake_at(Endpoint::Client(client), deadline);
        }
        let Some(mut request) = request else { return };
        for server in 0..self.config.n() {
            if lying && self.happens(300, "client: conflicting request") {
                let other = Request { payload: encode(&server), ..request.body };
                request = Keys::simulated(self.config, client).sign(other);
            }
            if !(lying && self.happens(400, "client: server left out")) {
                let bytes = encode(&Message::Request(request.clone()));
                self.send(Endpoint::Client(client), Recipient::Server(server), Micros(0), &bytes);
            }
        }
    }

    pub(super) fn answer(&mut self, to: u16, reply: Signed<Reply>) {
        let plan = self.plan.clients[usize::from(to)];
        let (id, order) = (request_id(to, reply.body.count), reply.body.order);
        let (client, server) = (id.client, ServerId(reply.signer));
        let digest = Digest::of(&[&reply.body.result]);
        let reported = Event::ServerReported { client, server, id, order, digest, time: None };
        self.history.push(self.now, reported);
        let Some(accepted) = self.callers[usize::from(to)].client.receive(reply) else { return };
        if !plan.lying {
            let (ticket, reply) = (id.count, Some(accepted.result.to_vec()));
            self.history.push(self.now, Event::Answered { client, ticket, id, order, reply });
            self.accepted.push(accepted);
        }
        let pause = self.up_to(Micros(2 * plan.every.0));
        self.wake_at(Endpoint::Client(to), self.now.plus(pause));
    }
}
