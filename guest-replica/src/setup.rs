//! Loads `cluster.toml` and the guest's keys. Builds the listener, the store, the peer links and
//! the core's configuration from them.

use std::net::TcpListener;
use std::path::Path;
use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use protocol::guest::Config;
use protocol::messages::max_frame_bytes;
use protocol::replica;
use protocol::signing::Verifier;
use shared_registers::cluster::{ClientAuth, Cluster, GuestKeys, Paths, load_keys};
use shared_registers::crypto::MacKey;
use shared_registers::ids::{Micros, ServerId};

use crate::connections::{Identity, Keys};
use crate::error::GuestError;
use crate::limits::{MAX_CONNECTIONS, RECORDS_PER_TURN, SOURCE_SILENCE};
use crate::peers::Peers;
use crate::places::{Place, Places};
use crate::store::Store;

/// A guest's id, configuration and keys.
pub(crate) struct Setup {
    pub(crate) me: ServerId,
    pub(crate) paths: Paths,
    pub(crate) cluster: Cluster,
    /// See [`Places::look_up`].
    places: OnceLock<Places>,
    pub(crate) keys: GuestKeys,
}

impl Setup {
    /// Loads `DIR/cluster.toml` and this guest's keys.
    pub(crate) fn load(dir: &Path, id: u16) -> Result<Setup, GuestError> {
        let paths = Paths::new(dir);
        let cluster = Cluster::load(&paths)?;
        let (me, _) = cluster.server(id)?;
        let path = paths.guest_keys(me);
        let keys: GuestKeys = load_keys(&path)?;
        check_keys(&keys, &cluster, me).map_err(|why| GuestError::Keys { path, why })?;
        Ok(Setup { me, paths, cluster, places: OnceLock::new(), keys })
    }

    /// The address of a guest.
    pub(crate) fn place(&self, id: ServerId) -> Place {
        self.places.get_or_init(|| Places::look_up(&self.paths, &self.cluster, self.me)).of(id)
    }

    /// Listens on the server's payload address, and on nothing else.
    pub(crate) fn listen(&self) -> Result<TcpListener, GuestError> {
        // The rest is for register files, bell, links to other guests, and what the caller has
        // open.
        let allowed = raise_open_files(MAX_CONNECTIONS as u64 * 2);
        if allowed <= MAX_CONNECTIONS as u64 {
            tracing::warn!("the limit of {allowed} open files is too low; raise `ulimit -Hn`");
        }
        let address = self.place(self.me).address();
        let bind = || {
            let listener = TcpListener::bind(address)?;
            listener.set_nonblocking(true)?;
            Ok(listener)
        };
        bind().map_err(|source| GuestError::Bind {
            address,
            server: self.me,
            path: self.paths.cluster_toml(),
            source,
        })
    }

    /// Opens this guest's own store of snapshots.
    pub(crate) fn store(&self) -> Result<Store, GuestError> {
        Store::open(self.paths.snapshots(self.me), self.cluster.n())
    }

    /// The core's configuration.
    pub(crate) fn config(&self) -> Config {
        Config {
            replica: replica_config(&self.cluster, self.me),
            verifier: Verifier::new(self.cluster.id(), self.keys.publics.clone()),
            exchange: Micros::from_ms(self.cluster.timing.exchange_ms),
            silence: SOURCE_SILENCE,
            records_at_once: RECORDS_PER_TURN,
            stores: true,
        }
    }

    /// What accepted connections need.
    pub(crate) fn identity(&self) -> Identity {
        Identity {
            me: self.me,
            cluster: self.cluster.id(),
            n: self.cluster.n(),
            max_frame: max_frame_bytes(self.cluster.limits.max_payload_bytes),
            keys: Keys {
                replies: self.keys.replies.iter().map(|key| key.mac_key()).collect(),
                operator: self.keys.operator.mac_key(),
                forwards: self.forwards(),
            },
        }
    }

    /// The links to other guests, none of them dialed yet.
    pub(crate) fn peers(&self) -> Peers {
        let peers = ServerId::all(self.cluster.n()).zip(self.forwards());
        let peers = peers.map(|(id, key)| Some((self.place(id), key?))).collect();
        let max_frame = max_frame_bytes(self.cluster.limits.max_payload_bytes);
        Peers::new((self.me, self.cluster.id(), max_frame), peers)
    }

    fn forwards(&self) -> Vec<Option<MacKey>> {
        let mut keys = vec![None; self.cluster.n()];
        for peer in &self.keys.forwards {
            keys[usize::from(peer.server)] = Some(peer.key.mac_key());
        }
        keys
    }
}

/// The settings of the replica of server `me`.
pub fn replica_config(cluster: &Cluster, me: ServerId) -> replica::Config {
    let Cluster { timing, limits, .. } = cluster;
    let registers = cluster.geometry(me).limits;
    replica::Config {
        me,
        n: cluster.n(),
        clients: cluster.clients,
        cluster: cluster.id(),
        max_payload_bytes: limits.max_payload_bytes,
        window: limits.window,
        checkpoint_weight: registers.checkpoint_weight(),
        soft_batch_bytes: registers.soft_batch_bytes(),
        orders_per_batch: shared_registers::limits::MAX_ORDERS_PER_BATCH,
        change: Micros::from_ms(timing.change_ms),
        change_cap: Micros::from_ms(timing.change_cap_ms),
        host_down: Micros::from_ms(timing.host_down_ms),
        signatures: cluster.client_auth == ClientAuth::Signature,
        retain_messages: limits.retain_messages,
        retain_bytes: limits.retain_bytes,
    }
}

/// Checks that the key file has a key for each client and each other server.
fn check_keys(keys: &GuestKeys, cluster: &Cluster, me: ServerId) -> Result<(), String> {
    let (replies, publics, clients) = (keys.replies.len(), keys.publics.len(), cluster.clients);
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

/// Raises the limit of open files to `wanted`, or to the hard limit if that is lower. Returns the
/// resulting limit.
pub fn raise_open_files(wanted: u64) -> u64 {
    // Treat an unreadable limit as no limit.
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return u64::MAX };
    let wanted = wanted.min(hard);
    if soft >= wanted || setrlimit(Resource::RLIMIT_NOFILE, wanted, hard).is_err() {
        return soft;
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_are_raised_to_the_hard_limit_and_never_lowered() {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(raise_open_files(1), soft);
        let more = (soft + 1).min(hard);
        assert_eq!(raise_open_files(more), more);
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (more, hard));
        assert_eq!(raise_open_files(u64::MAX), hard);
    }
}
