//! Decides which connections get a client's answers and news (section 3, M8, N1). The clients'
//! connections and their messages go in. Connections come out, and events for the guest's core.

use std::collections::{BTreeMap, BTreeSet};

use shared_registers::ids::ClientId;

use crate::client_session::slow_link::{LinkCanary, is_broken};
use crate::guest::{Connection, Event};
use crate::lanes::{self, BIND, PROBE, recipient};
use crate::limits::SHORT_RESULT_BYTES;
use crate::messages::{Body, Reply, ToClient, ToServer};

/// Z9: asks for replies without long bodies on this connection, until its next `FETCH_REPLY`. For
/// a guest that does not know this, it is a credit of nothing.
pub(crate) const DIGESTS_ONLY: ToServer = ToServer::Credit { messages: 0, bytes: 0 };

/// The open connections of one guest's clients. The driver bounds their number.
pub struct Routes {
    table: BTreeMap<Connection, Peer>,
    /// By client.
    clients: Vec<Route>,
    /// The connections that have named a lane, by the lane's recipient.
    lanes: BTreeSet<(ClientId, Connection)>,
    /// A client's own news are not meant for its lanes.
    has_news_by_lane: bool,
    /// Clients and lanes that have gained a connection or lost their last, until the core is told.
    came_or_left: BTreeSet<ClientId>,
}

/// The process at the other end of a connection.
struct Peer {
    client: ClientId,
    /// The lane that it has named last.
    lane: Option<u64>,
    /// It has opened a lane, and does not only wait for one.
    has_lane: bool,
    /// See [`DIGESTS_ONLY`].
    wants_digests: bool,
}

/// The connections of one client.
#[derive(Default)]
struct Route {
    /// The connection that has last sent or mentioned a request outside the lanes. Only the
    /// sequencer receives requests, so there may be none.
    last: Option<Connection>,
    /// Oldest first.
    all: Vec<Connection>,
}

impl Routes {
    /// Routes without connections, for an application that keeps news by lane or by client.
    pub fn new(has_news_by_lane: bool) -> Routes {
        Routes {
            table: BTreeMap::new(),
            clients: Vec::new(),
            lanes: BTreeSet::new(),
            has_news_by_lane,
            came_or_left: BTreeSet::new(),
        }
    }

    /// Adds a connection on which a client has proved its key. It replaces any of that number.
    pub fn open(&mut self, on: Connection, client: ClientId) {
        self.close(on);
        if self.clients.len() <= client.index() {
            self.clients.resize_with(client.index() + 1, Route::default);
        }
        self.table.insert(on, Peer { client, lane: None, has_lane: false, wants_digests: false });
        self.clients[client.index()].all.push(on);
        self.came_or_left.insert(client);
    }

    /// Removes a connection, if it is open.
    pub fn close(&mut self, on: Connection) {
        let Some(Peer { client, lane, .. }) = self.table.remove(&on) else { return };
        self.leave_lane(client, lane, on);
        let route = &mut self.clients[client.index()];
        route.last = route.last.filter(|last| *last != on);
        route.all.retain(|other| *other != on);
        if route.all.is_empty() {
            self.came_or_left.insert(client);
        }
    }

    /// Notes whose answers a connection waits for, given a message that it has sent.
    pub fn on_message(&mut self, on: Connection, message: &ToServer) {
        let Some(peer) = self.table.get_mut(&on) else { return };
        let client = peer.client;
        if matches!(message, ToServer::FetchReply { .. }) {
            peer.wants_digests = false;
        } else if *message == DIGESTS_ONLY {
            peer.wants_digests = !is_broken(LinkCanary::Z9SendsBodies);
        }
        let Some((session, count)) = lanes::named_by(message) else {
            let names_request = matches!(
                message,
                ToServer::Order(_) | ToServer::Sent { .. } | ToServer::FetchReply { .. }
            );
            if names_request && *message != PROBE {
                self.clients[client.index()].last = Some(on);
            }
            return;
        };
        peer.has_lane |= count == BIND;
        let earlier = peer.lane.replace(session);
        if earlier != Some(session) {
            self.leave_lane(client, earlier, on);
            self.lanes.insert((recipient(client, session), on));
            self.came_or_left.insert(recipient(client, session));
        }
    }

    /// Appends the connections that get this answer to `out`, which must be empty.
    pub fn route_answer(&mut self, client: ClientId, answer: &ToClient, out: &mut Vec<Connection>) {
        let lane = lanes::addressed_by(answer);
        let all = self.of_recipient(lane.map_or(client, |session| recipient(client, session)));
        match self.clients.get(client.index()).and_then(|route| route.last) {
            _ if *answer == ToClient::Sign => out.extend(all),
            Some(last) if lane.is_none() => {
                drop(all);
                out.push(last);
            }
            _ => out.extend(all.filter(|on| self.lane_of(*on) == lane)),
        }
        if lane.is_some() && matches!(answer, ToClient::Reply(_)) {
            for on in out {
                self.table.entry(*on).and_modify(|peer| peer.has_lane = true);
            }
        }
    }

    /// Z9: what a connection gets in place of this answer, if it wants no long bodies.
    pub fn shortened(&self, on: Connection, answer: &ToClient) -> Option<ToClient> {
        let ToClient::Reply(reply @ Reply { body: Body::Here(bytes), .. }) = answer else {
            return None;
        };
        let is_unwanted = bytes.len() > SHORT_RESULT_BYTES && self.table.get(&on)?.wants_digests;
        is_unwanted.then_some(ToClient::Reply(Reply { body: Body::Elsewhere, ..*reply }))
    }

    /// The connections that get the news of a client, or of a lane's [`recipient`]. One that waits
    /// may never have sent a request to this server.
    pub fn route_news(&self, to: ClientId) -> impl Iterator<Item = Connection> {
        let skips_lanes = self.has_news_by_lane && lanes::client_of(to).is_none();
        self.of_recipient(to).filter(move |on| !skips_lanes || self.lane_of(*on).is_none())
    }

    /// The next event about who can get news that the core does not know yet.
    pub fn next_event(&mut self) -> Option<Event<'static>> {
        let id = self.came_or_left.pop_first()?;
        Some(match self.of_recipient(id).next() {
            Some(_) => Event::Connected(id),
            None => Event::Disconnected(id),
        })
    }

    /// A client's connections, oldest first.
    pub fn of_client(&self, client: ClientId) -> &[Connection] {
        self.clients.get(client.index()).map_or(&[], |route| &route.all)
    }

    /// The connections that carry requests. One may appear twice.
    pub fn with_requests(&self) -> impl Iterator<Item = Connection> {
        let last = self.clients.iter().filter_map(|route| route.last);
        last.chain(self.lanes.iter().map(|(_, on)| *on))
    }

    /// The connection that a client loses for a new one: its oldest without a lane, if it has any.
    pub fn least_needed(&self, client: ClientId, new: Connection) -> Connection {
        let others = self.of_recipient(client).filter(|on| *on != new);
        others.min_by_key(|on| self.table.get(on).is_some_and(|it| it.has_lane)).unwrap_or(new)
    }

    fn leave_lane(&mut self, client: ClientId, lane: Option<u64>, on: Connection) {
        let Some(lane) = lane.map(|session| recipient(client, session)) else { return };
        self.lanes.remove(&(lane, on));
        if self.of_recipient(lane).next().is_none() {
            self.came_or_left.insert(lane);
        }
    }

    /// The connections of a client, or of a lane's [`recipient`].
    fn of_recipient(&self, id: ClientId) -> impl Iterator<Item = Connection> {
        let of_lane = self.lanes.range((id, 0)..=(id, Connection::MAX)).map(|(_, on)| *on);
        of_lane.chain(self.of_client(id).iter().copied())
    }

    fn lane_of(&self, on: Connection) -> Option<u64> {
        self.table.get(&on)?.lane
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lanes::FIRST_LANE;

    const CLIENT: ClientId = ClientId(1);

    /// Connection 1 has a lane, and connections 2 and 3 have sent nothing.
    fn three(has_news_by_lane: bool) -> Routes {
        let mut routes = Routes::new(has_news_by_lane);
        (1..=3).for_each(|on| routes.open(on, CLIENT));
        routes.on_message(1, &ToServer::FetchReply { session: FIRST_LANE, count: BIND });
        routes
    }

    fn route(routes: &mut Routes, answer: &ToClient) -> Vec<Connection> {
        let mut out = Vec::new();
        routes.route_answer(CLIENT, answer, &mut out);
        out
    }

    #[test]
    fn m8_an_answer_goes_to_its_lane_or_to_the_last_request_outside_the_lanes() {
        let mut routes = three(true);
        let stale = |session| ToClient::Stale { session, count: 1 };
        assert_eq!(route(&mut routes, &stale(7)), [2, 3]);
        routes.on_message(3, &ToServer::FetchReply { session: 7, count: 1 });
        routes.on_message(2, &PROBE);
        assert_eq!(route(&mut routes, &stale(7)), [3]);
        assert_eq!(route(&mut routes, &stale(FIRST_LANE)), [1]);
        assert_eq!(route(&mut routes, &ToClient::Sign), [1, 2, 3]);
        assert_eq!(Vec::from_iter(routes.with_requests()), [3, 1]);
        routes.close(3);
        assert_eq!(route(&mut routes, &stale(7)), [2]);
    }

    #[test]
    fn m8_a_lane_gets_its_clients_news_unless_it_has_its_own() {
        assert_eq!(Vec::from_iter(three(false).route_news(CLIENT)), [1, 2, 3]);
        assert_eq!(Vec::from_iter(three(true).route_news(CLIENT)), [2, 3]);
        assert_eq!(Vec::from_iter(three(true).route_news(recipient(CLIENT, FIRST_LANE))), [1]);
    }

    #[test]
    fn n1_the_core_learns_of_new_connections_and_of_the_loss_of_the_last() {
        let mut routes = three(true);
        let lane = recipient(CLIENT, FIRST_LANE);
        assert!(matches!(routes.next_event(), Some(Event::Connected(CLIENT))));
        assert!(matches!(routes.next_event(), Some(Event::Connected(id)) if id == lane));
        routes.close(1);
        routes.close(2);
        assert!(matches!(routes.next_event(), Some(Event::Disconnected(id)) if id == lane));
        assert!(routes.next_event().is_none());
        routes.close(3);
        assert!(matches!(routes.next_event(), Some(Event::Disconnected(CLIENT))));
    }

    #[test]
    fn a_client_loses_a_connection_without_a_lane_first() {
        assert_eq!(three(true).least_needed(CLIENT, 3), 2);
    }
}
