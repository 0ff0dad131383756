//! The event loop around a [`Host`]. [`run`] takes a cluster folder and a server id, opens the
//! register files, and serves until a signal arrives. It produces records in the read file, frames
//! for the peers, and log lines.
//!
//! The loop runs on one thread and blocks only to wait for events: the guest's doorbell, the peers'
//! links, signals and completed syncs. Name lookups and background syncs have their own threads.
//!
//! Each iteration does the most urgent work first:
//!
//! * Admit the guest's frames, and wake the guest if it waits for its own records.
//! * Send the new records to the peers.
//! * Read from the peers, and wake the guest if it waits for what arrived.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::time::ClockId;
use shared_registers::bell;
use shared_registers::cluster::{
    Cluster, ConfigError, HostKeys, Paths, Retired, RetiredServer, load_keys, names,
};
use shared_registers::crypto::MacKey;
use shared_registers::host_side::{ReopenError, StreamFull};
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::layout::{read, waits_in_words};
use shared_registers::order::OrderKey;
use shared_registers::words::explain_bus_errors;

use crate::clients::{self, ClientFile, Stamp, has_changed};
use crate::files;
use crate::host::{Host, HostConfig, Input, Now, PeerFault, Turn};
use crate::limits::{
    BELL_BYTES, BELL_READS, CLIENTS_POLL_MS, EVENTS_PER_TURN, FULL_LOG_MS, LINK_DEAD_HEARTBEATS,
    LINK_DEAD_MS, LISTEN_RETRY_MS, MAX_INCARNATION, PORT_TRIES, RECOVERY_LOG_MS, RETIRED_POLL_MS,
    RINGS_UNREAD, TRIES_PER_LINE,
};
use crate::net::{FIRST_TOKEN, Level, Log, MappedHost, Net, NetConfig};
use crate::syncs::Syncs;

/// The log line after a power failure of more than `f` machines (R6, durability `process`).
const MAY_BE_GONE: &str = "more than f servers lost their unsynced records; requests that were \
    answered in the last seconds before that failure may be missing";

/// A caution for errors that advise removing files. All servers may print that advice at once.
const REMOVE_FEW: &str =
    "do this on at most f servers at a time, with all others serving, or messages are lost";

/// Which host agent to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's folder.
    pub dir: PathBuf,
    /// The server.
    pub id: u16,
}

/// Why a host agent cannot run. Each message says what happened, where, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// `cluster.toml` or the key file is missing or wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The key file belongs to another cluster or server.
    #[error(
        "the key file {} does not match cluster.toml: {why}; use files from the same run of \
         `difato cluster init`",
        path.display()
    )]
    Keys {
        /// The key file.
        path: PathBuf,
        /// What is missing.
        why: String,
    },
    /// Another agent has locked the register files.
    #[error(
        "another host agent of server {id} is running on {}; stop it first",
        folder.display()
    )]
    Running {
        /// The server.
        id: ServerId,
        /// Where the registers are.
        folder: PathBuf,
    },
    /// A file or folder cannot be used.
    #[error("cannot use {}: {error}; fix the cause and start again", path.display())]
    File {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// A register file belongs to another server, cluster, version or configuration.
    #[error(
        "the register file {} {why}; it was not changed; start the release of DifATo that wrote \
         it, with the original cluster.toml",
        path.display()
    )]
    Registers {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: ReopenError,
    },
    /// The server was retired, or now runs with other files (R6).
    #[error(
        "server {id} was retired or now runs with other files, so the other hosts ignore the files \
         in {}; to bring it back, remove that folder and start it again ({REMOVE_FEW})",
        folder.display()
    )]
    Over {
        /// The server.
        id: ServerId,
        /// Where its registers are.
        folder: PathBuf,
    },
    /// The trusted address cannot be bound.
    #[error(
        "host agent {id} cannot listen on {address} (server {id}'s trusted address in {}): \
         {error}; set another address in that file",
        path.display()
    )]
    Listen {
        /// The server.
        id: ServerId,
        /// The address.
        address: SocketAddr,
        /// `cluster.toml`.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// A peer holds more of this server's stream than this host. The read file was lost or
    /// replaced.
    #[error(
        "host {peer} holds {theirs} records of server {id}, but {} holds only {ours}, so it is an \
         outdated copy; remove its folder and start again to recover from the other hosts \
         ({REMOVE_FEW})",
        path.display()
    )]
    Rollback {
        /// The peer that holds more records.
        peer: ServerId,
        /// The server that owns the stream.
        id: ServerId,
        /// The peer's record count.
        theirs: Seq,
        /// This host's record count.
        ours: Seq,
        /// The read file.
        path: PathBuf,
    },
    /// A system call failed.
    #[error("host agent cannot continue: {what} failed: {error}")]
    System {
        /// The operation.
        what: &'static str,
        /// The operating system's error.
        error: io::Error,
    },
}

impl AgentError {
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> AgentError + use<> {
        let path = path.to_owned();
        |error| AgentError::File { path, error }
    }

    pub(crate) fn registers(path: &Path, why: ReopenError) -> AgentError {
        AgentError::Registers { path: path.to_owned(), why }
    }
}

fn system<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> AgentError {
    move |error| AgentError::System { what, error: error.into() }
}

/// Runs the host agent of one server until SIGTERM or SIGINT. Both are blocked in the calling
/// thread: call this from a process's only thread, or before others are made.
///
/// # Errors
///
/// Every error is a message for the operator. The caller prints it and exits with code 2.
pub fn run(options: &Options, log: &mut dyn FnMut(Level, &str)) -> Result<(), AgentError> {
    let paths = Paths::new(&options.dir);
    let mut cluster_stamp = None;
    has_changed(&paths.cluster_toml(), &mut cluster_stamp);
    let mut cluster = Cluster::load(&paths)?;
    let (me, addresses) = cluster.server(options.id)?;
    let (order_keys, links) = load_host_keys(&paths.host_keys(me), &cluster, me)?;
    let (path, key) = (paths.host_keys(me).with_extension("clients"), order_keys[0].shared.clone());
    let mut clients = ClientFile { path, key, stamp: None, version: 0 };
    // These steps may take long, so do them before signals are blocked.
    let lock = files::lock(&paths, me, log)?;
    let (listener, address) = listen(&addresses.trusted, &paths, me, log)?;
    cluster.servers[me.index()].trusted = address;
    let signals = block_signals()?;
    explain_bus_errors().map_err(system("SIGBUS"))?;

    let mut net =
        Net::new(net_config(&cluster, me, links), listener, LISTENER).map_err(system("epoll"))?;
    files::make_folder(&paths.run())?;
    let bell = Bell::listen(&paths.bell(me), &net.epoll)?;
    let event = EpollEvent::new(EpollFlags::EPOLLIN, SIGNALS);
    net.epoll.add(&signals, event).map_err(system("epoll"))?;
    let opened = files::open(&paths, cluster.geometry(me), cluster.limits.durability)?;
    let (start, exchange) = (Instant::now(), Micros::from_ms(cluster.timing.exchange_ms));
    let config = HostConfig { order_keys, exchange, lease_clock: cluster.lease_clock };
    let mut host = Host::new(config, opened.registers, now(start));
    host.registers().set_header(read::TAKES_PATHS, 1);
    clients.refresh(&mut host, &mut net).map_err(AgentError::file(&clients.path))?;
    clients::publish(&mut net, &host, &opened.read).map_err(system("writing the client list"))?;
    let (held, lost_at) = (host.registers().copied(me), host.registers().header(read::LOST_AT));
    let started = format!("host agent {me} started: listens on {address}, holds {held} records");
    log(Level::Info, &format!("{started} of its own stream"));
    if let Some(wrong) = opened.wrong {
        let path = paths.read_file(me);
        log(
            Level::Error,
            &format!(
                "host agent {me} is recovering: {} {wrong}; it admits no records from its guest \
                 until all other hosts have reported where its stream ends",
                path.display()
            ),
        );
    }
    let (path, kept) = (paths.read_file(me), cluster.geometry(me).kept_bytes());
    let syncs = Syncs::start(&path, kept, &net.epoll, SYNCED).map_err(system("sync"))?;
    let mut agent = Agent {
        me,
        paths,
        host,
        net,
        names: names::look_up(cluster.servers.iter().map(|server| server.trusted).collect()),
        bell,
        signals,
        start,
        exchange,
        spin: Micros(cluster.timing.spin_us),
        tick_at: Micros(0),
        full_logged: None,
        waits_logged: None,
        lost_at,
        retired_at: Micros(0),
        clients,
        clients_at: Micros(0),
        cluster_stamp,
        syncs,
    };
    agent.serve(&opened.read, log)?;
    agent.close(&opened.read)?;
    drop(lock);
    log(Level::Info, &format!("host agent {me} stopped"));
    Ok(())
}

type Links = Vec<Option<MacKey>>;

/// A host's request keys, by client, and its link keys, by server.
type Keys = (Vec<OrderKey>, Links);

fn load_host_keys(path: &Path, cluster: &Cluster, me: ServerId) -> Result<Keys, AgentError> {
    let keys: HostKeys = load_keys(path)?;
    let misfit = |why| AgentError::Keys { path: path.to_owned(), why };
    let (orders, publics, clients) = (keys.orders.len(), keys.publics.len(), cluster.clients);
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
    let (mut looks, mut taken) = (0, 0);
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

fn block_signals() -> Result<SignalFd, AgentError> {
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGTERM);
    mask.add(Signal::SIGINT);
    mask.thread_block().map_err(system("blocking signals"))?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    SignalFd::with_flags(&mask, flags).map_err(system("signalfd"))
}

fn now(start: Instant) -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let micros = |time: Duration| Micros(time.as_micros() as u64);
    let raw = ClockId::CLOCK_MONOTONIC_RAW.now().expect("Linux has this clock");
    Now { wall: micros(wall), mono: micros(start.elapsed()), raw: micros(raw.into()) }
}

const LISTENER: u64 = 0;
const SIGNALS: u64 = 1;
const BELL_LISTENER: u64 = 2;
const BELL: u64 = 3;
const SYNCED: u64 = 4;
const _: () = assert!(SYNCED < FIRST_TOKEN);

/// The doorbell socket. Only the newest guest connection is kept.
struct Bell {
    listener: UnixListener,
    guest: Option<UnixStream>,
    /// Whether a guest is connected, as last reported to the [`Host`].
    attended: bool,
    quiet_until: Micros,
    rings: u64,
}

impl Bell {
    fn listen(path: &Path, epoll: &Epoll) -> Result<Bell, AgentError> {
        let listener = bell::listen(path).map_err(AgentError::file(path))?;
        let event = EpollEvent::new(EpollFlags::EPOLLIN, BELL_LISTENER);
        epoll.add(&listener, event).map_err(system("epoll"))?;
        Ok(Bell { listener, guest: None, attended: false, quiet_until: Micros(0), rings: 0 })
    }

    /// Accepts a guest in place of the previous one, and rings it because it may have missed work.
    fn accept(&mut self, epoll: &Epoll) {
        let Ok((guest, _)) = self.listener.accept() else { return };
        // Edge-triggered: see `on_ring`.
        let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, BELL);
        if guest.set_nonblocking(true).is_ok() && epoll.add(&guest, event).is_ok() {
            self.guest = Some(guest);
            self.ring();
        }
    }

    fn ring(&mut self) {
        let rung = self.guest.as_mut().map(|guest| guest.write(&[1]));
        // If the socket is full, its unread bytes will wake the guest.
        if rung.is_some_and(|rung| rung.is_err_and(|error| error.kind() != ErrorKind::WouldBlock)) {
            self.guest = None;
        }
    }

    /// Handles a ring from the guest. The loop checks for frames anyway, and each ring causes an
    /// event even if it is not read. So the socket is drained only occasionally, to keep space in
    /// it.
    fn on_ring(&mut self, flags: EpollFlags) {
        self.rings += 1;
        if flags != EpollFlags::EPOLLIN || self.rings.is_multiple_of(RINGS_UNREAD) {
            self.drain();
        }
    }

    /// Discards pending rings. The reads are bounded, so an endless writer cannot stall the loop.
    fn drain(&mut self) {
        for _ in 0..BELL_READS {
            match self.guest.as_mut().map(|guest| guest.read(&mut [0; BELL_BYTES])) {
                Some(Ok(1..)) => {}
                Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => return,
                _ => return self.guest = None,
            }
        }
    }
}

struct Agent {
    me: ServerId,
    paths: Paths,
    host: MappedHost,
    net: Net,
    /// Lookup results for the hosts that `cluster.toml` gives by name.
    names: Receiver<(ServerId, Result<SocketAddr, String>)>,
    bell: Bell,
    signals: SignalFd,
    start: Instant,
    exchange: Micros,
    /// How long the loop polls for work before it sleeps.
    spin: Micros,
    tick_at: Micros,
    /// When a full ring was logged last.
    full_logged: Option<Micros>,
    /// During recovery: the awaited hosts that were last logged, and when.
    waits_logged: Option<(u64, Micros)>,
    /// The last value of [`read::LOST_AT`] that was logged.
    lost_at: u64,
    /// When to look for retired servers.
    retired_at: Micros,
    clients: ClientFile,
    /// When to look for changed clients.
    clients_at: Micros,
    /// `cluster.toml` when its addresses were last read.
    cluster_stamp: Stamp,
    syncs: Syncs,
}

impl Agent {
    /// Runs the event loop until a signal arrives.
    fn serve(&mut self, read_file: &File, log: &mut Log<'_>) -> Result<(), AgentError> {
        let mut events = [EpollEvent::empty(); EVENTS_PER_TURN];
        let mut more = true;
        loop {
            let count = self.sleep(&mut events, more)?;
            self.admit_frames(log);
            // L1: a PROPOSE is copied in one step and admitted in the next.
            self.admit_frames(log);
            let now = now(self.start);
            self.syncs.poll(now, &mut self.host, log);
            // A guest waits for its own records only if one of them completes a quorum.
            self.ring();
            more = self.net.send(now, &mut self.host, log);
            for event in &events[..count] {
                match event.data() {
                    SIGNALS => {
                        if let Ok(Some(_)) = self.signals.read_signal() {
                            return Ok(());
                        }
                    }
                    LISTENER => self.net.accept(now.mono),
                    BELL_LISTENER => {
                        self.host.step(now, Input::Greet).expect("only a frame can be at fault");
                        self.bell.accept(&self.net.epoll);
                    }
                    // `self.syncs` was polled above.
                    SYNCED => {}
                    BELL => self.bell.on_ring(event.events()),
                    token => self.read_peer(token, now, log)?,
                }
            }
            self.report_guest_presence(now);
            self.refresh_servers(now, log)?;
            if now.mono >= self.clients_at {
                self.clients_at = now.mono.plus(Micros::from_ms(CLIENTS_POLL_MS));
                if let Err(error) = self.clients.refresh(&mut self.host, &mut self.net) {
                    log(Level::Error, &format!("ignored {}: {error}", self.clients.path.display()));
                }
            }
            // K2: before the peers get the notice. A full disk must not stop the host, and `difato
            // client` reports a list that does not appear.
            let _ = clients::publish(&mut self.net, &self.host, read_file);
            self.log_recovery(now.mono, log);
            if now.mono >= self.tick_at {
                self.tick_at = now.mono.plus(self.exchange);
                self.bell.drain();
                self.host.step(now, Input::Tick).expect("only a frame can be at fault");
            }
            self.net.expire(now, &mut self.host, log);
            self.net.dial(now.mono);
            more |= self.net.send(now, &mut self.host, log);
            self.ring();
        }
    }

    fn ring(&mut self) {
        if self.host.must_ring() {
            self.bell.ring();
        }
    }

    fn mono(&self) -> Micros {
        Micros(self.start.elapsed().as_micros() as u64)
    }

    /// Waits for events, unless there is work; returns how many there are.
    fn sleep(&mut self, events: &mut [EpollEvent], more: bool) -> Result<usize, AgentError> {
        let has_work = |this: &Self| this.host.has_frames() || this.syncs.is_wanted(&this.host);
        let next = self.tick_at.min(self.net.next_deadline());
        let spin_until = self.mono().plus(self.spin).min(next);
        while !more && self.spin > Micros(0) && self.mono() < spin_until {
            let count = self.wait(events, EpollTimeout::ZERO)?;
            if count > 0 || has_work(self) {
                return Ok(count);
            }
        }
        if !more {
            // The guest rings only a host that has announced its sleep, so check again afterwards.
            self.host.registers_mut().doze();
        }
        let wait = next.since(self.mono()).0.div_ceil(1000);
        let wait = if more || has_work(self) { 0 } else { wait };
        let timeout = EpollTimeout::try_from(wait).unwrap_or(EpollTimeout::MAX);
        let count = self.wait(events, timeout)?;
        self.host.registers_mut().wake();
        Ok(count)
    }

    fn wait(&self, events: &mut [EpollEvent], at_most: EpollTimeout) -> Result<usize, AgentError> {
        match self.net.epoll.wait(events, at_most) {
            Ok(count) => Ok(count),
            Err(Errno::EINTR) => Ok(0),
            Err(error) => Err(system("epoll")(error)),
        }
    }

    fn admit_frames(&mut self, log: &mut Log<'_>) {
        if !self.host.has_frames() {
            return;
        }
        let now = now(self.start);
        let turn = self.host.step(now, Input::Guest).expect("only a frame can be at fault");
        self.log_full(turn, log);
    }

    /// R8: notifies the host when its guest connects to the doorbell or disconnects.
    fn report_guest_presence(&mut self, now: Now) {
        let here = self.bell.guest.is_some();
        // Report at most one change per exchange period, in case the guest keeps reconnecting.
        if here != self.bell.attended && now.mono >= self.bell.quiet_until {
            self.bell.attended = here;
            self.bell.quiet_until = now.mono.plus(self.exchange);
            self.host.step(now, Input::AtDoorbell(here)).expect("only a frame can be at fault");
        }
    }

    fn read_peer(&mut self, token: u64, now: Now, log: &mut Log<'_>) -> Result<(), AgentError> {
        match self.net.read(token, now, &mut self.host, log) {
            Ok(turn) => self.log_full(turn, log),
            Err((peer, PeerFault::Rollback { theirs, ours })) => {
                let path = self.paths.read_file(self.me);
                return Err(AgentError::Rollback { peer, id: self.me, theirs, ours, path });
            }
            Err((_, PeerFault::Over { .. })) => return Err(self.retired_error()),
            Err((_, PeerFault::Malformed(_))) => {}
        }
        Ok(())
    }

    fn retired_error(&self) -> AgentError {
        AgentError::Over { id: self.me, folder: self.paths.registers(self.me) }
    }

    /// Applies name lookups. Rereads the other hosts' addresses and `retired.toml` (R6), which an
    /// operator may change at any time.
    fn refresh_servers(&mut self, now: Now, log: &mut Log<'_>) -> Result<(), AgentError> {
        if now.mono < self.retired_at {
            return Ok(());
        }
        let first = self.retired_at == Micros(0);
        self.retired_at = now.mono.plus(Micros::from_ms(RETIRED_POLL_MS));
        if has_changed(&self.paths.cluster_toml(), &mut self.cluster_stamp)
            && let Ok(cluster) = Cluster::load(&self.paths)
        {
            let hosts = self.net.config.hosts.iter_mut().zip(cluster.servers);
            hosts.filter(|(_, to)| to.id != self.me.0).for_each(|(host, to)| host.0 = to.trusted);
            self.names = names::look_up(self.net.config.hosts.iter().map(|host| host.0).collect());
        }
        for (id, found) in self.names.try_iter() {
            match found {
                Ok(address) => self.net.config.hosts[id.index()].0 = address,
                Err(why) => log(Level::Error, &why),
            }
        }
        let list = match Retired::load(&self.paths) {
            Ok(list) => list.retired,
            Err(error) => {
                log(Level::Error, &error.to_string());
                return Ok(());
            }
        };
        let n = self.host.registers().geometry().n;
        for RetiredServer { id, below } in list.into_iter().filter(|r| usize::from(r.id) < n) {
            let id = ServerId(id);
            if below > MAX_INCARNATION || below <= self.host.registers().floor(id) {
                continue;
            }
            self.host.step(now, Input::Floor(id, below)).map_err(|_| self.retired_error())?;
            if first || self.host.registers().floor(id) >= below {
                log(Level::Info, &format!("server {id} is retired; recovery does not wait for it"));
            }
        }
        Ok(())
    }

    /// R6: logs which hosts a recovery waits for, and when it is complete.
    fn log_recovery(&mut self, now: Micros, log: &mut Log<'_>) {
        let (me, waits) = (self.me, self.host.waits_for());
        let Some(hosts) = waits else {
            if self.waits_logged.take().is_some() {
                let held = self.host.registers().copied(me);
                let line = format!("host agent {me} has recovered: its stream has {held} records");
                log(Level::Info, &line);
                let lost_at = self.host.registers().header(read::LOST_AT);
                if std::mem::replace(&mut self.lost_at, lost_at) != lost_at {
                    log(Level::Error, MAY_BE_GONE);
                }
            }
            return;
        };
        let often = Micros::from_ms(RECOVERY_LOG_MS);
        if self.waits_logged.is_some_and(|(said, at)| said == hosts && now.since(at) < often) {
            return;
        }
        self.waits_logged = Some((hosts, now));
        let whom = waits_in_words(hosts);
        log(Level::Info, &format!("host agent {me} is recovering and waits for {whom}"));
    }

    /// R7: logs a full ring, since nothing else shows why the server stalls. It resumes by itself.
    fn log_full(&mut self, turn: Turn, log: &mut Log<'_>) {
        let Some(full @ StreamFull(writer)) = turn.full else { return };
        let (me, now) = (self.me, self.mono());
        if self.full_logged.is_some_and(|at| now.since(at) < Micros::from_ms(FULL_LOG_MS)) {
            return;
        }
        self.full_logged = Some(now);
        let next = self.host.registers().copied(writer).next();
        let what = if writer == me {
            format!("the guest's writes wait from record {next} on")
        } else {
            format!("copying from server {writer} waits from record {next} on")
        };
        log(Level::Info, &format!("host agent {me}: {full}; {what}, until the next checkpoint"));
    }

    /// Shuts down cleanly. Removes the doorbell socket, so that no guest waits on it.
    fn close(&mut self, read_file: &File) -> Result<(), AgentError> {
        // It may be gone already; the next start removes it anyway.
        let _ = std::fs::remove_file(self.paths.bell(self.me));
        let path = self.paths.read_file(self.me);
        files::close(self.host.registers(), read_file).map_err(AgentError::file(&path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_fills_its_bell_is_read_for_so_long_and_no_longer() {
        let folder = tempfile::tempdir().unwrap();
        let listener = bell::listen(&folder.path().join("bell")).unwrap();
        let (guest, mut other) = UnixStream::pair().unwrap();
        guest.set_nonblocking(true).unwrap();
        other.set_nonblocking(true).unwrap();
        let (attended, quiet_until) = (true, Micros(0));
        let mut bell = Bell { listener, guest: Some(guest), attended, quiet_until, rings: 0 };
        let rings = other.write(&[1; 3 * BELL_READS * BELL_BYTES]).unwrap();
        assert!(rings > BELL_READS * BELL_BYTES, "the socket takes {rings} bytes");
        bell.drain();
        let left = bell.guest.as_mut().unwrap().read(&mut [0; 3 * BELL_READS * BELL_BYTES]);
        assert_eq!(left.unwrap(), rings - BELL_READS * BELL_BYTES);
        // A disconnect is noticed once all of the guest's bytes are read.
        drop(other);
        bell.drain();
        assert!(bell.guest.is_none());
    }
}
