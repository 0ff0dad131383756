//! A guest's fixed keys (E6). Its key file goes in, and the key of each party comes out.

use shared_registers::cluster::{Cluster, GuestKeys};
use shared_registers::crypto::{MacKey, Secret};
use shared_registers::ids::{ClientId, ServerId};

/// The keys that a guest shares with clients, the operator and other guests for good.
pub(crate) struct FixedKeys {
    /// By client.
    replies: Vec<Option<MacKey>>,
    operator: MacKey,
    /// By server; none for this one.
    forwards: Vec<Option<MacKey>>,
}

impl FixedKeys {
    pub(crate) fn new(keys: &GuestKeys, n: usize) -> FixedKeys {
        let with = |id: ServerId| keys.forwards.iter().find(|peer| peer.server == id.0);
        FixedKeys {
            replies: keys.replies.iter().map(|key| Some(key.mac_key())).collect(),
            operator: keys.operator.mac_key(),
            forwards: ServerId::all(n).map(|id| Some(with(id)?.key.mac_key())).collect(),
        }
    }

    /// Sets or removes a client's key. `clients` is the number of ids, including this one.
    pub(crate) fn set_client(&mut self, client: ClientId, clients: usize, reply: Option<&Secret>) {
        self.replies.resize(clients, None);
        self.replies[client.index()] = reply.map(Secret::mac_key);
    }

    pub(crate) fn of_client(&self, client: ClientId) -> Option<&MacKey> {
        self.replies.get(client.index())?.as_ref()
    }

    pub(crate) fn of_guest(&self, server: ServerId) -> Option<&MacKey> {
        self.forwards.get(server.index())?.as_ref()
    }

    pub(crate) fn of_operator(&self) -> &MacKey {
        &self.operator
    }
}

/// Checks that there is a key for each client and each other server.
pub(crate) fn check(keys: &GuestKeys, cluster: &Cluster, me: ServerId) -> Result<(), String> {
    let clients = cluster.clients;
    let publics = keys.publics.len();
    let replies = keys.replies.len();
    if [replies, publics] != [clients as usize; 2] {
        return Err(format!(
            "it holds {replies} reply keys and {publics} public keys for {clients} clients"
        ));
    }
    let mut servers: Vec<u16> = keys.forwards.iter().map(|peer| peer.server).collect();
    servers.sort_unstable();
    let others = ServerId::all(cluster.n()).filter(|s| *s != me).map(|s| s.0);
    if !others.eq(servers.iter().copied()) {
        return Err(format!(
            "it holds forwarding keys for servers {servers:?}, but needs one for every other \
             server in a cluster of {}",
            cluster.n()
        ));
    }
    Ok(())
}
