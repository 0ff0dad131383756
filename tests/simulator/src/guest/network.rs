//! The payload network as a guest's core sees it. There is one connection per client and per other
//! guest.

use protocol::guest::Connection;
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
