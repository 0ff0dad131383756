//! One attempt to connect to a server: a name lookup, a TCP connection, and the handshake in which
//! both ends prove that they have the key.
//!
//! A server may hang at any of these stages, by accident or on purpose. So each stage has a time
//! limit, and a [`Failure`] says how far the attempt came, for the user's error message. The
//! [`Dialer`] is a state machine that its owner polls, so one task can dial all servers. It returns
//! a [`Wire`] only after the server has authenticated.
//!
//! The other end is the server's *guest*, an untrusted process. It gets the key of each connection,
//! the *ticket*, from its trusted *host*. If the guest cannot authenticate, it may send a notice in
//! place of the handshake. Nothing authenticates such a notice.
//!
//! `docs/internals/protocol` has the rules that labels such as G8 name, and a glossary.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use protocol::tickets::{Handshake, NoHost, Opened, Progress};
use shared_registers::channel::{ChannelError, NONCE_BYTES, Party};
use shared_registers::crypto::MAC_BYTES;
use shared_registers::ticket::boot_time;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::Instant;

use super::Peer;
use super::wire::{Stream, Wire, WireError, os_error_text};
use crate::error::{HAS_NEW_KEYS, ServerAccount};
use crate::limits::{ACK_TIMEOUT, KEEPALIVE_IDLE, KEEPALIVE_INTERVAL};

/// The time limit for a name lookup, and again for connecting.
const DIAL: Duration = Duration::from_secs(5);
/// The time limit for the handshake. Its ticket may wait for several syncs of a slow disk.
const HANDSHAKE: Duration = Duration::from_secs(8);

type Task<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

enum Stage {
    Waiting,
    LookingUp,
    Dialing(Task<TcpStream>),
    Handshaking(Stream, Box<Handshake>),
}

/// Why an attempt failed.
pub(super) struct Failure {
    pub(super) problem: ServerAccount,
    /// The guest's notice that its host is down or stalled, if that came in place of a handshake.
    pub(super) no_host: Option<NoHost>,
    /// The signed plan of the guest's generation (its set of servers and keys), if that came in
    /// place of a handshake (G8).
    pub(super) plan: Option<Vec<u8>>,
}

impl From<ServerAccount> for Failure {
    fn from(problem: ServerAccount) -> Failure {
        Failure { problem, no_host: None, plan: None }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        ServerAccount::Unreachable(os_error_text(&error)).into()
    }
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Failure {
        Failure::from(match error {
            // The server sends the first MAC, so a failure means that the keys differ.
            WireError::Channel(ChannelError::BadMac) => ServerAccount::WrongKey,
            WireError::Channel(error) => ServerAccount::BadHandshake(error),
            WireError::Closed => ServerAccount::ClosedInHandshake,
            WireError::Io(why) => ServerAccount::Lost(why),
        })
    }
}

impl From<NoHost> for Failure {
    fn from(notice: NoHost) -> Failure {
        let state = if notice.still_ms == 0 { "not running" } else { "stalled" };
        let why = format!("its host agent is {state}; unverified");
        Failure { no_host: Some(notice), ..ServerAccount::Unreachable(why).into() }
    }
}

/// Makes one attempt at a time.
#[derive(Default)]
pub(super) struct Dialer {
    /// The attempt's stage, and when that ends.
    attempt: Option<(Stage, Instant)>,
    /// The running name lookup. It cannot be cancelled. After a time-out the next attempt waits for
    /// the same lookup, so at most one is running.
    lookup: Option<Task<Vec<SocketAddr>>>,
    /// The limits for connecting and for the handshake are doubled. Each time-out switches this:
    /// long attempts get through a slow path, and short ones soon find a server that is back.
    is_patient: bool,
}

impl Dialer {
    /// Begins an attempt at this time, unless one is under way.
    pub(super) fn start(&mut self, at: Instant) {
        self.attempt.get_or_insert((Stage::Waiting, at));
    }

    /// Begins an attempt at this time, in place of any other.
    pub(super) fn restart(&mut self, at: Instant) {
        self.attempt = Some((Stage::Waiting, at));
    }

    /// Ends the attempt, if there is one.
    pub(super) fn stop(&mut self) {
        self.attempt = None;
    }

    /// When the dialer must be polled even if its socket is idle. `None` without an attempt.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.attempt.as_ref().map(|(_, until)| *until)
    }

    /// Advances the attempt, if there is one. A result ends it.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        peer: &Peer,
    ) -> Poll<Result<Wire, Failure>> {
        let opened = ready!(self.advance(cx, now, peer));
        let attempt = self.attempt.take();
        let Opened { channel, expiry, .. } = *opened?;
        let Some((Stage::Handshaking(stream, _), _)) = attempt else {
            unreachable!("only a handshake opens a connection");
        };
        Poll::Ready(Ok(Wire { stream, channel, since: now, expiry }))
    }

    fn advance(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        peer: &Peer,
    ) -> Poll<Result<Box<Opened>, Failure>> {
        let Some((stage, until)) = &mut self.attempt else { return Poll::Pending };
        let factor = if self.is_patient { 2 } else { 1 };
        let problem = loop {
            match stage {
                Stage::Waiting if now < *until => return Poll::Pending,
                Stage::Waiting => (*stage, *until) = (Stage::LookingUp, now + DIAL),
                Stage::LookingUp => {
                    let lookup = || Box::pin(look_up(peer.address.clone())) as Task<_>;
                    let found = match self.lookup.get_or_insert_with(lookup).as_mut().poll(cx) {
                        Poll::Ready(found) => found,
                        Poll::Pending if now < *until => return Poll::Pending,
                        Poll::Pending => break lookup_failed(&peer.address, "no answer yet"),
                    };
                    self.lookup = None;
                    let found =
                        found.map_err(|why| lookup_failed(&peer.address, &os_error_text(&why)))?;
                    *stage = Stage::Dialing(Box::pin(dial(found)));
                    *until = now + factor * DIAL;
                }
                Stage::Dialing(socket) => match socket.as_mut().poll(cx) {
                    Poll::Ready(socket) => {
                        *stage = start_handshake(peer, socket?)?;
                        *until = now + factor * HANDSHAKE;
                    }
                    Poll::Pending if now < *until => return Poll::Pending,
                    Poll::Pending => break ServerAccount::Unreachable("no answer".to_owned()),
                },
                Stage::Handshaking(..) if now >= *until => break ServerAccount::SilentInHandshake,
                Stage::Handshaking(stream, handshake) => {
                    return poll_handshake(cx, stream, handshake, peer);
                }
            }
        };
        // Only a time-out leaves the loop by `break`. Other failures have returned already.
        self.is_patient = !self.is_patient;
        Poll::Ready(Err(problem.into()))
    }
}

fn start_handshake(peer: &Peer, socket: TcpStream) -> io::Result<Stage> {
    socket.set_nodelay(true)?;
    enable_keepalive(&socket)?;
    // The connection's lifetime counts from the drawing of the nonce, so a server cannot extend it
    // by delaying the handshake (E3).
    let (mut nonce, drawn) = ([0; NONCE_BYTES], boot_time());
    getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
    let (mut out, guest) = (Vec::new(), Party::Guest(peer.server));
    let handshake = Handshake::dial(peer.endpoint, guest, (nonce, drawn), &mut out);
    Ok(Stage::Handshaking(Stream::new(socket, out), Box::new(handshake)))
}

/// Advances the handshake. On success, the client's confirmation stays queued in the stream, and
/// leaves with the first messages.
fn poll_handshake(
    cx: &mut Context<'_>,
    stream: &mut Stream,
    handshake: &mut Handshake,
    peer: &Peer,
) -> Poll<Result<Box<Opened>, Failure>> {
    stream.flush(cx);
    loop {
        // Read no more than the handshake wants, because any further bytes belong to frames.
        let mut bytes = vec![0; handshake.wanted()];
        let count = ready!(stream.poll_read(cx, &mut bytes))?;
        let mut progress = handshake.receive(&bytes[..count]);
        if let Ok(Progress::NeedsKey(_)) = progress {
            progress = handshake.use_lasting_key(&peer.key, &mut stream.out);
        }
        match progress {
            Ok(Progress::Open(opened)) => return Poll::Ready(Ok(opened)),
            Ok(Progress::NoHost(notice)) => return Poll::Ready(Err(notice.into())),
            Ok(Progress::Moved(plan)) => {
                let problem = ServerAccount::Unreachable(HAS_NEW_KEYS.to_owned());
                return Poll::Ready(Err(Failure { plan: Some(plan), ..problem.into() }));
            }
            Ok(_) => {}
            Err(error) => {
                // Send a proof that is wrong on purpose. If the client just left, the server could
                // not tell a wrong key from a time-out.
                stream.out.extend_from_slice(&[0; MAC_BYTES]);
                stream.flush(cx);
                return Poll::Ready(Err(WireError::from(error).into()));
            }
        }
    }
}

/// Resolves `HOST:PORT`. An IP address needs no query.
async fn look_up(address: String) -> io::Result<Vec<SocketAddr>> {
    Ok(lookup_host(address).await?.collect())
}

/// Connects to the first address that answers.
async fn dial(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    TcpStream::connect(&addresses[..]).await
}

/// Describes a failed name lookup, with the operating system's error text.
fn lookup_failed(address: &str, why: &str) -> ServerAccount {
    let (host, _) = address.rsplit_once(':').unwrap_or((address, ""));
    let why = why.trim_start_matches("failed to lookup address information: ");
    ServerAccount::Unreachable(format!("cannot look up its name {host}: {why}"))
}

/// Detects a server that disappears without closing the connection. Otherwise a client that only
/// reads would wait forever, and one that writes would wait for 15 minutes.
fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let ask = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&ask)?;
    socket.set_tcp_user_timeout(Some(ACK_TIMEOUT))
}
