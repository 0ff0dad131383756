//! The payload network as a guest's core sees it. There is one connection per client and per other
//! guest.

use std::collections::BTreeMap;

use protocol::guest::Connection;
use protocol::lanes::{self, recipient};
use protocol::messages::{ToClient, ToServer};
use shared_registers::crypto::ClusterId;
use shared_registers::ids::{ClientId, ServerId};

/// The connection id of a client.
pub(super) fn connection_of(client: ClientId) -> Connection {
    u64::from(client.0)
}

/// The client on this connection.
pub(super) fn client_of(on: Connection) -> ClientId {
    ClientId(on as u32)
}

/// The guest on this connection.
pub(super) fn server_of(on: Connection) -> ServerId {
    ServerId(on as u16)
}

/// M8: a connection gets the answers and the news of the lane that it has named last. This is a
/// model of the routes in `guest-replica`.
pub(super) struct Routes {
    has_lanes: bool,
    lanes: BTreeMap<ClientId, u64>,
}

impl Routes {
    pub(super) fn new(cluster: &ClusterId) -> Routes {
        Routes { has_lanes: lanes::shares_from_the_start(cluster), lanes: BTreeMap::new() }
    }

    /// The lane that a message names, unless its connection belongs to that lane already.
    pub(super) fn new_lane(&self, client: ClientId, message: &ToServer) -> Option<u64> {
        let (lane, _) = lanes::named_by(message).filter(|_| self.has_lanes)?;
        (self.lanes.get(&client) != Some(&lane)).then_some(lane)
    }

    /// Gives a connection to a lane. Returns that lane's recipient.
    pub(super) fn join(&mut self, client: ClientId, lane: u64) -> ClientId {
        self.lanes.insert(client, lane);
        recipient(client, lane)
    }

    /// Takes a connection from its lane, if it has one. Returns that lane's recipient.
    pub(super) fn leave(&mut self, client: ClientId) -> Option<ClientId> {
        self.lanes.remove(&client).map(|lane| recipient(client, lane))
    }

    /// Whether the client's connection gets this answer.
    pub(super) fn takes(&self, client: ClientId, answer: &ToClient) -> bool {
        let lane = lanes::addressed_by(answer).filter(|_| self.has_lanes);
        lane.is_none_or(|lane| self.lanes.get(&client) == Some(&lane))
    }

    /// The client whose connection gets the news for this client or recipient, if any does.
    pub(super) fn reader_of(&self, to: ClientId) -> Option<ClientId> {
        let client = lanes::client_of(to).unwrap_or(to);
        let own = self.lanes.get(&client).map_or(client, |lane| recipient(client, *lane));
        (own == to).then_some(client)
    }
}
