//! The connection to one server: it connects, authenticates, and reconnects after a failure.
//!
//! Messages for the server go in. [`Incoming`] events come out.
//!
//! One task owns and polls all connections, so one wake-up handles input from several servers. That
//! task also runs the timers: see [`Connection::next_deadline`].

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use protocol::ignored::Ignored;
use protocol::messages::{self, ServerFrame, ToClient, ToServer};
use protocol::news::News;
use shared_registers::channel::{Channel, ChannelError, Event, NONCE_BYTES, Party};
use shared_registers::crypto::{ClusterId, MAC_BYTES, MacKey};
use shared_registers::limits::LINK_SEND_BYTES;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::Instant;

use crate::error::ServerAccount;
use crate::limits::{
    ACK_TIMEOUT, FLOOD_PAUSE, FLOOD_WINDOW, KEEPALIVE_IDLE, KEEPALIVE_INTERVAL, MAX_QUEUED_BYTES,
    USELESS_BYTES, USELESS_MESSAGE_BYTES,
};

/// The delay before the second attempt. It doubles with each further attempt.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// The longest delay. A connection that stays open this long resets the delay.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The time limit for a name lookup, and again for connecting plus the handshake.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// How to reach a server.
pub(crate) struct Peer {
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// The local party and the remote party.
    pub(crate) parties: (Party, Party),
    /// The key that they share.
    pub(crate) key: MacKey,
    pub(crate) cluster: ClusterId,
    pub(crate) max_frame_bytes: usize,
}

/// An event on a connection.
pub(crate) enum Incoming {
    /// The server has authenticated.
    Open,
    /// A message, and the size of its frame in bytes.
    Message(ToClient, usize),
    /// News, and the size of its frame in bytes.
    News(News, usize),
    /// The server refuses a subscription. Holds the size of the frame in bytes.
    Private(usize),
    /// A frame that cannot be decoded, with its size in bytes.
    Garbage(usize),
    /// The connection was lost or could not be made; [`Connection::problem`] says why.
    Lost,
}

type Task<T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send>>;

enum Stage {
    Waiting { until: Instant },
    LookingUp { until: Instant },
    Dialing { stream: Task<TcpStream>, until: Instant },
    Handshaking { wire: Wire, until: Instant },
    Open { wire: Wire, since: Instant },
}

struct Wire {
    stream: TcpStream,
    channel: Channel,
    out: Vec<u8>,
    sent: usize,
    /// Writing failed.
    broken: Option<String>,
}

pub(crate) struct Connection {
    peer: Peer,
    stage: Stage,
    /// The running name lookup. It cannot be cancelled. After a time-out the next attempt waits for
    /// the same lookup, so at most one is running.
    lookup: Option<Task<Vec<SocketAddr>>>,
    backoff: Duration,
    problem: ServerAccount,
    /// The server has authenticated at least once, and has not withdrawn the key since.
    proven: bool,
    flood_limiter: FloodLimiter,
    /// Counts of the server's frames that were ignored at this layer.
    pub(crate) ignored: Ignored,
}

/// Counts the useless bytes that a server sent recently. Above a limit the client pauses reading,
/// so further data queues at the server.
#[derive(Default)]
struct FloodLimiter {
    since: Option<Instant>,
    bytes: usize,
    paused_until: Option<Instant>,
}

impl FloodLimiter {
    /// Counts a useless frame of size `bytes`. Returns whether this exceeds the limit.
    fn count(&mut self, now: Instant, bytes: usize) -> bool {
        if self.since.is_none_or(|since| now - since >= FLOOD_WINDOW) {
            (self.since, self.bytes) = (Some(now), 0);
        }
        self.bytes += USELESS_MESSAGE_BYTES + bytes;
        let out = self.bytes > USELESS_BYTES;
        if out {
            *self =
                FloodLimiter { paused_until: Some(now + FLOOD_PAUSE), ..FloodLimiter::default() };
        }
        out
    }

    fn is_paused(&mut self, now: Instant) -> bool {
        self.paused_until = self.paused_until.filter(|until| now < *until);
        self.paused_until.is_some()
    }
}

impl Connection {
    /// A connection that dials when it is first polled.
    pub(crate) fn new(peer: Peer) -> Connection {
        Connection {
            peer,
            stage: Stage::Waiting { until: Instant::now() },
            lookup: None,
            backoff: MIN_BACKOFF,
            problem: ServerAccount::NotReached,
            proven: false,
            flood_limiter: FloodLimiter::default(),
            ignored: Ignored::default(),
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.peer.address
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Open { .. })
    }

    /// Whether the server holds a different key. This is false once the server has authenticated: a
    /// later bad MAC means that the frame was altered in transit.
    pub(crate) fn has_wrong_key(&self) -> bool {
        !self.proven && !self.is_open() && self.problem == ServerAccount::WrongKey
    }

    /// Why the connection is not open.
    pub(crate) fn problem(&self) -> &ServerAccount {
        &self.problem
    }

    /// When the connection must be polled even if its socket is idle.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match &self.stage {
            Stage::Waiting { until }
            | Stage::LookingUp { until }
            | Stage::Dialing { until, .. }
            | Stage::Handshaking { until, .. } => Some(*until),
            Stage::Open { .. } => self.flood_limiter.paused_until,
        }
    }

    /// Counts the last frame, of size `bytes`, as useless.
    pub(crate) fn count_useless(&mut self, now: Instant, bytes: usize) {
        if self.flood_limiter.count(now, bytes) {
            self.ignored.floods += 1;
            tracing::debug!(address = %self.peer.address, "server is flooding; pausing reads");
        }
    }

    /// Advances the connection and returns its next event. `scratch` is the read buffer.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        scratch: &mut [u8],
    ) -> Poll<Incoming> {
        loop {
            match &mut self.stage {
                Stage::Waiting { until } if now < *until => return Poll::Pending,
                Stage::Waiting { .. } => {
                    self.stage = Stage::LookingUp { until: now + HANDSHAKE };
                }
                Stage::LookingUp { until } => {
                    let (until, address) = (*until, &self.peer.address);
                    let lookup = || Box::pin(look_up(address.clone())) as Task<_>;
                    match self.lookup.get_or_insert_with(lookup).as_mut().poll(cx) {
                        Poll::Pending if now < until => return Poll::Pending,
                        Poll::Pending => {
                            return self.disconnect(now, lookup_failed(address, "no answer yet"));
                        }
                        Poll::Ready(found) => {
                            self.lookup = None;
                            match found {
                                Ok(found) => {
                                    let (stream, until) = (Box::pin(dial(found)), now + HANDSHAKE);
                                    self.stage = Stage::Dialing { stream, until };
                                }
                                Err(error) => {
                                    let problem = lookup_failed(address, &os_error_text(&error));
                                    return self.disconnect(now, problem);
                                }
                            }
                        }
                    }
                }
                Stage::Dialing { stream, until } => {
                    let until = *until;
                    match stream.as_mut().poll(cx) {
                        Poll::Ready(Ok(stream)) => match start_handshake(&self.peer, stream) {
                            Ok(wire) => self.stage = Stage::Handshaking { wire, until },
                            Err(error) => return self.disconnect(now, unreachable(&error)),
                        },
                        Poll::Ready(Err(error)) => {
                            return self.disconnect(now, unreachable(&error));
                        }
                        Poll::Pending if now < until => return Poll::Pending,
                        Poll::Pending => {
                            let why = "no answer".to_owned();
                            return self.disconnect(now, ServerAccount::Unreachable(why));
                        }
                    }
                }
                Stage::Handshaking { until, .. } if now >= *until => {
                    return self.disconnect(now, ServerAccount::SilentInHandshake);
                }
                Stage::Handshaking { wire, .. } => match ready!(wire.poll_event(cx, scratch)) {
                    Ok(_) => return Poll::Ready(self.opened(now)),
                    Err(error) => {
                        if matches!(error, WireError::Channel(ChannelError::BadMac)) {
                            // A wrong proof lets the server tell a wrong key from a time-out.
                            let _ = wire.stream.try_write(&[0; MAC_BYTES]);
                        }
                        return self.disconnect(now, handshake_failed(error));
                    }
                },
                Stage::Open { wire, .. }
                    if wire.broken.is_none() && self.flood_limiter.is_paused(now) =>
                {
                    return Poll::Pending;
                }
                Stage::Open { wire, .. } => match ready!(wire.poll_event(cx, scratch)) {
                    Ok(Incoming::Message(message, _)) if message == ToClient::KEY_WITHDRAWN => {
                        self.proven = false;
                        return self.disconnect(now, ServerAccount::WrongKey);
                    }
                    Ok(incoming) => return Poll::Ready(incoming),
                    Err(WireError::Channel(ChannelError::BadMac)) => {
                        return self.disconnect(now, ServerAccount::BadMac);
                    }
                    Err(why) => return self.disconnect(now, ServerAccount::Lost(why.to_string())),
                },
            }
        }
    }

    fn opened(&mut self, now: Instant) -> Incoming {
        let waiting = Stage::Waiting { until: now };
        match std::mem::replace(&mut self.stage, waiting) {
            Stage::Handshaking { wire, .. } => self.stage = Stage::Open { wire, since: now },
            other => self.stage = other,
        }
        self.proven = true;
        tracing::debug!(address = %self.peer.address, "connected");
        Incoming::Open
    }

    fn disconnect(&mut self, now: Instant, problem: ServerAccount) -> Poll<Incoming> {
        tracing::debug!(address = %self.peer.address, ?problem, "not connected");
        if matches!(&self.stage, Stage::Open { since, .. } if now - *since >= MAX_BACKOFF) {
            self.backoff = MIN_BACKOFF;
        }
        let bad_mac = matches!(problem, ServerAccount::BadMac | ServerAccount::WrongKey);
        self.ignored.bad_macs += u64::from(bad_mac && self.proven);
        self.problem = problem;
        self.stage = Stage::Waiting { until: now + self.backoff };
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
        Poll::Ready(Incoming::Lost)
    }

    /// Queues a message for [`Self::flush`], if the connection is open.
    pub(crate) fn send(&mut self, message: &ToServer) {
        let Stage::Open { wire, .. } = &mut self.stage else { return };
        let sealed = wire.out.len() - wire.sent < MAX_QUEUED_BYTES
            && wire.channel.seal(&mut wire.out, |out| messages::encode_into(message, out));
        if sealed {
            return;
        }
        tracing::debug!(address = %self.peer.address, "dropped an outgoing frame");
        if matches!(message, ToServer::Subscribe { .. } | ToServer::Credit { .. }) {
            wire.broken = Some("the server is not reading".to_owned());
        }
    }

    /// Writes what is queued, as far as the socket takes it.
    pub(crate) fn flush(&mut self, cx: &mut Context<'_>) {
        if let Stage::Handshaking { wire, .. } | Stage::Open { wire, .. } = &mut self.stage {
            wire.flush(cx);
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

fn start_handshake(peer: &Peer, stream: TcpStream) -> io::Result<Wire> {
    stream.set_nodelay(true)?;
    enable_keepalive(&stream)?;
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
    let mut out = Vec::new();
    let Peer { parties, key, cluster, max_frame_bytes, .. } = peer;
    let channel = Channel::dial(*parties, key, *cluster, nonce, *max_frame_bytes, &mut out);
    Ok(Wire { stream, channel, out, sent: 0, broken: None })
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum WireError {
    #[error("closed by the server")]
    Closed,
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    Channel(#[from] ChannelError),
}

/// The operating system's error text, without the error number.
fn os_error_text(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

fn unreachable(error: &io::Error) -> ServerAccount {
    ServerAccount::Unreachable(os_error_text(error))
}

fn handshake_failed(error: WireError) -> ServerAccount {
    match error {
        // The server sends the first MAC, so a failure means that the keys differ.
        WireError::Channel(ChannelError::BadMac) => ServerAccount::WrongKey,
        WireError::Channel(error) => ServerAccount::BadHandshake(error),
        WireError::Closed => ServerAccount::ClosedInHandshake,
        WireError::Io(why) => ServerAccount::Lost(why),
    }
}

impl Wire {
    /// The next frame, or the end of the handshake.
    fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut [u8],
    ) -> Poll<Result<Incoming, WireError>> {
        if let Some(why) = self.broken.take() {
            return Poll::Ready(Err(WireError::Io(why)));
        }
        loop {
            match self.channel.next(&|_| None, &mut self.out)? {
                Some(Event::Established(_)) => return Poll::Ready(Ok(Incoming::Open)),
                Some(Event::Frame(bytes)) => {
                    let count = bytes.len();
                    return Poll::Ready(Ok(match ServerFrame::decode(bytes) {
                        Ok(ServerFrame::Message(message)) => Incoming::Message(message, count),
                        Ok(ServerFrame::News(news)) => Incoming::News(news, count),
                        Ok(ServerFrame::Private) => Incoming::Private(count),
                        Err(_) => Incoming::Garbage(count),
                    }));
                }
                None => {
                    let mut buffer = ReadBuf::new(scratch);
                    match ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer)) {
                        Ok(()) if buffer.filled().is_empty() => {
                            return Poll::Ready(Err(WireError::Closed));
                        }
                        Ok(()) => self.channel.receive(buffer.filled()),
                        Err(error) => return Poll::Ready(Err(read_error(&error))),
                    }
                }
            }
        }
    }

    fn flush(&mut self, cx: &mut Context<'_>) {
        if self.broken.is_some() {
            cx.waker().wake_by_ref();
            return;
        }
        while self.sent < self.out.len() {
            match Pin::new(&mut self.stream).poll_write(cx, &self.out[self.sent..]) {
                Poll::Ready(Ok(count)) if count > 0 => self.sent += count,
                Poll::Ready(result) => {
                    let why = result.err().map(|error| os_error_text(&error));
                    self.broken = Some(why.unwrap_or_else(|| "write returned 0".to_owned()));
                    // Nothing else would poll this connection again.
                    cx.waker().wake_by_ref();
                    break;
                }
                Poll::Pending => break,
            }
        }
        if self.sent == self.out.len() {
            self.out.clear();
            self.sent = 0;
            // Release the memory that a large frame needed.
            self.out.shrink_to(LINK_SEND_BYTES);
        } else if self.sent > LINK_SEND_BYTES {
            self.out.drain(..std::mem::take(&mut self.sent));
        }
    }
}

fn read_error(error: &io::Error) -> WireError {
    match error.kind() {
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => WireError::Closed,
        _ => WireError::Io(os_error_text(error)),
    }
}
