//! The payload network as a guest's core sees it. There is one connection per client and per other
//! guest. A connection is writable unless an attacker keeps the guest silent.

use protocol::guest::port::Connections;
use protocol::guest::{Action, Connection, Guest};
use protocol::limits::{MAX_CREDIT_BYTES, MAX_CREDIT_MESSAGES};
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

/// Measures the number of subscribers and the largest credit.
pub(super) fn subscribers(guest: &Guest<'_>, clients: usize) -> [(&'static str, usize, usize); 3] {
    let messages = guest.credits().map(|(messages, _)| messages as usize).max().unwrap_or(0);
    let bytes = guest.credits().map(|(_, bytes)| bytes.max(0) as usize).max().unwrap_or(0);
    [
        ("subscribers of a guest", guest.credits().count(), clients),
        ("messages of a subscriber's credit", messages, MAX_CREDIT_MESSAGES as usize),
        ("bytes of a subscriber's credit", bytes, MAX_CREDIT_BYTES as usize),
    ]
}
