//! The payload network between clients and guests, and between guests. It takes messages, applies
//! the plan's faults, and schedules their arrival.
//!
//! A client has one connection to each guest. Traffic is authenticated, so the network can only
//! lose, delay, duplicate or reorder messages, or break the connection. Requests, replies and
//! forwarded requests suffer all of these faults, because the protocol claims to tolerate them. A
//! subscription behaves like a byte stream: a loss breaks the connection, and the next connection
//! starts afresh. The decoders also receive corrupted copies of some messages.

use std::collections::{BTreeMap, BTreeSet};

use protocol::lanes;
use protocol::messages::{self, OrderMessage, ServerFrame, ToClient, ToGuest, ToServer};
use protocol::news::News;
use protocol::queries::{NamedAnswer, QueryFrame};
use rand::RngExt;
use shared_registers::ids::{ClientId, Micros, ServerId};

use crate::client;
use crate::engine::{Event, Sim};
use crate::guest::GuestInput;

/// An endpoint of the payload network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Node {
    Client(ClientId),
    Guest(ServerId),
}

/// A client's connection to a guest.
#[derive(Clone, Default)]
struct Connection {
    up: bool,
    /// The connection's generation. Data sent in an earlier generation is lost.
    generation: u64,
    /// By [`Way`]: the next part of a stream comes after this.
    floors: [Micros; 2],
    dialing: bool,
}

/// A connection on which a guest asks another for pieces of a snapshot.
#[derive(Clone, Default)]
struct Transfers {
    /// The connection's generation. Data sent in an earlier generation is lost.
    generation: u64,
    /// For fetches and for answers: the next one arrives after this time.
    floors: [Micros; 2],
}

/// The payload network.
pub(crate) struct Payload {
    n: usize,
    /// Indexed by fetching guest and source.
    transfers: Vec<Transfers>,
    connections: Vec<Connection>,
    /// By partition: the blocked pairs of sender and receiver.
    partitions: BTreeMap<u64, BTreeSet<(Node, Node)>>,
    next_partition: u64,
}

impl Payload {
    pub(crate) fn new(clients: usize, n: usize) -> Payload {
        Payload {
            n,
            transfers: vec![Transfers::default(); n * n],
            connections: vec![Connection::default(); clients * n],
            partitions: BTreeMap::new(),
            next_partition: 0,
        }
    }

    fn connection(&mut self, client: ClientId, server: ServerId) -> &mut Connection {
        &mut self.connections[client.index() * self.n + server.index()]
    }

    pub(crate) fn is_up(&self, client: ClientId, server: ServerId) -> bool {
        self.connections[client.index() * self.n + server.index()].up
    }

    pub(crate) fn generation(&self, client: ClientId, server: ServerId) -> u64 {
        self.connections[client.index() * self.n + server.index()].generation
    }

    /// Whether a partition separates the two in either direction.
    pub(crate) fn is_cut(&self, client: ClientId, server: ServerId) -> bool {
        let (here, there) = (Node::Client(client), Node::Guest(server));
        self.blocked(here, there) || self.blocked(there, here)
    }

    fn blocked(&self, from: Node, to: Node) -> bool {
        self.partitions.values().any(|pairs| pairs.contains(&(from, to)))
    }
}

/// What became of a message.
enum Fate {
    /// It arrives after this delay, and possibly a second time.
    Comes(Micros, Option<Micros>),
    /// It is lost.
    Lost,
    /// The connection that it was on is closed.
    Closed,
}

/// On a client's connection: to the guest, or to the client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Up,
    Down,
}

/// Whether a message is a part of a subscription's stream.
fn streams_up(message: &ToServer) -> bool {
    let single = matches!(message, ToServer::Order(_) | ToServer::FetchReply { .. });
    !single && !matches!(message, ToServer::Sent { .. })
}

/// M8: whether a message tells a server whose connection this is. A client repeats it only on a new
/// connection, because a real one cannot lose a frame and stay open.
fn names_lane(message: &ToServer) -> bool {
    let is_naming = |(_, count)| count == 1 || count == lanes::BIND;
    matches!(message, ToServer::FetchReply { .. })
        && lanes::named_by(message).is_some_and(is_naming)
}

fn streams_down(message: &ToClient) -> bool {
    matches!(message, ToClient::Delivery(_) | ToClient::TooOld { .. } | ToClient::Status(_))
}

impl Sim {
    fn fate(&mut self, from: Node, to: Node, stream: bool) -> Fate {
        if self.payload.blocked(from, to) {
            return if stream { Fate::Closed } else { Fate::Lost };
        }
        let plan = self.plan.payload;
        if self.draw_chance(plan.flip) {
            self.count("payload: flipped bit");
            return Fate::Closed;
        }
        if self.draw_chance(plan.loss) {
            self.count("payload: lost message");
            return if stream { Fate::Closed } else { Fate::Lost };
        }
        let mut delay = self.draw_duration(plan.delay);
        if self.draw_chance(plan.reorder) {
            self.count("payload: held up message");
            delay = delay.plus(self.draw_duration((Micros(0), plan.held_up)));
        }
        let again = (!stream && self.draw_chance(plan.duplicate)).then(|| {
            self.count("payload: repeated message");
            self.draw_duration((plan.delay.0, plan.delay.1.plus(plan.held_up)))
        });
        Fate::Comes(delay, again)
    }

    /// Altered bytes for a decoder, which must survive them.
    fn alter(&mut self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        if !self.draw_chance(self.plan.payload.hostile) {
            return None;
        }
        self.count("payload: hostile bytes");
        for _ in 0..self.rng.random_range(1..4) {
            let at = self.rng.random_range(0..bytes.len());
            bytes[at] ^= 1 << self.rng.random_range(0..8);
        }
        if self.rng.random_bool(0.3) {
            bytes.truncate(self.rng.random_range(0..bytes.len()));
        }
        Some(bytes)
    }

    pub(crate) fn send_to_server(&mut self, client: ClientId, server: ServerId, message: ToServer) {
        let bytes = messages::encode(&message);
        if let Some(bytes) = self.alter(bytes.clone()) {
            let _ = messages::decode_to_server(&bytes, client, self.plan.n);
        }
        // The guest's decoder rejects a message that is invalid for this client.
        let Ok(message) = messages::decode_to_server(&bytes, client, self.plan.n) else {
            self.break_connection(client, server);
            return;
        };
        let stream = streams_up(&message);
        let is_sent_once = names_lane(&message);
        let event = |generation| Event::ToServer { client, server, generation, message };
        let is_lost = self.send(client, server, Direction::Up, stream, event);
        if is_lost && is_sent_once {
            self.break_connection(client, server);
        }
    }

    pub(crate) fn send_to_client(&mut self, server: ServerId, client: ClientId, message: ToClient) {
        if client.index() >= self.plan.clients.len() {
            return; // A Byzantine guest invented this client.
        }
        self.note_sender(server);
        if let Some(bytes) = self.alter(messages::encode(&message)) {
            let _ = messages::decode::<ToClient>(&bytes);
        }
        let (direction, stream) = (Direction::Down, streams_down(&message));
        let event = |generation| Event::ToClient { server, client, generation, message };
        self.send(client, server, direction, stream, event);
    }

    /// Sends news. A server repeats it only on a new connection, so it travels as a byte stream.
    pub(crate) fn send_news(&mut self, server: ServerId, client: ClientId, news: News) {
        if let Some(bytes) = self.alter(ServerFrame::News(news.clone()).encode()) {
            let _ = ServerFrame::decode(&bytes);
        }
        let event = |generation| Event::News { server, client, generation, news };
        self.send(client, server, Direction::Down, true, event);
    }

    /// Sends a query. Nobody repeats it on the same connection, so it travels as a byte stream.
    pub(crate) fn send_query(&mut self, client: ClientId, server: ServerId, query: &QueryFrame) {
        let mut bytes = Vec::new();
        query.encode_into(&mut bytes);
        let query = QueryFrame::decode(&bytes).expect("it was encoded just now");
        if let Some(bytes) = self.alter(bytes) {
            let _ = QueryFrame::decode(&bytes);
        }
        let event = |generation| Event::Query { client, server, generation, query };
        self.send(client, server, Direction::Up, true, event);
    }

    /// Sends the answer to a query, in the same way.
    pub(crate) fn send_answer(&mut self, server: ServerId, client: ClientId, answer: NamedAnswer) {
        self.note_sender(server);
        let mut bytes = Vec::new();
        answer.encode_into(&mut bytes);
        let answer = NamedAnswer::decode(&bytes).expect("it was encoded just now");
        if let Some(bytes) = self.alter(bytes) {
            let _ = NamedAnswer::decode(&bytes);
        }
        let event = |generation| Event::Answer { server, client, generation, answer };
        self.send(client, server, Direction::Down, true, event);
    }

    pub(crate) fn query_arrives(
        &mut self,
        client: ClientId,
        server: ServerId,
        generation: u64,
        query: QueryFrame,
    ) {
        if self.is_open(client, server, generation) {
            self.history.trace((client, server, query.number));
            self.take_query(server, client, query);
        }
    }

    pub(crate) fn answer_arrives(
        &mut self,
        server: ServerId,
        client: ClientId,
        generation: u64,
        answer: NamedAnswer,
    ) {
        if self.is_open(client, server, generation) {
            let result = answer.answer.result.as_ref().map(|result| (result.order, result.digest));
            self.history.trace((server, client, answer.number(), result));
            self.step_client(client, client::Input::Answer(server, answer));
        }
    }

    /// Sends something on a connection, if it is up: `event` is its arrival, on the connection of
    /// this generation. Returns whether it was lost on a connection that stays open.
    fn send(
        &mut self,
        client: ClientId,
        server: ServerId,
        direction: Direction,
        stream: bool,
        event: impl FnOnce(u64) -> Event,
    ) -> bool {
        let connection = self.payload.connection(client, server);
        if !connection.up {
            return false;
        }
        let generation = connection.generation;
        let (mut from, mut to) = (Node::Client(client), Node::Guest(server));
        if direction == Direction::Down {
            (from, to) = (to, from);
        }
        let (first, second) = match self.fate(from, to, stream) {
            Fate::Lost => return true,
            Fate::Closed => {
                self.break_connection(client, server);
                return false;
            }
            Fate::Comes(first, second) => (first, second),
        };
        let mut at = self.now.plus(first);
        if stream {
            let floor = &mut self.payload.connection(client, server).floors[direction as usize];
            *floor = at.max(floor.plus(Micros(1)));
            at = *floor;
        }
        let event = event(generation);
        if let Some(again) = second {
            self.after(again, event.clone());
        }
        self.at(at, event);
        false
    }

    pub(crate) fn send_forward(&mut self, from: ServerId, to: ServerId, order: OrderMessage) {
        if from == to || to.index() >= self.plan.n {
            return;
        }
        let bytes = messages::encode(&ToGuest::Forward(order));
        if let Some(bytes) = self.alter(bytes.clone()) {
            let _ = messages::decode_to_guest(&bytes, self.plan.n);
        }
        let decoded = messages::decode_to_guest(&bytes, self.plan.n);
        let Ok(ToGuest::Forward(order)) = decoded else { return };
        let epoch = self.servers[to.index()].guest_epoch;
        let Fate::Comes(first, second) = self.fate(Node::Guest(from), Node::Guest(to), false)
        else {
            return;
        };
        let event = Event::Forward { from, to, epoch, order };
        if let Some(again) = second {
            self.after(again, event.clone());
        }
        self.after(first, event);
    }

    /// Sends a snapshot fetch or its answer. Both use a byte stream that the fetching guest opened.
    /// A loss breaks the connection and drops all messages in flight. The next fetch reconnects.
    pub(crate) fn send_transfer(&mut self, from: ServerId, to: ServerId, message: &ToGuest) {
        if from == to || to.index() >= self.plan.n {
            return;
        }
        let bytes = messages::encode(message);
        if let Some(bytes) = self.alter(bytes.clone()) {
            let _ = messages::decode_to_guest(&bytes, self.plan.n);
        }
        let Ok(message) = messages::decode_to_guest(&bytes, self.plan.n) else { return };
        let answers = !matches!(message, ToGuest::Fetch { .. });
        let (asker, source) = if answers { (to, from) } else { (from, to) };
        let link = asker.index() * self.plan.n + source.index();
        let fate = self.fate(Node::Guest(from), Node::Guest(to), true);
        // Traffic with a Byzantine source gets the minimum delay, so that false answers arrive
        // first.
        let fate = match fate {
            Fate::Comes(_, again) if self.plan.guests[source.index()].is_some() => {
                Fate::Comes(self.plan.payload.delay.0, again)
            }
            other => other,
        };
        let transfers = &mut self.payload.transfers[link];
        let Fate::Comes(delay, _) = fate else {
            transfers.generation += 1;
            return self.notify_source_lost(asker, source);
        };
        let (floor, generation) =
            (&mut transfers.floors[usize::from(answers)], transfers.generation);
        let at = self.now.plus(delay).max(floor.plus(Micros(1)));
        *floor = at;
        let epoch = self.servers[to.index()].guest_epoch;
        let event = Event::Transfer { from, to, epoch, generation, message };
        if self.draw_chance(self.plan.payload.duplicate) {
            // Asked twice, and answered twice.
            self.count("payload: repeated piece or question");
            let held_up = self.plan.payload.held_up;
            let again = self.draw_duration((Micros(1), held_up));
            self.at(at.plus(again), event.clone());
        }
        self.at(at, event);
    }

    /// A guest is gone, and so are the connections on which others fetch from it.
    pub(crate) fn break_transfers(&mut self, source: ServerId) {
        for asker in ServerId::all(self.plan.n).filter(|asker| *asker != source) {
            self.payload.transfers[asker.index() * self.plan.n + source.index()].generation += 1;
            self.notify_source_lost(asker, source);
        }
    }

    /// Notifies a guest that its source is gone. Guests without stores must rely on their timeout,
    /// which keeps the regression seeds unchanged.
    fn notify_source_lost(&mut self, asker: ServerId, source: ServerId) {
        if self.plan.hosts.store.is_some() {
            let delay = self.draw_duration((Micros(1_000), Micros(50_000)));
            let epoch = self.servers[asker.index()].guest_epoch;
            self.after(delay, Event::SourceLost { server: asker, source, epoch });
        }
    }

    pub(crate) fn transferred(
        &mut self,
        (from, to): (ServerId, ServerId),
        epoch: u64,
        generation: u64,
        message: ToGuest,
    ) {
        let answers = !matches!(message, ToGuest::Fetch { .. });
        let (asker, source) = if answers { (to, from) } else { (from, to) };
        let link = &self.payload.transfers[asker.index() * self.plan.n + source.index()];
        if self.servers[to.index()].guest_epoch == epoch && link.generation == generation {
            self.history.trace((from, to, messages::encode(&message)));
            self.step_guest(to, GuestInput::Transfer(from, message));
        }
    }

    pub(crate) fn reach_server(
        &mut self,
        client: ClientId,
        server: ServerId,
        generation: u64,
        message: ToServer,
    ) {
        if self.payload.connection(client, server).generation == generation {
            self.history.trace((client, server, messages::encode(&message)));
            self.invent_grant(server, client, &message);
            self.step_guest(server, GuestInput::FromClient(client, message));
        }
    }

    pub(crate) fn forwarded(
        &mut self,
        from: ServerId,
        to: ServerId,
        epoch: u64,
        order: OrderMessage,
    ) {
        if self.servers[to.index()].guest_epoch == epoch {
            self.history.trace((from, to, messages::encode(&ToGuest::Forward(order.clone()))));
            self.step_guest(to, GuestInput::FromGuest(from, order));
        }
    }

    /// Whether a message of a guest may still come to a client.
    pub(crate) fn is_open(&mut self, client: ClientId, server: ServerId, generation: u64) -> bool {
        self.payload.connection(client, server).generation == generation
    }

    /// A client connects to a guest, if it can; else it tries again later.
    pub(crate) fn dial(&mut self, client: ClientId, server: ServerId) {
        let blocked = self.payload.is_cut(client, server);
        let guest = self.servers[server.index()].guest.as_ref();
        let serves = guest.is_some_and(|guest| guest.accepts());
        let refuses =
            guest.is_some_and(|guest| guest.refuses() || self.refuses_key(server, client));
        let connection = self.payload.connection(client, server);
        connection.dialing = false;
        let (up, first) = (connection.up, connection.generation == 0);
        if up || !self.crowd.runs(client) {
            return;
        }
        if refuses && first {
            // The client sees the refusal as a closed connection.
            self.payload.connection(client, server).generation += 1;
            self.client_link(client, server, self.crowd.epoch(client), false);
        }
        if blocked || !serves || refuses {
            return self.dial_later(client, server);
        }
        match self.plan.defaults {
            true => self.begin_handshake((client, server)),
            false => self.open_connection(client, server),
        }
    }

    pub(crate) fn open_connection(&mut self, client: ClientId, server: ServerId) {
        let connection = self.payload.connection(client, server);
        connection.up = true;
        connection.generation += 1;
        connection.floors = [self.now; 2];
        if self.plan.service.is_some() {
            let epoch = self.servers[server.index()].guest_epoch;
            self.after(Micros(1), Event::GuestAccepts { server, client, epoch });
        }
        let epoch = self.crowd.epoch(client);
        self.client_link(client, server, epoch, true);
    }

    /// Some client renews its connection to this server, without a handshake.
    pub(crate) fn renew_a_connection(&mut self, server: ServerId) {
        let client = ClientId(self.rng.random_range(0..self.plan.clients.len() as u32));
        if self.payload.is_up(client, server) {
            self.count("payload: renewed connection");
            self.replace_connection(client, server);
        }
    }

    /// E4: a client's new connection takes the place of its open one. Messages in flight are lost.
    pub(crate) fn replace_connection(&mut self, client: ClientId, server: ServerId) {
        let connection = self.payload.connection(client, server);
        (connection.generation, connection.floors) = (connection.generation + 1, [self.now; 2]);
        let epoch = self.servers[server.index()].guest_epoch;
        self.after(Micros(1), Event::GuestLost { server, client, epoch });
        self.after(Micros(1), Event::GuestAccepts { server, client, epoch });
        self.step_client(client, client::Input::Renewed(server));
    }

    pub(crate) fn dial_later(&mut self, client: ClientId, server: ServerId) {
        // Runs with queries are short, and a query needs all connections.
        let longest = if self.plan.queries.is_some() { 40_000 } else { 150_000 };
        let delay = self.draw_duration((Micros(30_000), Micros(longest)));
        let connection = self.payload.connection(client, server);
        if !std::mem::replace(&mut connection.dialing, true) {
            self.after(delay, Event::Dial { client, server });
        }
    }

    /// Breaks a connection. Messages in flight are lost, and both ends are notified. Returns false
    /// if it was already down.
    pub(crate) fn break_connection(&mut self, client: ClientId, server: ServerId) -> bool {
        let connection = self.payload.connection(client, server);
        if !std::mem::take(&mut connection.up) {
            return false;
        }
        connection.generation += 1;
        let epoch = self.servers[server.index()].guest_epoch;
        self.after(Micros(1), Event::GuestLost { server, client, epoch });
        let epoch = self.crowd.epoch(client);
        let delay = self.draw_duration((Micros(1), Micros(20_000)));
        self.after(delay, Event::ClientLink { client, server, epoch, up: false });
        self.dial_later(client, server);
        true
    }

    /// Splits the network in two for `time`, in one or both directions.
    pub(crate) fn start_partition(&mut self, time: Micros) {
        let clients = self.crowd.ids().map(Node::Client);
        let nodes: Vec<_> = clients.chain(ServerId::all(self.plan.n).map(Node::Guest)).collect();
        let (mut here, mut there) = (Vec::new(), Vec::new());
        for node in nodes {
            if self.rng.random_bool(0.5) { &mut here } else { &mut there }.push(node);
        }
        let both = self.rng.random_bool(0.5);
        let mut pairs = BTreeSet::new();
        for a in &here {
            for b in &there {
                pairs.insert((*a, *b));
                if both {
                    pairs.insert((*b, *a));
                }
            }
        }
        if pairs.is_empty() {
            return; // All are on one side.
        }
        self.count(if both { "payload: partition" } else { "payload: one-way partition" });
        let name = self.payload.next_partition;
        self.payload.next_partition += 1;
        self.payload.partitions.insert(name, pairs);
        self.after(time, Event::PartitionEnd(name));
    }

    pub(crate) fn end_partition(&mut self, partition: u64) {
        self.payload.partitions.remove(&partition);
    }

    /// No partition is left.
    pub(crate) fn end_all_partitions(&mut self) {
        self.payload.partitions.clear();
    }
}

#[cfg(test)]
mod tests {
    use protocol::messages::Refusal;
    use shared_registers::ids::OrderId;

    use super::*;
    use crate::cluster;

    /// The trace of a run after `what` happened in it.
    fn trace(what: impl FnOnce(&mut Sim)) -> u64 {
        let mut sim = Sim::calm(1);
        what(&mut sim);
        sim.history().hash()
    }

    /// The client would not name its lane again, and so would get no news from that server.
    #[test]
    fn m8_a_lost_name_of_a_lane_ends_its_connection() {
        let (client, server) = (ClientId(0), ServerId(1));
        for (count, stays_open) in [(2, true), (1, false), (lanes::BIND, false)] {
            let mut sim = Sim::calm(1);
            sim.run_until(Micros::from_ms(500));
            sim.plan.payload.loss = 1000;
            let message = ToServer::FetchReply { session: lanes::FIRST_LANE, count };
            sim.send_to_server(client, server, message);
            assert_eq!(sim.payload.connection(client, server).up, stays_open, "count {count}");
        }
    }

    /// These messages are at most stored, so only their bytes can change the hash.
    #[test]
    fn two_runs_differ_whose_messages_differ_in_one_byte() {
        let (client, server, order) = (ClientId(0), ServerId(1), |byte| {
            let id = OrderId { client: ClientId(0), session: 1, count: 9 };
            cluster::order(id, vec![byte], &cluster::order_keys(id.client, 3))
        });
        let refused = |reason| ToClient::Refused { session: 1, count: 1, reason };
        let told = |reason| trace(|sim| sim.reach_client(server, client, 0, refused(reason)));
        assert_eq!(told(Refusal::BadMac), told(Refusal::BadMac));
        assert_ne!(told(Refusal::BadMac), told(Refusal::TooLarge));
        let forwarded = |byte| trace(|sim| sim.forwarded(ServerId(0), server, 1, order(byte)));
        assert_eq!(forwarded(1), forwarded(1));
        assert_ne!(forwarded(1), forwarded(2));
        let sent = |byte| {
            let message = ToServer::Order(order(byte));
            trace(|sim| sim.reach_server(client, server, 0, message))
        };
        assert_ne!(sent(1), sent(2));
    }
}
