//! A correct guest. Connections go in. It proves itself with its host's tickets, and answers with
//! the [`truth`].

use protocol::messages::{self, Body, Delivery, Reply, ToClient, ToServer};
use protocol::tickets::{Endpoint, Expiry, Opening, Progress, Questions};
use shared_registers::channel::{Event, Party};
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId, Term};
use shared_registers::link::{Link, LinkError};
use shared_registers::{order, ticket};

use super::Scene;
use super::server::{Registers, lasting_key};
use crate::cluster::CLUSTER;
use crate::pipe::Pipe;

/// The payload of every delivery, and every reply.
pub(super) const TRUTH: &[u8] = b"the truth";
/// The time limit of a handshake.
pub(super) const HANDSHAKE: Micros = Micros::from_ms(5_000);

pub(super) fn endpoint(me: Party) -> Endpoint {
    Endpoint { me, cluster: CLUSTER, max_frame: 1 << 10 }
}

/// The last delivery. There is a new one every 20 seconds.
pub(super) fn last_delivery(now: Micros) -> u64 {
    now.0 / 20_000_000
}

/// A server's answer to a request, or to a query for its reply.
pub(super) fn reply_to(message: &ToServer, bytes: &[u8]) -> Option<ToClient> {
    let (session, count) = match message {
        ToServer::Order(order) => (order.id.session, order.id.count),
        ToServer::FetchReply { session: session @ 1.., count } => (*session, *count),
        _ => return None,
    };
    let (digest, body) = (Digest::of(&[bytes]), Body::Here(bytes.to_vec().into()));
    let (order, term) = (OrderNumber(count), Term(0));
    Some(ToClient::Reply(Reply { session, count, order, digest, term, body }))
}

pub(super) fn delivery(order: u64, bytes: &[u8]) -> ToClient {
    let id = OrderId { client: ClientId(0), session: 1, count: order };
    let (digest, payload) = (order::digest(&CLUSTER, id, bytes), Body::Here(bytes.to_vec().into()));
    ToClient::Delivery(Delivery { order: OrderNumber(order), id, digest, time: Micros(0), payload })
}

/// Reads all frames, or returns `None` if the link has ended.
pub(super) fn frames(link: &mut Link<Pipe>) -> Option<Vec<Vec<u8>>> {
    let mut frames = Vec::new();
    let read = link.read(&mut [0; 512], &|_| None, |event| {
        if let Event::Frame(bytes) = event {
            frames.push(bytes.to_vec());
        }
    });
    read.ok().map(|_| frames)
}

pub(super) fn send(link: &mut Link<Pipe>, message: &impl serde::Serialize) {
    assert!(link.send(|out| messages::encode_into(message, out)) && link.flush().is_ok());
}

struct Connection {
    link: Link<Pipe>,
    expiry: Expiry,
    /// The next delivery, if the peer has subscribed.
    next: Option<u64>,
}

pub(super) struct Guest {
    id: ServerId,
    /// Each with its deadline.
    openings: Vec<Option<(Opening<Pipe>, Micros)>>,
    questions: Questions,
    connections: Vec<Connection>,
}

impl Guest {
    pub(super) fn new(id: ServerId) -> Guest {
        Guest { id, openings: Vec::new(), questions: Questions::default(), connections: Vec::new() }
    }

    pub(super) fn accept(&mut self, pipe: Pipe, scene: &mut Scene) {
        let opening =
            Opening::accept(pipe, endpoint(Party::Guest(self.id)), scene.nonce(scene.now));
        self.openings.push(Some((opening, scene.now.plus(HANDSHAKE))));
    }

    pub(super) fn run(&mut self, registers: &mut Registers, scene: &mut Scene) {
        self.openings.retain(|it| it.as_ref().is_some_and(|(_, deadline)| scene.now < *deadline));
        (0..self.openings.len()).for_each(|at| self.advance(at, Opening::advance));
        let question = |(at, it): (usize, &Option<(Opening<Pipe>, _)>)| {
            let question = it.as_ref()?.0.question()?;
            Some(((at, question), question))
        };
        let waiting = self.openings.iter().enumerate().filter_map(question).collect();
        for ((at, question), got) in self.questions.exchange(waiting, registers) {
            let right = |key| ticket::derive(&key, &CLUSTER, &question.digest);
            if lasting_key(question.party, self.id)
                .is_none_or(|it| right(it).bytes() != got.bytes())
            {
                scene.fail(format!(
                    "guest {} took a wrong ticket for {:?}",
                    self.id, question.party
                ));
            }
            self.advance(at, |opening| opening.use_key(&got.mac_key()));
        }
        self.connections.retain_mut(|connection| connection.serve(scene).is_some());
    }

    fn advance(
        &mut self,
        at: usize,
        step: impl FnOnce(&mut Opening<Pipe>) -> Result<Progress, LinkError>,
    ) {
        let Some((mut opening, deadline)) = self.openings[at].take() else { return };
        match step(&mut opening) {
            Ok(Progress::Open(opened)) => {
                let (link, expiry) = (opening.into_link(opened.channel), opened.expiry);
                self.connections.push(Connection { link, expiry, next: None });
            }
            Ok(_) => self.openings[at] = Some((opening, deadline)),
            Err(_) => {}
        }
    }
}

impl Connection {
    /// Returns `None` when it has ended.
    fn serve(&mut self, scene: &mut Scene) -> Option<()> {
        let Connection { link, expiry, next } = self;
        if scene.is_besieged && !link.socket().leads_to_attacker() {
            return (!expiry.has_passed(scene.now)).then_some(());
        }
        for frame in frames(link).filter(|_| !expiry.has_passed(scene.now))? {
            scene.check_frame(link.socket(), link.peer()?);
            match messages::decode(&frame).ok()? {
                ToServer::Subscribe { from, .. } => *next = Some(from.0),
                message => reply_to(&message, TRUTH).iter().for_each(|reply| send(link, reply)),
            }
        }
        while let Some(order) = next.as_mut().filter(|next| **next <= last_delivery(scene.now)) {
            send(link, &delivery(*order, TRUTH));
            *order += 1;
        }
        Some(())
    }
}
