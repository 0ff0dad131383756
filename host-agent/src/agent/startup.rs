//! Starts a host agent, the trusted process of a server, from the files in the cluster's folder.
//!
//! The order of the steps matters. Configuration and keys are checked first, so that a mistake in
//! them leaves the register files, which hold the server's records, untouched. Those files are
//! opened only under the lock that the caller takes. The wait for the listening address comes
//! before signals are blocked, so that the operator can interrupt it. Threads start after that, so
//! that they inherit the blocked signals.

use std::fs::File;
use std::io::ErrorKind;
use std::mem::take;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::epoll::{EpollEvent, EpollFlags};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use shared_registers::cluster::{
    Cluster, ConfigError, HostKeys, Paths, ServerSettings, load_keys, names,
};
use shared_registers::crypto::MacKey;
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{SET, read};
use shared_registers::order::OrderKey;
use shared_registers::words::explain_full_disk;

use super::doorbell::Bell;
use super::error::{AgentError, system};
use super::leftovers::Leftovers;
use super::{Agent, LISTENER, Options, SIGNALS, SYNCED, now};
use crate::clients::{self, ClientFile, Stamp, has_changed};
use crate::host::{Host, HostConfig};
use crate::limits::{
    LINK_DEAD_HEARTBEATS, LINK_DEAD_MS, LISTEN_RETRY_MS, PORT_TRIES, TRIES_PER_LINE,
};
use crate::net::{Level, Log, MappedHost, Net, NetConfig};
use crate::probes::Probes;
use crate::syncs::Syncs;
use crate::{files, room};

/// By server, the key of the link to its host. `None` for this host itself.
type Links = Vec<Option<MacKey>>;

/// A host's request keys, by client, and its link keys, by server.
type Keys = (Vec<OrderKey>, Links);

/// What the cluster's folder says about this host.
pub(super) struct Setup {
    pub(super) paths: Paths,
    pub(super) me: ServerId,
    cluster: Cluster,
    /// `cluster.toml` just before it was read.
    cluster_stamp: Stamp,
    settings: ServerSettings,
    clients: ClientFile,
    /// The clients' request keys, until `open_host` moves them into the host.
    order_keys: Vec<OrderKey>,
    /// The link keys, until `open_events` moves them into the network.
    links: Links,
}

impl Setup {
    pub(super) fn load(options: &Options) -> Result<Setup, AgentError> {
        let paths = Paths::new(&options.dir);
        let mut cluster_stamp = None;
        // Take the stamp before reading, so that a change in between is noticed later.
        has_changed(&paths.cluster_toml(), &mut cluster_stamp);
        let cluster = Cluster::load(&paths)?;
        let (me, _) = cluster.server(options.id)?;
        let settings = ServerSettings::load(&paths)?;
        let (order_keys, links) = load_host_keys(&paths.host_keys(me), &cluster, me)?;
        let clients = ClientFile {
            path: paths.host_keys(me).with_extension("clients"),
            key: order_keys[0].shared.clone(),
            stamp: None,
            version: 0,
        };
        if paths.keys().join("clients.key").exists() && !clients.path.exists() {
            Err(ConfigError(format!(
                "keys/host-{me}.clients is missing, so revoked keys would be admitted; run `difato \
                 client apply --dir {:?}`",
                options.dir
            )))?;
        }
        Ok(Setup { paths, me, cluster, cluster_stamp, settings, clients, order_keys, links })
    }

    /// Opens what the event loop waits for: the trusted network, the doorbell and the signals.
    fn open_events(&mut self, log: &mut Log<'_>) -> Result<(Net, Bell, SignalFd), AgentError> {
        let trusted = &mut self.cluster.servers[self.me.index()].trusted;
        // Listening may take long. Signals are not blocked yet, so SIGTERM still ends the wait.
        let (listener, address) = listen(trusted, &self.paths, self.me, log)?;
        *trusted = address;
        let signals = block_signals()?;
        explain_full_disk(&self.paths.registers(self.me)).map_err(system("SIGBUS"))?;
        let config = net_config(&self.cluster, self.me, take(&mut self.links));
        let net = Net::new(config, listener, LISTENER).map_err(system("epoll"))?;
        files::make_folder(&self.paths.run())?;
        let bell = Bell::listen(&self.paths.bell(self.me), &net.epoll)?;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, SIGNALS);
        net.epoll.add(&signals, event).map_err(system("epoll"))?;
        Ok((net, bell, signals))
    }

    /// Opens the register files. Returns the host, its read file, and the zero of its clock.
    fn open_host(
        &mut self,
        net: &mut Net,
        log: &mut Log<'_>,
    ) -> Result<(MappedHost, File, Instant), AgentError> {
        let Setup { paths, cluster, settings, clients, .. } = self;
        let geometry = cluster.geometry(self.me);
        let opened = files::open(paths, geometry, cluster.limits.durability, settings.record_tags)?;
        let start = Instant::now();
        if opened.damaged {
            opened.registers.note_damage(now(start).wall);
        }
        let config = HostConfig {
            order_keys: take(&mut self.order_keys),
            exchange: Micros::from_ms(cluster.timing.exchange_ms),
            lease_clock: cluster.lease_clock,
        };
        let mut host = Host::new(config, opened.registers, now(start));
        // A user's guest may have been compiled against release 0.7.0, which reads all these words.
        host.registers().set_header(read::TAKES_PATHS, 1);
        host.registers().set_header(read::MAX_PAYLOAD, cluster.limits.max_payload_bytes as u64);
        host.registers().set_header(read::ONLY_TICKETS, 1);
        clients.refresh(&mut host, net).map_err(AgentError::file(&clients.path))?;
        clients::publish(net, &host, &opened.read).map_err(system("writing the client list"))?;
        self.log_start(&host, opened.had_tags, log);
        apply_settings(&self.settings, &mut host, &self.paths, log);
        if let Some(wrong) = opened.wrong {
            let line = format!(
                "host agent {} is recovering: {} {wrong}; it admits no records from its guest \
                 until all other hosts have reported where its stream ends",
                self.me,
                self.paths.read_file(self.me).display()
            );
            log(Level::Error, &line);
        }
        Ok((host, opened.read, start))
    }

    fn log_start(&self, host: &MappedHost, had_tags: bool, log: &mut Log<'_>) {
        let me = self.me;
        let address = self.cluster.servers[me.index()].trusted;
        let held = host.registers().copied(me);
        let started = format!("host agent {me} started: listens on {address}");
        log(Level::Info, &format!("{started}, holds {held} records of its own stream"));
        if self.settings.record_tags && !had_tags && held > Seq(0) {
            let file = self.paths.tags(me);
            let what = "the records so far were checked by CRC alone";
            log(Level::Info, &format!("there was no usable {}, so {what}", file.display()));
        }
    }
}

impl Agent {
    /// Returns an agent that is ready to serve, and its read file. The caller holds the lock.
    pub(super) fn start(mut setup: Setup, log: &mut Log<'_>) -> Result<(Agent, File), AgentError> {
        let (mut net, bell, signals) = setup.open_events(log)?;
        let geometry = setup.cluster.geometry(setup.me);
        room::prepare(&setup.paths, geometry, log)?;
        let leftovers = Leftovers::find(&setup.paths, geometry);
        let (host, read_file, start) = setup.open_host(&mut net, log)?;
        let Setup { paths, me, cluster, cluster_stamp, clients, .. } = setup;
        let syncs = Syncs::start(&paths.read_file(me), geometry.kept_bytes(), &net.epoll, SYNCED)
            .map_err(system("sync"))?;
        let agent = Agent {
            me,
            paths,
            lost_at: host.registers().header(read::LOST_AT),
            host,
            net,
            probes: Probes::default(),
            names: names::look_up(cluster.servers.iter().map(|server| server.trusted).collect()),
            bell,
            signals,
            start,
            exchange: Micros::from_ms(cluster.timing.exchange_ms),
            spin: Micros(cluster.timing.spin_us),
            slow_sync: None,
            tick_at: Micros(0),
            announced_at: Micros(0),
            full_logged: None,
            waits_logged: None,
            has_logged_wait: false,
            missed_a_peer: false,
            differing: 0,
            retired_at: Micros(0),
            clients,
            clients_at: Micros(0),
            cluster_stamp,
            syncs,
            leftovers,
        };
        Ok((agent, read_file))
    }
}

fn load_host_keys(path: &Path, cluster: &Cluster, me: ServerId) -> Result<Keys, AgentError> {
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
fn listen(
    trusted: &SocketAddr,
    paths: &Paths,
    me: ServerId,
    log: &mut Log<'_>,
) -> Result<(TcpListener, SocketAddr), AgentError> {
    let mut attempts = 0;
    let mut port_retries = 0;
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
                        // The port is often free a moment later. The empty text logs nothing.
                        ErrorKind::AddrInUse if port_retries < PORT_TRIES => {
                            port_retries += 1;
                            String::new()
                        }
                        _ => return Err(error),
                    }
                }
            },
            Err(why) => why,
        };
        if !why.is_empty() && attempts % TRIES_PER_LINE == 0 {
            log(Level::Error, &why);
        }
        attempts += 1;
        thread::sleep(Duration::from_millis(LISTEN_RETRY_MS));
    }
}

fn net_config(cluster: &Cluster, me: ServerId, links: Links) -> NetConfig {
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
fn apply_settings(
    settings: &ServerSettings,
    host: &mut MappedHost,
    paths: &Paths,
    log: &mut Log<'_>,
) {
    let file = paths.server_toml();
    let mut say = |what: &str| log(Level::Info, &format!("{}: {what}", file.display()));
    if !settings.record_tags {
        say("with `record_tags = false`, a power failure can alter a client's value unnoticed");
    }
    if settings.always_sync_first {
        host.always_sync_first();
    }
    if host.registers().header(read::UNCONFIRMED) == SET {
        log(Level::Info, "all records were synced before the reboot; asking the other hosts");
    }
}

/// Turns SIGTERM and SIGINT into events of the loop, so that the agent can close its file cleanly.
fn block_signals() -> Result<SignalFd, AgentError> {
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGTERM);
    mask.add(Signal::SIGINT);
    mask.thread_block().map_err(system("blocking signals"))?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    SignalFd::with_flags(&mask, flags).map_err(system("signalfd"))
}
