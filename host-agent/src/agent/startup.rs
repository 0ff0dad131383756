//! The steps of a host agent's start: its keys, its address, its links and its signals.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use shared_registers::cluster::{Cluster, HostKeys, Paths, ServerSettings, load_keys, names};
use shared_registers::crypto::MacKey;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::order::OrderKey;

use super::error::{AgentError, system};
use crate::limits::{
    LINK_DEAD_HEARTBEATS, LINK_DEAD_MS, LISTEN_RETRY_MS, PORT_TRIES, TRIES_PER_LINE,
};
use crate::net::{Level, Log, MappedHost, NetConfig};

type Links = Vec<Option<MacKey>>;

/// A host's request keys, by client, and its link keys, by server.
type Keys = (Vec<OrderKey>, Links);

pub(super) fn load_host_keys(
    path: &Path,
    cluster: &Cluster,
    me: ServerId,
) -> Result<Keys, AgentError> {
    let keys: HostKeys = load_keys(path)?;
    let misfit = |why| AgentError::Keys { path: path.to_owned(), why };
    let orders = keys.orders.len();
    let publics = keys.publics.len();
    let clients = cluster.clients;
    if [orders, publics] != [clients as usize; 2] {
        let why = format!("{orders} request keys and {publics} public keys for {clients} clients");
        return Err(misfit(why));
    }
    let mut links = vec![None; cluster.n()];
    for link in &keys.links {
        match links.get_mut(usize::from(link.server)) {
            Some(entry) => *entry = Some(link.key.mac_key()),
            None => return Err(misfit(format!("a link key with unknown server {}", link.server))),
        }
    }
    links[me.index()] = None;
    let missing = ServerId::all(cluster.n()).find(|id| *id != me && links[id.index()].is_none());
    if let Some(id) = missing {
        return Err(misfit(format!("no link key with server {id}")));
    }
    let orders = keys.orders.iter().zip(keys.publics);
    let orders = orders.map(|(key, public)| OrderKey { shared: key.mac_key(), public });
    Ok((orders.collect(), links))
}

/// Listens on this host's trusted address. Retries if the name does not resolve yet, the machine
/// does not have the address yet, or another program holds the port briefly.
pub(super) fn listen(
    trusted: &SocketAddr,
    paths: &Paths,
    me: ServerId,
    log: &mut Log<'_>,
) -> Result<(TcpListener, SocketAddr), AgentError> {
    let mut looks = 0;
    let mut taken = 0;
    loop {
        let why = match names::find(trusted, 0) {
            Ok(address) => match TcpListener::bind(address) {
                Ok(listener) => return Ok((listener, address)),
                Err(error) => {
                    let kind = error.kind();
                    let error =
                        AgentError::Listen { id: me, address, path: paths.cluster_toml(), error };
                    match kind {
                        ErrorKind::AddrNotAvailable => {
                            format!("{error}, or assign this address to the machine")
                        }
                        ErrorKind::AddrInUse if taken < PORT_TRIES => {
                            taken += 1;
                            String::new()
                        }
                        _ => return Err(error),
                    }
                }
            },
            Err(why) => why,
        };
        if !why.is_empty() && looks % TRIES_PER_LINE == 0 {
            log(Level::Error, &why);
        }
        looks += 1;
        thread::sleep(Duration::from_millis(LISTEN_RETRY_MS));
    }
}

pub(super) fn net_config(cluster: &Cluster, me: ServerId, links: Links) -> NetConfig {
    let dead = (cluster.timing.exchange_ms * LINK_DEAD_HEARTBEATS).max(LINK_DEAD_MS);
    NetConfig {
        me,
        cluster: cluster.id(),
        // A RECORD frame is a byte and a record; LENGTHS and JUMP are shorter than that.
        max_frame: 1 + cluster.geometry(me).max_record_bytes(),
        dead: Micros::from_ms(dead),
        hosts: cluster.servers.iter().map(|server| server.trusted).zip(links).collect(),
    }
}

/// Applies `server.toml`, and says what follows from it and from a reboot.
pub(super) fn apply_settings(
    settings: ServerSettings,
    host: &mut MappedHost,
    paths: &Paths,
    log: &mut Log<'_>,
) {
    let file = paths.server_toml();
    let f = host.registers().geometry().n / 2;
    let mut say = |what: &str| log(Level::Info, &format!("{}: {what}", file.display()));
    if !settings.record_tags {
        say("without `record_tags = true`, a power failure can alter a client's value unnoticed");
    }
    if settings.always_sync_first {
        host.always_sync_first();
    }
    if host.is_unconfirmed() {
        let line = format!("all records were synced before the reboot; continuing with {f} of the");
        log(Level::Info, &format!("{line} other hosts, as soon as they answer"));
    }
}

pub(super) fn block_signals() -> Result<SignalFd, AgentError> {
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGTERM);
    mask.add(Signal::SIGINT);
    mask.thread_block().map_err(system("blocking signals"))?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    SignalFd::with_flags(&mask, flags).map_err(system("signalfd"))
}
