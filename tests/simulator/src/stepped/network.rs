//! The guests' ends of the payload network. The processes' frames go in. The guests' frames come
//! out, each for a connection that the production [`Routes`] have chosen.

use std::collections::BTreeMap;
use std::mem::take;

use coordination::Service;
use protocol::application::Application;
use protocol::guest::{Connection, Event};
use protocol::messages::{ToClient, ToServer};
use protocol::news::News;
use protocol::queries::AnswerFrame;
use protocol::routes::Routes;
use shared_registers::ids::{ClientId, ServerId};
use testing::guests::Guests;

/// Connections of processes are numbered from here on. [`Guests`] lists an answer under the number
/// of its client or of its connection, so these must differ.
pub(crate) const FIRST_CONNECTION: Connection = 1000;

/// A frame from a guest to a process.
pub(crate) enum Received {
    Message(ToClient),
    News(News),
    Answer(AnswerFrame),
}

/// The connections to the guests of one cluster of the coordination service.
pub(crate) struct Network {
    /// By server.
    routes: Vec<Routes>,
    /// The server of each open connection.
    servers: BTreeMap<Connection, usize>,
}

impl Network {
    pub(crate) fn new(n: usize) -> Network {
        let has_news_by_lane = Service::default().has_news_by_lane();
        let routes = (0..n).map(|_| Routes::new(has_news_by_lane)).collect();
        Network { routes, servers: BTreeMap::new() }
    }

    pub(crate) fn open(
        &mut self,
        guests: &mut Guests,
        server: usize,
        on: Connection,
        key: ClientId,
    ) {
        assert!(on >= FIRST_CONNECTION, "connection {on} would be taken for a client");
        self.servers.insert(on, server);
        self.routes[server].open(on, key);
        self.pass_events(guests, server);
    }

    pub(crate) fn close(&mut self, guests: &mut Guests, on: Connection) {
        let Some(server) = self.servers.remove(&on) else { return };
        self.routes[server].close(on);
        self.pass_events(guests, server);
    }

    /// The connections that the guests take to be open.
    pub(crate) fn connections(&self) -> Vec<Connection> {
        self.servers.keys().copied().collect()
    }

    /// A process's message reaches a guest. Its connection may have been closed since it was sent.
    pub(crate) fn deliver(
        &mut self,
        guests: &mut Guests,
        server: usize,
        (on, key): (Connection, ClientId),
        message: ToServer,
    ) {
        self.routes[server].on_message(on, &message);
        guests.step(server, Event::Client(on, key, message));
        self.pass_events(guests, server);
    }

    /// Takes all that the guests have sent to clients.
    pub(crate) fn take_frames(
        &mut self,
        guests: &mut Guests,
    ) -> Vec<(Connection, ServerId, Received)> {
        let mut frames = Vec::new();
        for ((to, server), messages) in take(&mut guests.received) {
            for message in messages {
                let mut route = Vec::new();
                match Connection::from(to.0) {
                    on @ FIRST_CONNECTION.. => route.push(on),
                    _ => self.routes[server.index()].route_answer(to, &message, &mut route),
                }
                for on in route {
                    let short = self.routes[server.index()].shortened(on, &message);
                    let message = short.unwrap_or_else(|| message.clone());
                    frames.push((on, server, Received::Message(message)));
                }
            }
        }
        for ((to, server), all) in take(&mut guests.news) {
            for on in self.routes[server.index()].route_news(to) {
                frames.extend(all.iter().map(|news| (on, server, Received::News(news.clone()))));
            }
        }
        for (on, server, answer) in take(&mut guests.answers) {
            frames.push((on, server, Received::Answer(answer)));
        }
        frames
    }

    fn pass_events(&mut self, guests: &mut Guests, server: usize) {
        while let Some(event) = self.routes[server].next_event() {
            guests.step(server, event);
        }
    }
}
