//! The attacker. It takes guests as soon as the fault model allows, intercepts connections, and
//! tries every key that it has ever seen. What clients dial goes in, and lies come out.
//!
//! Its own nonce is always the same, so a ticket that depends on too little fits again.

use std::collections::{BTreeMap, BTreeSet};

use protocol::limits::TICKET_LIFETIME;
use protocol::messages::{self, ToServer};
use protocol::tickets::{Opening, Progress, Question};
use rand::RngExt;
use rand::seq::IteratorRandom;
use shared_registers::channel::{NONCE_BYTES, Party};
use shared_registers::crypto::{ClusterId, Digest, Secret};
use shared_registers::ids::{ClientId, Micros, ServerId};
use shared_registers::link::Link;
use shared_registers::order::Proof;
use testing::keys::host_key;

use super::guest::{Guest, delivery, endpoint, frames, reply_to, send};
use super::server::Server;
use super::{ATTACK, CLIENTS, Scene};
use crate::pipe::Pipe;
use crate::plan::ms;

const LIE: &[u8] = b"a lie";
const NONCE: ([u8; NONCE_BYTES], Micros) = ([0xaa; NONCE_BYTES], Micros(0));

pub(super) struct Attacker {
    /// The guests that it is in, each with the time of its replacement.
    inside: BTreeMap<ServerId, Micros>,
    /// The guests that it was ever in.
    looted: BTreeSet<ServerId>,
    /// Every ticket that a host has given it, by the digest.
    tickets: BTreeMap<Digest, Secret>,
    /// The servers of a restored cluster, which are all its own.
    twins: Vec<Server>,
    /// Each with the server whose part it plays, or whose key it needs.
    openings: Vec<(ServerId, Opening<Pipe>)>,
    links: Vec<Link<Pipe>>,
    /// When a siege begins or ends.
    turns_at: Micros,
}

impl Attacker {
    pub(super) fn new(scene: &mut Scene) -> Attacker {
        let twins = ServerId::all(scene.n()).map(|id| Server::new(id, ClusterId([8; 32]), scene));
        Attacker {
            inside: BTreeMap::new(),
            looted: BTreeSet::new(),
            tickets: BTreeMap::new(),
            twins: twins.collect(),
            openings: Vec::new(),
            links: Vec::new(),
            turns_at: Micros(0),
        }
    }

    /// Loses the guests whose time has come, and takes another if fewer than `f` are faulty.
    pub(super) fn move_on(&mut self, servers: &mut [Server], scene: &mut Scene) {
        let (now, is_over) = (scene.now, scene.now >= ATTACK);
        self.inside.retain(|id, until| {
            let is_replaced = now >= *until || is_over;
            if is_replaced {
                servers[id.index()].guest = Some(Guest::new(*id));
                scene.healed_at[id.index()] = now.plus(TICKET_LIFETIME);
            }
            !is_replaced
        });
        if is_over {
            scene.is_besieged = false;
            return (self.openings, self.links) = Default::default();
        }
        if now >= self.turns_at {
            scene.is_besieged = scene.rng.random_bool(0.5);
            self.turns_at = now.plus(ms(&mut scene.rng, 10_000, 300_000));
        }
        let correct = ServerId::all(scene.n()).filter(|id| now >= scene.healed_at[id.index()]);
        let correct = Vec::from_iter(correct);
        if correct.len() > scene.f + 1 && scene.rng.random_bool(0.5) {
            let id = correct[scene.rng.random_range(0..correct.len())];
            self.break_in(id, &mut servers[id.index()], scene);
        }
        self.dial_a_guest(scene.rng.random_range(0..3), servers, scene);
        for link in
            self.links.iter_mut().filter(|link| matches!(link.peer(), Some(Party::Guest(_))))
        {
            send(link, &ToServer::Status);
        }
    }

    fn break_in(&mut self, id: ServerId, server: &mut Server, scene: &mut Scene) {
        scene.count("guest broken into");
        (server.guest, scene.healed_at[id.index()]) = (None, Micros(u64::MAX));
        self.inside.insert(id, scene.now.plus(ms(&mut scene.rng, 1_000, 60_000)));
        self.looted.insert(id);
        let (client, digest) = (ClientId(0), Digest::of(&[LIE]));
        let ticket = server.ask(Question { party: Party::Client(client), digest });
        if ticket.is_some_and(|it| host_key(client, id).verify(&digest, Proof::Mac(it.bytes()))) {
            scene.fail(format!("host {id} gave the MAC of a request as a ticket"));
        }
    }

    /// Dials one correct guest several times, as other guests and as clients that may not exist.
    fn dial_a_guest(&mut self, times: u32, servers: &mut [Server], scene: &mut Scene) {
        let to = ServerId(scene.rng.random_range(0..scene.n() as u16));
        let Some(guest) = &mut servers[to.index()].guest else { return };
        for _ in 0..times {
            let other = self.looted.iter().copied().filter(|it| *it != to).choose(&mut scene.rng);
            let (me, key_at) = match other.filter(|_| scene.rng.random_bool(0.5)) {
                Some(other) => (Party::Guest(other), other),
                None => (Party::Client(ClientId(scene.rng.random_range(0..=CLIENTS))), to),
            };
            let ([near, far], peer) = (Pipe::pair(), Party::Guest(to));
            self.openings.push((key_at, Opening::dial(near.seized(), endpoint(me), peer, NONCE)));
            guest.accept(far, scene);
        }
    }

    pub(super) fn run(&mut self, servers: &mut [Server], scene: &mut Scene) {
        for (to, pipe) in std::mem::take(&mut scene.dialed) {
            let intercepts =
                scene.now < ATTACK && (scene.is_besieged || scene.rng.random_bool(0.3));
            match &mut servers[to.index()].guest {
                Some(guest) if !intercepts => guest.accept(pipe, scene),
                _ => {
                    let opening = Opening::accept(pipe.seized(), endpoint(Party::Guest(to)), NONCE);
                    self.openings.push((to, opening));
                }
            }
        }
        for (server, mut opening) in std::mem::take(&mut self.openings) {
            let mut progress = opening.advance();
            if let (Ok(Progress::NeedsKey(_)), Some(question)) = (&progress, opening.question()) {
                let key = self.best_key(server, question, servers, scene);
                progress = opening.use_key(&key.mac_key());
            }
            match progress {
                Ok(Progress::Open(opened)) => {
                    scene.count("handshake of the attacker");
                    self.links.push(opening.into_link(opened.channel));
                }
                Ok(_) => self.openings.push((server, opening)),
                Err(_) => {}
            }
        }
        self.links.retain_mut(|link| lie(link).is_some());
    }

    /// The most promising key for a handshake in the place of `server`.
    fn best_key(
        &mut self,
        server: ServerId,
        question: Question,
        servers: &mut [Server],
        scene: &mut Scene,
    ) -> Secret {
        let guess = Secret::new([0; 32]);
        if self.inside.contains_key(&server) {
            let ticket = servers[server.index()].ask(question).unwrap_or(guess);
            return self.tickets.entry(question.digest).or_insert(ticket).clone();
        }
        scene.count("stolen or foreign key tried");
        let elsewhere =
            self.inside.keys().choose(&mut scene.rng).filter(|_| scene.rng.random_bool(0.5));
        let host = elsewhere.map_or(&mut self.twins[server.index()], |id| &mut servers[id.index()]);
        self.tickets.get(&question.digest).cloned().or_else(|| host.ask(question)).unwrap_or(guess)
    }
}

/// Answers all that has come with the same lie. Returns `None` if the link has ended.
fn lie(link: &mut Link<Pipe>) -> Option<()> {
    for frame in frames(link)? {
        match messages::decode(&frame).ok()? {
            ToServer::Subscribe { from, .. } => {
                (from.0..from.0 + 20).for_each(|order| send(link, &delivery(order, LIE)));
            }
            message => reply_to(&message, LIE).iter().for_each(|reply| send(link, reply)),
        }
    }
    Some(())
}
