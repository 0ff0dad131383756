//! Thin wrappers around non-blocking sockets and epoll. They give the event loop readiness events
//! by token, and limit the bytes that it reads per turn.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;

use guard::opener::Request;
use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{setsockopt, sockopt};
use relay::Inside;
use ring::rand::{SecureRandom, SystemRandom};
use shared_registers::channel::NONCE_BYTES;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::ticket::boot_time;

use crate::limits::{
    EVENTS_PER_TURN, FORWARD_STALLED_MS, GONE_MS, PROBE_AFTER_S, PROBE_EVERY_S, READ_BYTES_PER_TURN,
};
use crate::supply::Supply;

/// Identifies the source of an event. Connection tokens are never reused, so an event for a closed
/// connection is harmless.
pub(crate) type Token = u64;
/// The payload address.
pub(crate) const LISTENER: Token = 0;
/// The descriptor that ends the process.
pub(crate) const STOP: Token = 1;
/// The host agent's doorbell.
pub(crate) const BELL: Token = 2;
/// The store has finished writing a snapshot.
pub(crate) const STORE: Token = 3;
const PEERS: Token = 16;
/// The first token of an accepted connection.
pub(crate) const FIRST_CONNECTION: Token = 1024;

/// The token of the link that this guest dials to `peer`.
pub(crate) fn peer_token(peer: ServerId) -> Token {
    PEERS + u64::from(peer.0)
}

/// The peer whose token this is.
pub(crate) fn token_peer(token: Token) -> Option<ServerId> {
    let server = token.checked_sub(PEERS).filter(|_| token < FIRST_CONNECTION)?;
    Some(ServerId(server as u16))
}

/// Level-triggered epoll.
pub(crate) struct Poll {
    epoll: Epoll,
    events: Vec<EpollEvent>,
}

impl Poll {
    pub(crate) fn new() -> io::Result<Poll> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        Ok(Poll { epoll, events: vec![EpollEvent::empty(); EVENTS_PER_TURN] })
    }

    /// Starts to watch a descriptor. Closing it ends that.
    pub(crate) fn watch(&self, fd: impl AsFd, token: Token, flags: EpollFlags) -> io::Result<()> {
        Ok(self.epoll.add(fd, EpollEvent::new(flags, token))?)
    }

    /// Changes the events to watch for.
    pub(crate) fn change(&self, fd: impl AsFd, token: Token, flags: EpollFlags) -> io::Result<()> {
        Ok(self.epoll.modify(fd, &mut EpollEvent::new(flags, token))?)
    }

    /// Sleeps until a descriptor is ready or `at_most` has passed, rounded up to milliseconds.
    /// Appends the events to `ready`.
    pub(crate) fn wait(
        &mut self,
        at_most: Micros,
        ready: &mut Vec<(Token, EpollFlags)>,
    ) -> io::Result<()> {
        let ms = u16::try_from(at_most.0.div_ceil(1000)).unwrap_or(u16::MAX);
        match self.epoll.wait(&mut self.events, EpollTimeout::from(ms)) {
            Ok(count) => ready.extend(self.events[..count].iter().map(|e| (e.data(), e.events()))),
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

/// The guest's payload address.
pub(crate) enum Listener {
    Tcp(TcpListener),
    /// Its streams are Unix sockets (X3).
    Relayed(Rc<Inside>),
}

impl Listener {
    pub(crate) fn try_clone(&self) -> io::Result<Listener> {
        match self {
            Listener::Tcp(listener) => listener.try_clone().map(Listener::Tcp),
            Listener::Relayed(relay) => Ok(Listener::Relayed(relay.clone())),
        }
    }

    pub(crate) fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Listener::Tcp(listener) => listener.accept(),
            Listener::Relayed(relay) => {
                relay.accept().map(|(socket, from)| (socket.into(), (from, 0).into()))
            }
        }
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Listener::Tcp(listener) => listener.as_fd(),
            Listener::Relayed(relay) => relay.as_fd(),
        }
    }
}

/// A TCP stream with a read budget per turn, so that a flooding peer cannot starve the others.
pub(crate) struct Socket {
    stream: TcpStream,
    allowance: Cell<usize>,
}

impl Socket {
    /// Makes the stream non-blocking, and sets time-outs that detect a vanished peer. By default
    /// the system would wait for hours.
    pub(crate) fn new(stream: TcpStream) -> io::Result<Socket> {
        Socket::with_patience(stream, GONE_MS)
    }

    fn with_patience(stream: TcpStream, ms: u32) -> io::Result<Socket> {
        stream.set_nonblocking(true)?;
        let tuned = setsockopt(&stream, sockopt::TcpNoDelay, &true)
            .and_then(|()| setsockopt(&stream, sockopt::KeepAlive, &true))
            .and_then(|()| setsockopt(&stream, sockopt::TcpKeepIdle, &PROBE_AFTER_S))
            .and_then(|()| setsockopt(&stream, sockopt::TcpKeepInterval, &PROBE_EVERY_S))
            .and_then(|()| setsockopt(&stream, sockopt::TcpUserTimeout, &ms));
        match tuned {
            // A Unix socket leads to the relay, which does this on the real one (X4).
            Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(Socket { stream, allowance: Cell::new(0) }),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Resets the read budget for a new turn.
    pub(crate) fn reset_budget(&self) {
        self.allowance.set(READ_BYTES_PER_TURN);
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Read for Socket {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        let left = self.allowance.get();
        if left == 0 {
            return Err(ErrorKind::WouldBlock.into());
        }
        let len = to.len().min(left);
        let count = self.stream.read(&mut to[..len])?;
        self.allowance.set(left - count);
        Ok(count)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Begins to connect, without waiting. Until it is done the socket neither reads nor writes; if it
/// fails, both fail.
pub(crate) fn dial(supply: &Supply, peer: ServerId) -> io::Result<Socket> {
    Socket::with_patience(supply.descriptor(Request::Link(peer))?, FORWARD_STALLED_MS)
}

/// Fresh random bytes for a handshake, and the time from which its ticket lasts (E3).
pub(crate) fn nonce() -> io::Result<([u8; NONCE_BYTES], Micros)> {
    let (mut nonce, now) = ([0; NONCE_BYTES], boot_time());
    SystemRandom::new().fill(&mut nonce).map_err(|_| io::Error::other("no random bytes"))?;
    Ok((nonce, now))
}
