//! What clients and servers agree on so that many processes can share a key (M1 to M8).
//!
//! A *lane* is a session that does not end the other sessions of its key. The rest of a request is
//! as ever, so hosts, listeners and everything that goes by client see only the key.

use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{ClientId, OrderId};
use shared_registers::limits::MAX_CLIENTS;

use crate::messages::{ToClient, ToServer};

/// Sessions from this number on are lanes. No clock gets there before the year 2112.
pub const FIRST_LANE: u64 = 1 << 52;
/// Bytes of a process's [`Token`].
pub const TOKEN_BYTES: usize = 16;
/// In a `STALE` for a lane, the count that says that the lane is over.
pub const OVER: u64 = u64::MAX;
/// In a `FETCH_REPLY` for a lane, the count that asks for its last request.
pub const LAST: u64 = u64::MAX;
/// In a `FETCH_REPLY` for a lane, the count that only says whose connection this is.
pub const BIND: u64 = 0;
/// Asks whether keys can be shared. A server that does not know this question takes it for the
/// query for the key's last request.
pub(crate) const PROBE: ToServer = ToServer::FetchReply { session: 0, count: 2 };

/// The id of a cluster that shares keys from its start ends with these bytes.
const MARK: [u8; 8] = *b"lanes\0\0\x01";
/// Set in a [`recipient`], and in no client id.
const RECIPIENT: u32 = 1 << 31;
const KEY_BITS: u32 = MAX_CLIENTS.ilog2();
const _: () = assert!(MAX_CLIENTS.is_power_of_two());

/// Random bytes by which a process knows its own lane.
pub type Token = [u8; TOKEN_BYTES];

/// Whether a session is a lane, in a cluster that shares keys.
pub fn is_lane(session: u64) -> bool {
    session >= FIRST_LANE
}

/// M1: makes a random id into that of a cluster that shares keys from its start.
pub fn sharing_from_the_start(ClusterId(mut id): ClusterId) -> ClusterId {
    id[32 - MARK.len()..].copy_from_slice(&MARK);
    ClusterId(id)
}

/// M1: whether the cluster with this id shares keys from its start.
pub fn shares_from_the_start(cluster: &ClusterId) -> bool {
    cluster.0.ends_with(&MARK)
}

/// M1: the payload with which client 0 lets a cluster share keys from then on.
pub fn switch(cluster: &ClusterId) -> [u8; 32] {
    Digest::of(&[b"difato share keys\0", &cluster.0]).0
}

/// M8: the name under which a lane gets news. No client has it, nor another open lane.
pub fn recipient(client: ClientId, session: u64) -> ClientId {
    ClientId(RECIPIENT | (session as u32) << KEY_BITS | client.0)
}

/// The client of a lane's [`recipient`]; `None` if this is a client itself.
pub fn client_of(recipient: ClientId) -> Option<ClientId> {
    (recipient.0 & RECIPIENT != 0).then_some(ClientId(recipient.0 % MAX_CLIENTS as u32))
}

/// The lane that a client's message names, and the count with it.
pub fn named_by(message: &ToServer) -> Option<(u64, u64)> {
    let (session, count) = match *message {
        ToServer::Order(ref order) => (order.id.session, order.id.count),
        ToServer::FetchReply { session, count } | ToServer::Sent { session, count, .. } => {
            (session, count)
        }
        _ => return None,
    };
    is_lane(session).then_some((session, count))
}

/// The lane for which a server's message is meant.
pub(crate) fn addressed_by(message: &ToClient) -> Option<u64> {
    let session = match *message {
        ToClient::Reply(ref reply) => reply.session,
        ToClient::Stale { session, .. } | ToClient::Refused { session, .. } => session,
        _ => return None,
    };
    is_lane(session).then_some(session)
}

/// The payload of `OPEN`, `KEEP` and `CLOSE`, and the reply to the first two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Control {
    /// The token of the process that has opened the lane.
    pub token: Token,
    /// How many requests the process wants to have in flight, or may have. 0 closes the lane.
    pub window: u32,
}

impl Control {
    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        [&self.token[..], &self.window.to_le_bytes()].concat()
    }

    /// Decodes bytes of exactly the right length.
    pub fn decode(bytes: &[u8]) -> Option<Control> {
        let (token, window) = bytes.split_first_chunk()?;
        Some(Control { token: *token, window: u32::from_le_bytes(window.try_into().ok()?) })
    }
}

/// The sessions of a key among which C2 applies: one lane, or all that are no lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sender {
    pub(crate) client: ClientId,
    pub(crate) first_session: u64,
    pub(crate) last_session: u64,
}

impl Sender {
    /// All sessions of a client, as in a cluster that shares no keys.
    pub(crate) fn whole(client: ClientId) -> Sender {
        Sender { client, first_session: 0, last_session: u64::MAX }
    }

    /// The sender of a request in a cluster that shares keys.
    pub(crate) fn of(OrderId { client, session, .. }: OrderId) -> Sender {
        let (first_session, last_session) =
            if is_lane(session) { (session, session) } else { (0, FIRST_LANE - 1) };
        Sender { client, first_session, last_session }
    }

    pub(crate) fn lane(self) -> Option<u64> {
        is_lane(self.first_session).then_some(self.first_session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recipient_is_no_client_and_names_its_client() {
        for client in [0, 1, MAX_CLIENTS as u32 - 1].map(ClientId) {
            assert_eq!(client_of(client), None);
            for session in [FIRST_LANE, FIRST_LANE + 12_345, u64::MAX] {
                assert_eq!(client_of(recipient(client, session)), Some(client));
                assert_ne!(recipient(client, session), recipient(client, session - 1));
            }
        }
    }

    #[test]
    fn only_bytes_of_the_right_length_are_a_control_request() {
        let control = Control { token: [7; TOKEN_BYTES], window: 9 };
        let bytes = control.encode();
        assert_eq!(Control::decode(&bytes), Some(control));
        assert_eq!(Control::decode(&bytes[1..]), None);
        assert_eq!(Control::decode(&[&bytes[..], &[0]].concat()), None);
    }
}
