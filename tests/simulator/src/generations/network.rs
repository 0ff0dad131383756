//! The payload network between the clients and the guests of all generations. It delays frames,
//! and dials and probes as the client library does (G8).

use std::mem::take;
use std::sync::Arc;

use coordination::{Reply, Revision};
use protocol::generation::SignedPlan;
use protocol::guest::Connection;
use protocol::messages::{Body, ToClient, ToServer};
use protocol::tickets::{Endpoint, Handshake, Progress, Succession};
use rand::RngExt;
use shared_registers::channel::{NONCE_BYTES, Party};
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::hosts::id;

use super::client::{Line, Sent};
use super::cluster::{Generation, false_status};
use super::world::{STRANGER, World};
use crate::stepped::network::Received;

impl World {
    pub(super) fn run_client(&mut self, index: usize) {
        let now = self.now();
        if now >= self.clients[index].back_at {
            for server in 0..self.clients[index].lines.len() {
                self.dial(index, server);
                self.move_frames(index, server);
            }
            self.clients[index].is_new = false;
        }
        self.clients[index].act(now);
        if now >= self.clients[index].back_at && self.happens(0.3) {
            self.probe(index);
        }
    }

    /// Whether something that the network may delay happens in this turn.
    fn happens(&mut self, chance: f64) -> bool {
        self.is_calm || self.rng.random_bool(chance)
    }

    /// Closes a connection whose guest has ended, and opens one where there is none.
    fn dial(&mut self, index: usize, server: usize) {
        let (now, client) = (self.now(), &mut self.clients[index]);
        let own = &self.generations[client.generation];
        let start = own.has_guest(server).then_some(own.servers[server].guest_starts);
        if start.is_none()
            || client.lines[server].as_ref().is_some_and(|it| Some(it.guest_start) != start)
        {
            client.disconnect(now, server);
        }
        let (present, machine) = (own.id, own.servers[server].machine);
        if client.lines[server].is_some() || !self.happens(0.3) {
            return;
        }
        if let Some(guest_start) = start {
            let line = Line { number: self.new_number().into(), guest_start, ..Line::default() };
            let client = &mut self.clients[index];
            let Generation { guests, network, .. } = &mut self.generations[client.generation];
            network.open(guests, server, line.number, client.process.key);
            return client.connect(now, server, line);
        }
        let is_there = |it: &&Generation| it.server_on(machine).is_some_and(|i| it.has_guest(i));
        let there = self.generations.iter().find(is_there).and_then(|it| it.signed.as_ref());
        if let Some(offered) = there.and_then(|signed| handshake(present, signed)) {
            self.clients[index].take_offer(server, &offered, &present);
        }
    }

    /// Somebody breaks a connection, and answers the next handshake with any plan.
    pub(super) fn offer_false_plan(&mut self, index: usize) {
        if self.offers.is_empty() {
            return;
        }
        self.count("plan offered by a liar");
        let (now, client) = (self.now(), &mut self.clients[index]);
        let server = self.rng.random_range(0..client.lines.len());
        let offered = &self.offers[self.rng.random_range(0..self.offers.len())];
        client.disconnect(now, server);
        client.take_offer(server, offered, &self.generations[client.generation].id);
    }

    /// Asks the servers of each offered plan for their status, and follows if it has started.
    fn probe(&mut self, index: usize) {
        let mut probes = take(&mut self.clients[index].probes);
        for candidate in probes.values_mut() {
            let (cluster, n) =
                (candidate.signed().plan.id(), candidate.signed().plan.servers.len());
            let at = self.generation_of(cluster);
            for i in 0..n {
                // All servers of an unsigned plan are the attacker's.
                match at.map_or(Some(false_status()), |at| self.generations[at].status(i)) {
                    Some(status) => candidate.on_status(id(i), &status),
                    None => candidate.forget(id(i)),
                }
            }
            if candidate.has_started() {
                let Some(at) = self.check_move(index, at) else { return };
                let now = self.now();
                return self.clients[index].follow(now, at, cluster, n);
            }
        }
        self.clients[index].probes = probes;
    }

    fn move_frames(&mut self, index: usize, server: usize) {
        let (now, sends, receives) = (self.now(), self.happens(0.6), self.happens(0.6));
        let client = &mut self.clients[index];
        let key = client.process.key;
        let Generation { guests, network, .. } = &mut self.generations[client.generation];
        let Some(line) = &mut client.lines[server] else { return };
        let received = if receives { take(&mut line.received) } else { Default::default() };
        while let Some(frame) = sends.then(|| line.sent.pop_front()).flatten() {
            match frame {
                Sent::Query(query) => guests.query(server, (line.number, key), &query),
                Sent::Message(ToServer::Status) => {
                    let status = ToClient::Status(Box::new(guests.report(server)));
                    line.received.push_back(Received::Message(status));
                }
                Sent::Message(message) => {
                    network.deliver(guests, server, (line.number, key), message);
                }
            }
        }
        received.into_iter().for_each(|frame| client.receive(now, id(server), frame));
    }

    fn line(&mut self, on: Connection) -> Option<&mut Line> {
        let mut all = self.clients.iter_mut().flat_map(|client| &mut client.lines).flatten();
        all.find(|line| line.number == on)
    }

    /// The guests of a generation notice the connections that their clients have given up.
    pub(super) fn close_dropped_lines(&mut self, at: usize) {
        for on in self.generations[at].network.connections() {
            if self.line(on).is_none() {
                let Generation { guests, network, .. } = &mut self.generations[at];
                network.close(guests, on);
            }
        }
    }

    /// Passes the answers of a generation's guests to their connections.
    pub(super) fn queue_answers(&mut self, at: usize) {
        let Generation { guests, network, .. } = &mut self.generations[at];
        let to_stranger = guests.received.iter().filter(|((to, _), _)| *to == STRANGER);
        let answered = to_stranger.flat_map(|(_, said)| said).find_map(last_change);
        self.last_change = answered.or(self.last_change);
        for (on, _, frame) in network.take_frames(guests) {
            if let Some(line) = self.line(on) {
                line.received.push_back(frame);
            }
        }
    }
}

/// The revision of the last write to the watched key, if this is its reply.
fn last_change(message: &ToClient) -> Option<Revision> {
    let ToClient::Reply(reply) = message else { return None };
    match &reply.body {
        Body::Here(bytes) if reply.session == super::LAST_SESSION => {
            Some(Reply::decode(bytes).ok()?.revision)
        }
        _ => None,
    }
}

/// The plan with which a guest of `signed` answers a client of the generation `present`.
fn handshake(present: ClusterId, signed: &SignedPlan) -> Option<Vec<u8>> {
    let (client, guest) = (Party::Client(ClientId(0)), Party::Guest(ServerId(0)));
    let endpoint = |me, cluster| Endpoint { me, cluster, max_frame: 100 };
    let (nonce, mut hello) = (([0; NONCE_BYTES], Micros(0)), Vec::new());
    let dialer = Handshake::dial(endpoint(client, present), guest, nonce, &mut hello);
    let mut acceptor = Handshake::accept(endpoint(guest, signed.plan.id()), nonce);
    acceptor.set_succession(Some(Arc::new(Succession::new(signed))));
    let Progress::Outdated(notice) = feed(acceptor, &hello)? else { return None };
    let Progress::Moved(offered) = feed(dialer, &notice)? else { return None };
    Some(offered)
}

fn feed(mut end: Handshake, mut bytes: &[u8]) -> Option<Progress> {
    while !bytes.is_empty() {
        let taken = bytes.split_off(..end.wanted().min(bytes.len()))?;
        match end.receive(taken).ok()? {
            Progress::Incomplete => {}
            progress => return Some(progress),
        }
    }
    None
}
