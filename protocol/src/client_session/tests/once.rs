//! Tests that each request is ordered exactly once.
//!
//! A caller submits a series of messages. Its processes are killed at random, and the next one
//! resumes the session. Connections break and lose data, old copies are ordered late, servers lag,
//! and one server lies. Another process of the client may take over. The servers use a real
//! [`Ledger`].

use proptest::prelude::*;

use super::*;
use crate::ledger::{Ledger, Verdict};

const N: usize = 3;
const MESSAGES: u64 = 12;
const IN_FLIGHT: usize = 4;

struct Server {
    ledger: Ledger,
    /// How much of the order it has delivered.
    at: usize,
    /// On its way to the client.
    inbox: Vec<ToClient>,
}

struct World {
    servers: Vec<Server>,
    /// Copies that some server was sent: any may be ordered at any time.
    pool: Vec<OrderMessage>,
    /// The total order.
    order: Vec<(OrderId, Vec<u8>)>,
    agreed: Ledger,
    session: ClientSession,
    now: Micros,
    /// The next message that is submitted.
    next: u64,
    overtaken: bool,
}

fn config() -> SessionConfig {
    unconnected(1, IN_FLIGHT).session.config
}

impl World {
    fn new() -> World {
        let ledger = || Ledger::new(8);
        let server = |_| Server { ledger: ledger(), at: 0, inbox: Vec::new() };
        let mut world = World {
            servers: (0..N).map(server).collect(),
            pool: Vec::new(),
            order: Vec::new(),
            agreed: ledger(),
            session: ClientSession::new(config()),
            now: Micros(0),
            next: 1,
            overtaken: false,
        };
        (0..N).for_each(|server| world.step(Input::Connected(ServerId(server as u16))));
        world
    }

    fn step(&mut self, input: Input) {
        let mut out = Vec::new();
        self.session.step(self.now, input, &mut out);
        for output in out {
            match output {
                Output::Send(to, message) => self.send(to.index(), message),
                Output::Done { ticket, order, .. } => {
                    let (_, payload) = &self.order[order.0 as usize - 1];
                    assert_eq!(payload[0], ticket.0 as u8, "answered as another message");
                }
                Output::Failed { why: Failure::Overtaken { .. }, .. } => self.overtaken = true,
                Output::Failed { why, .. } => panic!("{why:?}"),
            }
        }
    }

    fn send(&mut self, to: usize, message: ToServer) {
        let server = &mut self.servers[to];
        let client = ClientId(7);
        let (id, order) = match message {
            ToServer::Order(order) => (order.id, Some(order)),
            ToServer::FetchReply { session, count } => (OrderId { client, session, count }, None),
            _ => return,
        };
        match server.ledger.verdict(id) {
            Verdict::Stale => {
                let (session, count) = server.ledger.last(client);
                server.inbox.push(ToClient::Stale { session, count });
            }
            Verdict::Delivered => server.answer(id),
            _ => self.pool.extend(order),
        }
    }

    /// Has a copy ordered, if it is its client's next.
    fn put_in_order(&mut self, id: OrderId, payload: Vec<u8>) {
        if self.agreed.deliver(id, self.now).is_some() {
            self.order.push((id, payload));
        }
    }

    fn deliver(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let Some((id, payload)) = self.order.get(server.at) else { return };
        server.at += 1;
        server.ledger.deliver(*id, self.now).expect("all judge alike");
        server.ledger.keep(id.client, Digest::of(&[payload]), payload.clone().into());
        server.answer(*id);
    }

    /// The process is killed, and another goes on with its session.
    fn restart(&mut self) {
        let open = self.session.unanswered().next();
        let first = open.map_or(self.session.last_count + 1, |order| order.id.count);
        self.next = open_ticket(&self.session).unwrap_or(self.next);
        self.session = ClientSession::resume(config(), first);
        self.now = Micros(0);
        for server in 0..N {
            self.servers[server].inbox.clear();
            self.step(Input::Connected(ServerId(server as u16)));
        }
    }

    fn submit(&mut self) {
        if self.next <= MESSAGES && self.session.has_room() && !self.overtaken {
            let ticket = Ticket(self.next);
            self.next += 1;
            self.step(Input::Broadcast { ticket, payload: vec![ticket.0 as u8; 3] });
        }
    }

    fn act(&mut self, (kind, number): (u8, u8)) {
        let server = usize::from(number) % N;
        let id = ServerId(server as u16);
        match kind {
            0..=39 => self.submit(),
            40..=89 if !self.pool.is_empty() => {
                let copy = self.pool[usize::from(number) % self.pool.len()].clone();
                self.put_in_order(copy.id, copy.payload);
            }
            90..=149 => self.deliver(server),
            150..=209 if !self.servers[server].inbox.is_empty() => {
                let message = self.servers[server].inbox.remove(0);
                self.step(Input::FromServer(id, message));
            }
            210..=219 => {
                self.servers[server].inbox.clear();
                self.step(Input::Disconnected(id));
                self.step(Input::Connected(id));
            }
            220..=234 => {
                self.now = self.now.plus(RESEND);
                self.step(Input::Tick);
            }
            235..=244 => self.restart(),
            // Server 2 lies: that a later session was delivered, or a request elsewhere.
            245..=252 => {
                let count = u64::from(number % 16);
                let lie = match number % 2 {
                    0 => ToClient::Stale { session: SESSION + u64::from(number), count },
                    _ => ToClient::Reply(reply(count, 77, b"lie", here(b"lie"))),
                };
                self.step(Input::FromServer(ServerId(2), lie));
            }
            // Another process of the client, whose clock is right.
            253 => {
                let session = SESSION + self.now.0;
                let id = OrderId { client: ClientId(7), session, count: 1 };
                if self.now > Micros(0) {
                    self.put_in_order(id, vec![0]);
                }
            }
            _ => {}
        }
    }

    /// Nothing fails any more: all that is wanted is answered, unless another process took over.
    fn settle(&mut self) {
        for _ in 0..200 {
            self.submit();
            for copy in self.pool.clone() {
                self.put_in_order(copy.id, copy.payload);
            }
            for server in 0..N {
                (0..self.order.len()).for_each(|_| self.deliver(server));
                for message in std::mem::take(&mut self.servers[server].inbox) {
                    self.step(Input::FromServer(ServerId(server as u16), message));
                }
            }
            self.now = self.now.plus(RESEND);
            self.step(Input::Tick);
        }
    }

    fn check(&self) {
        let own = self.order.iter().filter(|(_, payload)| payload[0] > 0);
        let own: Vec<_> = own.map(|(_, payload)| u64::from(payload[0])).collect();
        assert!(own.is_sorted_by(|a, b| a < b), "twice, or not in its order: {own:?}");
        assert_eq!(self.session.unanswered().count(), 0, "without an outcome");
        let other = self.order.iter().any(|(_, payload)| payload[0] == 0);
        assert!(other || !self.overtaken, "overtaken by nobody");
        if !other {
            assert!(own.iter().copied().eq(1..=MESSAGES), "{own:?}");
        }
    }
}

/// The first message that has no answer.
fn open_ticket(session: &ClientSession) -> Option<u64> {
    session.unanswered().next().map(|order| order.ticket.0)
}

impl Server {
    fn answer(&mut self, id: OrderId) {
        let Some(kept) = self.ledger.reply(id) else { return };
        let (order, digest) = (kept.order, kept.digest);
        let body = kept.body.clone().map_or(Body::Gone, Body::Here);
        let OrderId { session, count, .. } = id;
        let reply = Reply { session, count, order, digest, term: Term(0), body };
        self.inbox.push(ToClient::Reply(reply));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]
    #[test]
    fn every_message_is_ordered_once_whoever_sends_it_again(
        acts in proptest::collection::vec(any::<(u8, u8)>(), 0..400),
    ) {
        let mut world = World::new();
        acts.into_iter().for_each(|act| world.act(act));
        world.settle();
        world.check();
    }
}
