//! The fixed cluster id and keys for tests. The functions take client and server numbers, and
//! return keys, key files and authenticated requests.

use protocol::messages::OrderMessage;
use protocol::roster::GuestPublics;
use protocol::signing::{SigningKey, Verifier};
use shared_registers::cluster::{ClientKeys, HostKeys, OperatorKeys, PeerKey};
use shared_registers::crypto::{ClusterId, MacKey, PublicKey, Secret};
use shared_registers::ids::{ClientId, OrderId, ServerId};
use shared_registers::order::OrderKey;
use shared_registers::ticket;

/// The id of every test cluster.
pub const CLUSTER: ClusterId = ClusterId([7; 32]);

/// The secret of this kind that two parties share.
fn shared(kind: u8, one: u32, other: u16) -> Secret {
    let mut bytes = [0; 32];
    bytes[..4].copy_from_slice(&one.to_le_bytes());
    bytes[4..6].copy_from_slice(&other.to_le_bytes());
    bytes[6] = kind;
    Secret::new(bytes)
}

/// The request key that a client shares with a host.
pub fn order_key(client: ClientId, server: ServerId) -> MacKey {
    shared(0, client.0, server.0).mac_key()
}

/// All request keys of a client, by host.
pub fn order_keys(client: ClientId, n: usize) -> Vec<MacKey> {
    ServerId::all(n).map(|server| order_key(client, server)).collect()
}

/// The keys with which a host verifies a client's requests.
pub fn host_key(client: ClientId, server: ServerId) -> OrderKey {
    OrderKey { shared: order_key(client, server), public: signing_key(client).public() }
}

/// The result of [`host_key`] for each client.
pub fn host_keys(server: ServerId, clients: u32) -> Vec<OrderKey> {
    (0..clients).map(|client| host_key(ClientId(client), server)).collect()
}

/// A client's signing key.
pub fn signing_key(client: ClientId) -> SigningKey {
    SigningKey::new(&signing_seed(client))
}

fn signing_seed(client: ClientId) -> Secret {
    let mut seed = [0xc1; 32];
    seed[..4].copy_from_slice(&client.0.to_le_bytes());
    Secret::new(seed)
}

/// A verifier for the signatures of this many clients.
pub fn verifier(clients: u32) -> Verifier {
    Verifier::new(CLUSTER, publics(clients))
}

/// A request with right MACs for `n` hosts.
pub fn order(n: usize, client: u32, session: u64, count: u64, payload: &[u8]) -> OrderMessage {
    let id = OrderId { client: ClientId(client), session, count };
    OrderMessage::new(&CLUSTER, id, payload.to_vec(), &order_keys(id.client, n))
}

/// Requests 1 to `size` of a client's session 1, which share a signature.
pub fn signed_together(n: usize, client: u32, size: u64) -> Vec<OrderMessage> {
    let mut all = Vec::from_iter((1..=size).map(|count| order(n, client, 1, count, b"pay")));
    signing_key(ClientId(client)).sign_together(&mut Vec::from_iter(&mut all));
    all
}

/// A request with a valid signature.
pub fn signed(n: usize, client: u32, session: u64, count: u64, payload: &[u8]) -> OrderMessage {
    order(n, client, session, count, payload).signed(&signing_key(ClientId(client)))
}

/// The link key that two hosts share.
pub fn link_key(a: ServerId, b: ServerId) -> Secret {
    shared(4, a.min(b).0.into(), a.max(b).0)
}

/// What each other server shares with `me`.
fn with_peers(me: ServerId, n: usize, key: impl Fn(ServerId) -> Secret) -> Vec<PeerKey> {
    let peers = ServerId::all(n).filter(|peer| *peer != me);
    peers.map(|peer| PeerKey { server: peer.0, key: key(peer) }).collect()
}

pub(crate) fn publics(clients: u32) -> Vec<PublicKey> {
    (0..clients).map(|client| signing_key(ClientId(client)).public()).collect()
}

/// The contents of a host's key file.
pub fn host_file(me: ServerId, n: usize, clients: u32) -> HostKeys {
    let link = |peer| link_key(me, peer);
    let orders = (0..clients).map(|client| shared(0, client, me.0)).collect();
    HostKeys { orders, publics: publics(clients), links: with_peers(me, n, link) }
}

/// The contents of a guest's key file.
pub fn guest_file(clients: u32) -> GuestPublics {
    GuestPublics::new(publics(clients))
}

/// The contents of a client's key file.
pub fn client_file(client: ClientId, n: usize) -> ClientKeys {
    ClientKeys {
        signing: signing_seed(client),
        orders: ServerId::all(n).map(|server| shared(0, client.0, server.0)).collect(),
        replies: ServerId::all(n).map(|server| shared(1, client.0, server.0)).collect(),
        listen_only: false,
    }
}

/// The contents of the operator's key file.
pub fn operator_file(n: usize) -> OperatorKeys {
    OperatorKeys { replies: order_keys(ClientId(0), n).iter().map(ticket::operator_key).collect() }
}
