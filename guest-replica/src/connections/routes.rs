//! Decides which connections get a client's answers (section 3, M8). The sessions that connections
//! name go in, and tokens come out.

use protocol::lanes::{self, BIND, PROBE, recipient};
use protocol::messages::{ToClient, ToServer};
use shared_registers::ids::ClientId;
use shared_registers::link::Party;

use super::Connections;
use crate::net::Token;

/// The connections of one client, or of the operator.
#[derive(Clone, Default)]
pub(super) struct Route {
    /// The connection that has last sent or mentioned a request outside the lanes. Only the
    /// sequencer receives requests, so there may be none.
    pub(super) last: Option<Token>,
    /// Oldest first.
    pub(super) all: Vec<Token>,
    /// Earlier connections may have begun their handshake with a key that is withdrawn.
    pub(super) first_valid: Token,
    /// The sum of their [`Connection::bytes`](super::Connection::bytes).
    pub(super) bytes: usize,
}

impl Connections {
    /// Other servers have none.
    pub(super) fn route_mut(&mut self, party: Party) -> Option<&mut Route> {
        match party {
            Party::Client(client) => self.routes.get_mut(client.index()),
            Party::Operator => Some(&mut self.operator),
            Party::Guest(_) | Party::Host(_) => None,
        }
    }

    /// Notes whose answers a connection waits for, given a message that it has sent.
    pub(crate) fn route(&mut self, client: ClientId, token: Token, message: &ToServer) {
        let Some((session, count)) = lanes::named_by(message) else {
            let names_request = matches!(
                message,
                ToServer::Order(_) | ToServer::Sent { .. } | ToServer::FetchReply { .. }
            );
            if names_request && *message != PROBE {
                self.routes[client.index()].last = Some(token);
            }
            return;
        };
        let Some(connection) = self.table.get_mut(&token) else { return };
        connection.has_lane |= count == BIND;
        let earlier = connection.lane.replace(session);
        if earlier != Some(session) {
            self.leave_lane(client, earlier, token);
            self.lanes.insert((recipient(client, session), token));
            self.came_or_left.insert(recipient(client, session));
        }
    }

    pub(super) fn leave_lane(&mut self, client: ClientId, lane: Option<u64>, token: Token) {
        let Some(lane) = lane.map(|session| recipient(client, session)) else { return };
        self.lanes.remove(&(lane, token));
        if self.of_recipient(lane).next().is_none() {
            self.came_or_left.insert(lane);
        }
    }

    /// The connections of a client, or of a lane's [`recipient`].
    pub(super) fn of_recipient(&self, id: ClientId) -> impl Iterator<Item = Token> {
        let of_lane = self.lanes.range((id, 0)..=(id, Token::MAX)).map(|(_, token)| *token);
        of_lane.chain(self.routes.get(id.index()).into_iter().flat_map(|it| it.all.iter().copied()))
    }

    pub(super) fn lane_of(&self, token: Token) -> Option<u64> {
        self.table.get(&token)?.lane
    }

    /// Appends the connections that get this answer to `tokens`.
    pub(crate) fn route_of(
        &mut self,
        client: ClientId,
        answer: &ToClient,
        tokens: &mut Vec<Token>,
    ) {
        let lane = lanes::addressed_by(answer);
        let all = self.of_recipient(lane.map_or(client, |session| recipient(client, session)));
        match self.routes.get(client.index()).and_then(|route| route.last) {
            _ if *answer == ToClient::Sign => tokens.extend(all),
            Some(last) if lane.is_none() => {
                drop(all);
                tokens.push(last);
            }
            _ => tokens.extend(all.filter(|token| self.lane_of(*token) == lane)),
        }
        if lane.is_some() && matches!(answer, ToClient::Reply(_)) {
            for token in tokens {
                self.table.entry(*token).and_modify(|connection| connection.has_lane = true);
            }
        }
    }

    /// Closes the connections that carry requests, so that their clients resend to all servers.
    pub(crate) fn hang_up(&mut self) {
        let last = self.routes.iter().filter_map(|route| route.last);
        let all = Vec::from_iter(last.chain(self.lanes.iter().map(|(_, token)| *token)));
        all.into_iter().for_each(|token| self.close(token));
    }

    /// The connection that a client loses for a new one: its oldest without a lane, if it has any.
    pub(super) fn least_needed(&self, client: ClientId, new: Token) -> Token {
        let others = self.of_recipient(client).filter(|token| *token != new);
        others
            .min_by_key(|token| self.table.get(token).is_some_and(|it| it.has_lane))
            .unwrap_or(new)
    }
}
