//! The trusted network: one authenticated TCP link to every other host (a *peer*), over which the
//! [`Host`]s replicate their records. Guests and clients take no part in it.
//!
//! No frame reaches the host before the other end has proved its link key, and a peer has at most
//! one link. A broken link is dialed again with exponential backoff. Nothing is resent here: on a
//! new link, the hosts tell each other what they have.
//!
//! The host with the higher id dials. An accepted connection is a *stranger* until its handshake is
//! complete. Strangers are limited in number and time. Nothing here blocks: a pending connection is
//! a link whose socket is not yet writable.
//!
//! `docs/internals/protocol` has the rules that labels such as R12 name, and a glossary.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, sockopt};
use shared_registers::channel::{Channel, Event, NONCE_BYTES};
use shared_registers::crypto::{ClusterId, MacKey};
use shared_registers::host_side::Counter;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::link::{Link, LinkError, Party};
use shared_registers::words::MappedReadOnly;

use crate::host::{Host, Input, Now, PeerFault, Turn};
use crate::limits::{
    HANDSHAKE_MS, KEEPALIVE_S, MAX_ACCEPTS_PER_TURN, MAX_STRANGERS, READ_BYTES, REDIAL_MAX_MS,
    REDIAL_MIN_MS, REFUSAL_LOG_MS,
};
use crate::peers::NOTICE;
use crate::silence::Silence;
use crate::timed::TimedFile;

/// The host over mapped files.
pub(crate) type MappedHost = Host<TimedFile, MappedReadOnly>;
/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Information only.
    Info,
    /// The operator must act.
    Error,
}

/// Where log lines go.
pub(crate) type Log<'a> = dyn FnMut(Level, &str) + 'a;

/// Connections' tokens in the event loop begin here.
pub(crate) const FIRST_TOKEN: u64 = 16;

/// Each nonce begins with this. Without it, a host of release 0.7.0 would take this host for one
/// that cannot compare histories, and send it no marked records (R12, Y9).
const COMPARES: [u8; 4] = *b"R12\0";

/// The configuration of a [`Net`].
pub(crate) struct NetConfig {
    pub(crate) me: ServerId,
    pub(crate) cluster: ClusterId,
    /// The longest frame.
    pub(crate) max_frame: usize,
    /// A link is closed after this much silence.
    pub(crate) dead: Micros,
    /// Per server: where its host listens, and the link key with it (none with oneself).
    pub(crate) hosts: Vec<(SocketAddr, Option<MacKey>)>,
}

/// A connection.
struct Conn {
    link: Link<TcpStream>,
    /// The other end, once it has proved who it is.
    peer: Option<ServerId>,
    /// The peer, if this host dialed it.
    dialed: Option<ServerId>,
    /// When the connection is closed, unless the handshake completes or data arrives.
    deadline: Micros,
    /// When that deadline was set.
    heard: Micros,
    /// The allowance for a slow peer. It is added to the deadline once, if TCP has connected by
    /// then (R8).
    extra_time: Option<Micros>,
    /// Whether the event loop waits for room in the socket.
    writing: bool,
    /// The number of the last notice that was sent.
    noticed: u64,
}

/// What is known of another host.
#[derive(Clone)]
struct Remote {
    /// The token of the connection that is the link to this host.
    up: Option<u64>,
    /// Whether there is a connection that this host dialed.
    dialed: bool,
    redial_at: Micros,
    backoff: Micros,
    silence: Silence,
}

/// Rate-limits log lines about refused connections, which tend to come in bulk.
#[derive(Default)]
struct Refusals {
    logged: Option<Micros>,
    unlogged: u64,
}

/// All connections on the trusted network.
pub(crate) struct Net {
    pub(crate) config: NetConfig,
    pub(crate) epoll: Epoll,
    /// The number and the bytes of this host's notice, which tells the peers the versions of its
    /// client keys (K2). Number 0 is never sent.
    pub(crate) notice: (u64, Vec<u8>),
    /// What is still to be written to the read file, by slot: each peer's notice, and in the last
    /// slot this host's client table (K2).
    pub(crate) for_guest: BTreeMap<usize, Vec<u8>>,
    listener: TcpListener,
    remotes: Vec<Remote>,
    conns: BTreeMap<u64, Conn>,
    next_token: u64,
    refusals: Refusals,
    scratch: Vec<u8>,
    frame: Vec<u8>,
}

impl Net {
    /// Accepts connections on `listener` only. The epoll event `token` signals a new connection.
    pub(crate) fn new(config: NetConfig, listener: TcpListener, token: u64) -> io::Result<Net> {
        listener.set_nonblocking(true)?;
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        epoll.add(&listener, EpollEvent::new(EpollFlags::EPOLLIN, token))?;
        let backoff = Micros::from_ms(REDIAL_MIN_MS);
        let silence = Silence::default();
        let remote = Remote { up: None, dialed: false, redial_at: Micros(0), backoff, silence };
        Ok(Net {
            remotes: vec![remote; config.hosts.len()],
            config,
            epoll,
            notice: (0, Vec::new()),
            for_guest: BTreeMap::new(),
            listener,
            conns: BTreeMap::new(),
            next_token: FIRST_TOKEN,
            refusals: Refusals::default(),
            scratch: vec![0; READ_BYTES],
            frame: Vec::new(),
        })
    }

    /// The time of the next timeout or redial.
    pub(crate) fn next_deadline(&self) -> Micros {
        let deadlines = self.conns.values().map(|conn| conn.deadline);
        let dials = self.undialed().map(|to| self.remotes[to.index()].redial_at);
        deadlines.chain(dials).min().unwrap_or(Micros(u64::MAX))
    }

    /// The hosts that have a link, one bit each.
    pub(crate) fn linked(&self) -> u64 {
        self.remotes
            .iter()
            .rev()
            .fold(0, |hosts, remote| hosts << 1 | u64::from(remote.up.is_some()))
    }

    /// The hosts that this one must dial and has no connection to.
    fn undialed(&self) -> impl Iterator<Item = ServerId> + '_ {
        ServerId::all(self.config.me.index()).filter(|to| !self.remotes[to.index()].dialed)
    }

    /// Dials the hosts whose backoff has expired.
    pub(crate) fn dial(&mut self, now: Micros) {
        let due = |to: &ServerId| self.remotes[to.index()].redial_at <= now;
        for to in self.undialed().filter(due).collect::<Vec<_>>() {
            self.remotes[to.index()].dialed = true;
            if self.dial_one(to, now).is_err() {
                self.redial(to, now);
            }
        }
    }

    fn dial_one(&mut self, to: ServerId, now: Micros) -> io::Result<()> {
        let key = self.config.hosts[to.index()].1.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let socket = self.connect_to(to)?;
        let parties = (Party::Host(self.config.me), Party::Host(to));
        let mut hello = Vec::new();
        let nonce = nonce()?;
        let NetConfig { cluster, max_frame, .. } = self.config;
        let channel = Channel::dial(parties, key, cluster, nonce, max_frame, &mut hello);
        self.add(Link::new(socket, channel, hello), Some(to), now)
    }

    /// Begins a TCP connection to a peer's port.
    pub(crate) fn connect_to(&self, to: ServerId) -> io::Result<TcpStream> {
        let (from, _) = self.config.hosts[self.config.me.index()];
        let (address, _) = self.config.hosts[to.index()];
        connect(SocketAddr::new(from.ip(), 0), address)
    }

    /// Schedules the next dial after a connection failed or closed, with exponential backoff.
    fn redial(&mut self, to: ServerId, now: Micros) {
        let remote = &mut self.remotes[to.index()];
        remote.dialed = false;
        remote.redial_at = now.plus(remote.backoff);
        remote.backoff = Micros(remote.backoff.0 * 2).min(Micros::from_ms(REDIAL_MAX_MS));
    }

    /// Accepts pending connections, as strangers.
    pub(crate) fn accept(&mut self, now: Micros) {
        for _ in 0..MAX_ACCEPTS_PER_TURN {
            // No connection is pending, or a resource is short and the event will repeat.
            let Ok((socket, _)) = self.listener.accept() else { return };
            // This may be the probe of a starting host, which admits nothing until it has been
            // dialed (R13). So no dial waits for its backoff.
            self.remotes.iter_mut().for_each(|remote| remote.redial_at = now);
            // Tokens only grow, so the first stranger is the oldest. It gives way, so that idle
            // connections cannot keep a real peer out.
            let mut strangers = self.conns.iter().filter(|(_, conn)| conn.is_stranger());
            let oldest = strangers.next().map(|(token, _)| *token);
            if let Some(oldest) = oldest.filter(|_| strangers.count() + 1 >= MAX_STRANGERS) {
                self.conns.remove(&oldest);
            }
            let NetConfig { me, cluster, max_frame, .. } = self.config;
            let Ok(nonce) = nonce() else { return };
            let channel = Channel::accept(Party::Host(me), cluster, nonce, max_frame);
            if socket.set_nonblocking(true).is_ok() {
                // A connection that cannot be watched is closed by being dropped.
                let _ = self.add(Link::new(socket, channel, Vec::new()), None, now);
            }
        }
    }

    fn add(
        &mut self,
        link: Link<TcpStream>,
        dialed: Option<ServerId>,
        now: Micros,
    ) -> io::Result<()> {
        link.socket().set_nodelay(true)?;
        let token = self.next_token;
        self.next_token += 1;
        self.epoll.add(link.socket(), EpollEvent::new(EpollFlags::EPOLLIN, token))?;
        let allowance = |remote: &Remote| remote.silence.allowance(now);
        let extra_time = match dialed {
            Some(peer) => Some(allowance(&self.remotes[peer.index()])),
            // A stranger could be any peer, so it gets the longest allowance.
            None => self.remotes.iter().map(allowance).max(),
        };
        let conn = Conn {
            link,
            peer: None,
            dialed,
            deadline: now.plus(Micros::from_ms(HANDSHAKE_MS)),
            heard: now,
            extra_time,
            writing: false,
            noticed: 0,
        };
        self.conns.insert(token, conn);
        Ok(())
    }

    /// Reads from a connection and passes the frames to the host. Returns what the host reports.
    /// Fails only if the host must stop.
    pub(crate) fn read(
        &mut self,
        token: u64,
        now: Now,
        host: &mut MappedHost,
        log: &mut Log<'_>,
    ) -> Result<Turn, PeerFault> {
        // An earlier event of the same wait may have closed this connection.
        let Some(conn) = self.conns.get_mut(&token) else { return Ok(Turn::default()) };
        // Only hosts with a higher id dial this one.
        let keys = |party| match party {
            Party::Host(id) if id > self.config.me => self.config.hosts.get(id.index())?.1.clone(),
            _ => None,
        };
        let mut peer = conn.peer;
        let mut turn = Turn::default();
        let mut fault = None;
        let read = conn.link.read(&mut self.scratch, &keys, |event| {
            let input = match (event, peer) {
                (Event::Established(Party::Host(id)), _) => {
                    peer = Some(id);
                    Input::PeerUp(id)
                }
                // A notice is only passed on to the guest, so the state machine never sees it.
                (Event::Frame([NOTICE, notice @ ..]), Some(id)) => {
                    return drop(self.for_guest.insert(id.index(), notice.to_vec()));
                }
                (Event::Frame(bytes), Some(id)) if fault.is_none() => Input::PeerFrame(id, bytes),
                _ => return,
            };
            match host.step(now, input) {
                Ok(new) => turn.full = turn.full.or(new.full),
                Err(error) => fault = Some(error),
            }
        });
        let received = read.as_ref().map_or(0, |bytes| *bytes as u64);
        host.registers().count(Counter::LinkBytesReceived, received);
        if conn.peer.is_none()
            && let Some(id) = peer
        {
            conn.peer = Some(id);
            let remote = &mut self.remotes[id.index()];
            remote.backoff = Micros::from_ms(REDIAL_MIN_MS);
            // A peer dials again only if it has lost the older connection. That one is dropped
            // without `PeerDown`, because the host already takes the newer one for the link.
            if let Some(older) = remote.up.replace(token) {
                self.conns.remove(&older);
            }
            log(Level::Info, &format!("link to host {id} up"));
        }
        match (fault, read, peer) {
            // This fault is about this host's own files, so closing the link cures nothing.
            (Some(fault @ PeerFault::Over { .. }), ..) => return Err(fault),
            (Some(fault), ..) => {
                self.log_refusal(token, &fault.to_string(), now, log);
                self.close(token, &fault.to_string(), now, host, log);
            }
            (None, Err(error), _) => {
                if let LinkError::Channel(_) = error {
                    host.registers().count(Counter::LinkRefused, 1);
                    self.log_refusal(token, &error.to_string(), now, log);
                }
                self.close(token, &error.to_string(), now, host, log);
            }
            (None, Ok(_), peer) => self.extend_deadline(token, peer, now.mono),
        }
        Ok(turn)
    }

    /// Extends the deadline of an authenticated link that received data.
    fn extend_deadline(&mut self, token: u64, peer: Option<ServerId>, now: Micros) {
        if let Some(peer) = peer
            && let Some(conn) = self.conns.get_mut(&token)
        {
            let silence = &mut self.remotes[peer.index()].silence;
            silence.note(now, now.since(conn.heard));
            conn.heard = now;
            conn.deadline = now.plus(self.config.dead);
            conn.extra_time = Some(silence.allowance(now));
        }
    }

    /// Sends what the host owes its peers, as far as links and sockets have room. Returns whether
    /// there may be more for a socket that has room.
    pub(crate) fn send(&mut self, now: Now, host: &mut MappedHost, log: &mut Log<'_>) -> bool {
        let mut more = false;
        let mut over = Vec::new();
        for (token, conn) in &mut self.conns {
            let mut sent = true;
            while let Some(peer) = conn.peer.filter(|_| sent && conn.link.has_room()) {
                // A notice that this connection has not carried yet goes before all records.
                if std::mem::replace(&mut conn.noticed, self.notice.0) != self.notice.0 {
                    self.frame = [&[NOTICE], &self.notice.1[..]].concat();
                } else if !host.next_frame(peer, &mut self.frame) {
                    break;
                }
                sent = conn.link.send(|out| out.extend_from_slice(&self.frame));
            }
            let filled = !conn.link.has_room();
            match conn.link.flush() {
                Ok(bytes) if sent => {
                    host.registers().count(Counter::LinkBytesSent, bytes as u64);
                }
                Ok(_) => over.push((*token, "a frame exceeded the length limit".to_owned())),
                Err(error) => over.push((*token, error.to_string())),
            }
            more |= filled && conn.link.has_room();
            // Ask for `EPOLLOUT` only while bytes wait. An idle socket is always writable, and
            // would keep the loop awake.
            if conn.writing != conn.link.wants_write() {
                conn.writing = !conn.writing;
                let out = if conn.writing { EpollFlags::EPOLLOUT } else { EpollFlags::empty() };
                let mut event = EpollEvent::new(EpollFlags::EPOLLIN | out, *token);
                if let Err(error) = self.epoll.modify(conn.link.socket(), &mut event) {
                    over.push((*token, error.to_string()));
                }
            }
        }
        for (token, why) in over {
            self.close(token, &why, now, host, log);
        }
        more
    }

    /// Sends a proposal ahead of its sync, on each link that has nothing else to send (Y1).
    pub(crate) fn send_ahead(&mut self, host: &mut MappedHost) {
        let Some(frame) = host.take_ahead() else { return };
        for Conn { peer, link, .. } in self.conns.values_mut() {
            if peer.is_some_and(|peer| host.takes_ahead(peer))
                && !link.wants_write()
                && link.send(|out| out.extend_from_slice(&frame))
            {
                // A broken link fails again in `send`, which closes it.
                let bytes = link.flush().unwrap_or(0);
                host.registers().count(Counter::LinkBytesSent, bytes as u64);
            }
        }
    }

    /// Closes what is past its deadline. An unfinished handshake is no refusal: a pause of either
    /// host or a lost packet causes one too.
    pub(crate) fn expire(&mut self, now: Now, host: &mut MappedHost, log: &mut Log<'_>) {
        let due = |(token, conn): (&u64, &mut Conn)| conn.expires(now.mono).then_some(*token);
        for token in self.conns.iter_mut().filter_map(due).collect::<Vec<_>>() {
            self.note_timeout(token, now.mono);
            self.close(token, "timed out waiting for data", now, host, log);
        }
    }

    /// Gives the peer more time on its next connection, because its disk may be slow (R8). A dial
    /// that TCP has not completed does not count, because a longer wait would only delay the next
    /// dial.
    fn note_timeout(&mut self, token: u64, now: Micros) {
        let conn = &self.conns[&token];
        let Ok(address) = conn.link.socket().peer_addr() else { return };
        // A stranger has not said who it is, so its address is the best guess.
        let by_address =
            || self.config.hosts.iter().rposition(|(host, _)| host.ip() == address.ip());
        if let Some(peer) = conn.peer.or(conn.dialed).map(ServerId::index).or_else(by_address) {
            self.remotes[peer].silence.note(now, now.since(conn.heard));
        }
    }

    fn close(&mut self, token: u64, why: &str, now: Now, host: &mut MappedHost, log: &mut Log<'_>) {
        let Some(conn) = self.conns.remove(&token) else { return };
        if let Some(peer) = conn.peer {
            self.remotes[peer.index()].up = None;
            host.step(now, Input::PeerDown(peer)).expect("only a frame can be at fault");
            log(Level::Info, &format!("link to host {peer} down: {why}"));
        }
        if let Some(to) = conn.dialed {
            self.redial(to, now.mono);
        }
    }

    /// Logs a refusal, unless one was logged just now.
    fn log_refusal(&mut self, token: u64, why: &str, now: Now, log: &mut Log<'_>) {
        let Refusals { logged, unlogged } = &mut self.refusals;
        if logged.is_some_and(|at| now.mono.since(at) < Micros::from_ms(REFUSAL_LOG_MS)) {
            *unlogged += 1;
            return;
        }
        let from = self.conns.get(&token).and_then(|conn| conn.link.socket().peer_addr().ok());
        let from = from.map_or("an unknown address".to_owned(), |address| address.to_string());
        let others = match std::mem::take(unlogged) {
            0 => String::new(),
            count => format!(" ({count} more since the last such line)"),
        };
        *logged = Some(now.mono);
        log(Level::Info, &format!("refused {from} on the trusted network: {why}{others}"));
    }
}

impl Conn {
    fn is_stranger(&self) -> bool {
        self.peer.is_none() && self.dialed.is_none()
    }

    /// Whether the connection has timed out, after using its extra time. TCP repeats an unanswered
    /// dial ever more rarely, so such a dial gets none: a fresh one connects sooner.
    fn expires(&mut self, now: Micros) -> bool {
        if self.deadline <= now && self.link.socket().peer_addr().is_ok() {
            self.deadline = self.deadline.plus(self.extra_time.take().unwrap_or_default());
        }
        self.deadline <= now
    }
}

/// Begins to connect, without waiting for it.
fn connect(from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let family = if to.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let socket = socket::socket(family, SockType::Stream, flags, None)?;
    // A dialer sends nothing after its hello, and would not notice that the peer has rebooted.
    socket::setsockopt(&socket, sockopt::KeepAlive, &true)?;
    socket::setsockopt(&socket, sockopt::TcpKeepIdle, &KEEPALIVE_S)?;
    socket::setsockopt(&socket, sockopt::TcpKeepInterval, &KEEPALIVE_S)?;
    // Outgoing connections also use only the trusted address.
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(from))?;
    match socket::connect(socket.as_raw_fd(), &SockaddrStorage::from(to)) {
        Ok(()) | Err(Errno::EINPROGRESS) => Ok(socket.into()),
        Err(error) => Err(error.into()),
    }
}

fn nonce() -> io::Result<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce).map_err(io::Error::other)?;
    nonce[..COMPARES.len()].copy_from_slice(&COMPARES);
    Ok(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r13_an_accepted_connection_ends_the_backoff_of_all_dials() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let config = NetConfig {
            me: ServerId(2),
            cluster: ClusterId([0; 32]),
            max_frame: 100,
            dead: Micros(1),
            hosts: vec![(address, None); 3],
        };
        let mut net = Net::new(config, listener, 0).unwrap();
        // Without keys, each dial fails before it connects.
        net.dial(Micros(0));
        assert_eq!(net.next_deadline(), Micros::from_ms(REDIAL_MIN_MS));
        let _probe = TcpStream::connect(address).unwrap();
        net.epoll.wait(&mut [EpollEvent::empty()], 30_000_u16).unwrap();
        net.accept(Micros(1));
        assert_eq!(net.next_deadline(), Micros(1));
    }
}
