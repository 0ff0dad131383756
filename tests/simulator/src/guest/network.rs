//! The payload network as a guest's core sees it. There is one connection per client and per other
//! guest. A connection is writable unless an attacker keeps the guest silent.

use protocol::guest::port::Connections;
use protocol::guest::{Action, Connection};
use protocol::messages::ToClient;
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

/// The network, for deliveries.
pub(super) struct Network {
    pub(super) full: bool,
    pub(super) sent: Vec<Action>,
}

impl Connections for Network {
    fn is_open(&self, _: Connection) -> bool {
        true
    }

    fn has_room(&self, _: Connection) -> bool {
        !self.full
    }

    fn send(&mut self, to: Connection, message: ToClient) {
        self.sent.push(Action::Reply(to, message));
    }
}
