//! The connection to one server. It hides dialing, authentication and reconnecting from the rest of
//! the client, and limits the harm that a faulty server can do.
//!
//! * A failed connection is dialed again for ever, with exponential back-off.
//! * An open connection is replaced when its *ticket*, a key for this connection only, is about to
//!   expire (E4), or when it seems dead (Z7). The old one stays in use until the new one is open.
//! * Reading pauses if the server floods the client with useless frames.
//!
//! At most one socket carries messages at a time, and only after the server has authenticated. A
//! message that is sent while none is open is dropped. So the owner must repeat what it still needs
//! after [`Incoming::Open`] and [`Incoming::Renewed`].
//!
//! One task owns and polls all connections, so one wake-up handles input from several servers. That
//! task also runs the timers: see [`Connection::next_deadline`].
//!
//! `docs/internals/protocol` has the rules that labels such as Z7 name, and a glossary.

mod attempt;
mod wire;

use std::task::{Context, Poll, ready};
use std::time::Duration;

use protocol::brief_status;
use protocol::client_session::Silence;
use protocol::ignored::Ignored;
use protocol::messages::{ToClient, ToServer};
use protocol::news::News;
use protocol::queries::{NamedAnswer, QueryFrame};
use protocol::tickets::{Endpoint, Expiry, NoHost};
use shared_registers::channel::ChannelError;
use shared_registers::crypto::MacKey;
use shared_registers::ids::{Micros, ServerId};
use tokio::time::Instant;

use crate::error::ServerAccount;
use crate::limits::{
    BEGUN_FRAME_BYTES, FLOOD_PAUSE, FLOOD_WINDOW, USELESS_BYTES, USELESS_MESSAGE_BYTES,
};
use attempt::{Dialer, Failure};
use wire::{Wire, WireError};

/// The delay before the second attempt. It grows by a quarter with each further attempt, so that a
/// client is back soon after a short pause, such as that between two generations.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// The longest delay. A connection that stays open this long resets the delay.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The delay between two attempts to replace a silent connection.
const SPARE_PAUSE: Duration = Duration::from_millis(500);

/// How to reach a server.
pub(crate) struct Peer {
    /// `HOST:PORT`.
    pub(crate) address: String,
    pub(crate) server: ServerId,
    /// The local end.
    pub(crate) endpoint: Endpoint,
    /// The lasting key, from which tickets derive. The server's host has it, and its guest does not.
    pub(crate) key: MacKey,
}

/// An event on a connection.
pub(crate) enum Incoming {
    /// The server has authenticated.
    Open,
    /// A new connection has taken the place of the open one (E4, Z7).
    Renewed,
    /// A message, and the size of its frame in bytes.
    Message(ToClient, usize),
    /// The answer to a query, and the size of its frame in bytes.
    Answer(NamedAnswer, usize),
    /// News, and the size of its frame in bytes.
    News(News, usize),
    /// The server refuses a subscription. Holds the size of the frame in bytes.
    Private(usize),
    /// A frame that cannot be decoded, with its size in bytes.
    Garbage(usize),
    /// The connection was lost or could not be made; [`Connection::problem`] says why.
    Lost,
}

pub(crate) struct Connection {
    peer: Peer,
    /// The open connection.
    wire: Option<Wire>,
    /// Dials while no connection is open, and during a renewal.
    dialer: Dialer,
    /// Dials while the open connection seems dead (Z7). It is separate from `dialer`, because a
    /// renewal may be stuck on the same dead path.
    spare: Dialer,
    pub(crate) silence: Silence,
    /// The open connection has shown life since the last [`Self::take_heard`].
    has_heard: bool,
    /// The bytes that have arrived since the last [`Self::take_received`].
    received: u64,
    /// How many pings have no answer yet. A ping asks for a status, which nobody else waits for.
    pings: u64,
    backoff: Duration,
    problem: ServerAccount,
    /// The notice that the guest has sent in place of a handshake, if its host is down or stalled.
    /// Nothing authenticates it.
    pub(crate) no_host: Option<NoHost>,
    /// The plan of another generation of the cluster, if the guest has sent one in place of a
    /// handshake. The driver takes it and checks its signature (G8).
    pub(crate) offered_plan: Option<Vec<u8>>,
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
    /// The part of `bytes` that may be meant for another process with this key.
    for_others: usize,
    paused_until: Option<Instant>,
}

impl FloodLimiter {
    /// Counts a useless frame of size `bytes`, and pauses if this exceeds the limit. Returns
    /// whether it pauses by the server's fault.
    fn count(&mut self, now: Instant, bytes: usize, is_for_another: bool) -> bool {
        if self.since.is_none_or(|since| now - since >= FLOOD_WINDOW) {
            (self.since, self.bytes, self.for_others) = (Some(now), 0, 0);
        }
        let cost = USELESS_MESSAGE_BYTES + bytes;
        self.bytes += cost;
        if is_for_another {
            self.for_others += cost;
        }
        if self.bytes <= USELESS_BYTES {
            return false;
        }
        // A correct server may send replies for the other processes of this key. If those are half
        // of the flood or more, the pause accuses nobody.
        let is_at_fault = self.for_others < self.bytes / 2;
        *self = FloodLimiter { paused_until: Some(now + FLOOD_PAUSE), ..FloodLimiter::default() };
        is_at_fault
    }

    fn is_paused(&mut self, now: Instant) -> bool {
        self.paused_until = self.paused_until.filter(|until| now < *until);
        self.paused_until.is_some()
    }
}

impl Connection {
    /// A connection that dials when it is first polled.
    pub(crate) fn new(peer: Peer) -> Connection {
        let mut dialer = Dialer::default();
        dialer.start(Instant::now());
        Connection {
            peer,
            wire: None,
            dialer,
            spare: Dialer::default(),
            silence: Silence::default(),
            has_heard: false,
            received: 0,
            pings: 0,
            backoff: MIN_BACKOFF,
            problem: ServerAccount::NotReached,
            no_host: None,
            offered_plan: None,
            proven: false,
            flood_limiter: FloodLimiter::default(),
            ignored: Ignored::default(),
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.peer.address
    }

    pub(crate) fn is_open(&self) -> bool {
        self.wire.is_some()
    }

    /// Whether a part of a long frame has arrived.
    pub(crate) fn is_receiving(&self) -> bool {
        self.wire.as_ref().is_some_and(|wire| wire.channel.buffered() >= BEGUN_FRAME_BYTES)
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
        let pause = self.flood_limiter.paused_until.filter(|_| self.is_open());
        [self.dialer.next_deadline(), self.spare.next_deadline(), pause].into_iter().flatten().min()
    }

    /// When the open connection must end, because its ticket expires (E3).
    pub(crate) fn expiry(&self) -> Expiry {
        self.wire.as_ref().map_or(Expiry::NEVER, |wire| wire.expiry)
    }

    /// Closes the connection if its ticket has expired. Returns whether it did.
    pub(crate) fn close_if_expired(&mut self, now: Instant, boot_time: Micros) -> bool {
        let expired = self.expiry().has_passed(boot_time);
        if expired {
            self.disconnect(now, ServerAccount::Lost("its key could not be renewed".to_owned()));
        }
        expired
    }

    /// Begins to open the next connection. The present one stays in use until then (E4).
    pub(crate) fn renew(&mut self, now: Instant) {
        if self.is_open() && self.dialer.next_deadline().is_none() {
            self.backoff = MIN_BACKOFF;
            self.dialer.start(now);
        }
    }

    pub(crate) fn take_heard(&mut self) -> bool {
        std::mem::take(&mut self.has_heard)
    }

    pub(crate) fn take_received(&mut self) -> u64 {
        std::mem::take(&mut self.received)
    }

    pub(crate) fn ping(&mut self) {
        self.pings += 1;
        self.ask_for_brief_status();
    }

    /// Asks for a status with only the counters that clients read (Z10).
    pub(crate) fn ask_for_brief_status(&mut self) {
        if let Some(wire) = &mut self.wire {
            wire.queue(|out| out.extend_from_slice(brief_status::QUESTION));
        }
    }

    /// Whether a status that has arrived only answers a ping.
    pub(crate) fn take_ping(&mut self) -> bool {
        let is_pinged = self.pings > 0;
        self.pings -= u64::from(is_pinged);
        is_pinged
    }

    /// Begins to open a connection that replaces the silent one, unless the silent one shows life
    /// first (Z7).
    pub(crate) fn dial_spare(&mut self, now: Instant) {
        tracing::debug!(address = %self.peer.address, "silent; opening a fresh connection");
        self.spare.start(now);
    }

    fn poll_spare(&mut self, cx: &mut Context<'_>, now: Instant) -> Poll<Incoming> {
        let Ok(wire) = ready!(self.spare.poll(cx, now, &self.peer)) else {
            self.spare.start(now + SPARE_PAUSE);
            return Poll::Pending;
        };
        // The fresh connection has a fresh ticket, so a renewal that is under way is needless.
        self.dialer.stop();
        Poll::Ready(self.opened(wire))
    }

    fn on_life(&mut self) {
        self.has_heard = true;
        self.spare.stop();
    }

    /// Counts the last frame, of size `bytes`, as useless.
    pub(crate) fn count_useless(&mut self, now: Instant, bytes: usize) {
        self.count_ignored(now, bytes, false);
    }

    /// Like [`Connection::count_useless`]. A frame for another process with this key counts towards
    /// a pause, but is not held against the server.
    pub(crate) fn count_ignored(&mut self, now: Instant, bytes: usize, is_for_another: bool) {
        if self.flood_limiter.count(now, bytes, is_for_another) {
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
        match self.dialer.poll(cx, now, &self.peer) {
            Poll::Ready(Ok(wire)) => return Poll::Ready(self.opened(wire)),
            // Only a renewal has failed. The open connection serves until it expires.
            Poll::Ready(Err(_)) if self.is_open() => self.dial_later(now),
            Poll::Ready(Err(Failure { problem, no_host, plan })) => {
                self.disconnect(now, problem);
                (self.no_host, self.offered_plan) = (no_host, plan);
                return Poll::Ready(Incoming::Lost);
            }
            Poll::Pending => {}
        }
        let Some(wire) = &mut self.wire else { return Poll::Pending };
        // A broken connection skips the pause, so that its loss is reported at once.
        if !wire.is_broken() && self.flood_limiter.is_paused(now) {
            // The silence is our own doing, and must not cause a ping or a fresh connection.
            self.on_life();
            return Poll::Pending;
        }
        let before = wire.stream.received;
        let frame = wire.poll_frame(cx, scratch);
        if wire.stream.received > before {
            self.received += wire.stream.received - before;
            self.on_life();
        }
        let Poll::Ready(frame) = frame else { return self.poll_spare(cx, now) };
        let problem = match frame {
            Ok(Incoming::Message(message, _)) if message == ToClient::KEY_WITHDRAWN => {
                // The key was revoked or rotated. From now on a bad MAC means a wrong key again,
                // and not a frame that was altered in transit.
                self.proven = false;
                ServerAccount::WrongKey
            }
            Ok(incoming) => return Poll::Ready(incoming),
            Err(WireError::Channel(ChannelError::BadMac)) => ServerAccount::BadMac,
            Err(why) => ServerAccount::Lost(why.to_string()),
        };
        self.disconnect(now, problem);
        Poll::Ready(Incoming::Lost)
    }

    fn opened(&mut self, wire: Wire) -> Incoming {
        self.proven = true;
        self.pings = 0;
        self.on_life();
        if self.wire.replace(wire).is_some() {
            return Incoming::Renewed;
        }
        tracing::debug!(address = %self.peer.address, "connected");
        Incoming::Open
    }

    fn disconnect(&mut self, now: Instant, problem: ServerAccount) {
        tracing::debug!(address = %self.peer.address, ?problem, "not connected");
        // Only a connection that has lasted resets the delay. Otherwise a server that accepts and
        // closes at once would be dialed at the highest rate.
        if self.wire.take().is_some_and(|wire| now - wire.since >= MAX_BACKOFF) {
            self.backoff = MIN_BACKOFF;
        }
        self.spare.stop();
        let bad_mac = matches!(problem, ServerAccount::BadMac | ServerAccount::WrongKey);
        // Before the server has authenticated, the client's own key may be the wrong one.
        self.ignored.bad_macs += u64::from(bad_mac && self.proven);
        (self.problem, self.no_host) = (problem, None);
        self.dial_later(now);
    }

    fn dial_later(&mut self, now: Instant) {
        self.dialer.start(now + self.backoff);
        self.backoff = (self.backoff * 5 / 4).min(MAX_BACKOFF);
    }

    /// Makes the next attempt after this pause, in place of the usual one.
    pub(crate) fn dial_after(&mut self, now: Instant, pause: Duration) {
        self.dialer.restart(now + pause);
    }

    /// Queues a message for [`Self::flush`], if the connection is open.
    pub(crate) fn send(&mut self, message: &ToServer) {
        if self.wire.as_mut().is_some_and(|wire| !wire.send(message)) {
            tracing::debug!(address = %self.peer.address, "dropped an outgoing frame");
        }
    }

    /// Like [`Self::send`]. A query that finds no room times out.
    pub(crate) fn send_query(&mut self, query: &QueryFrame) {
        self.wire.iter_mut().for_each(|wire| _ = wire.queue(|out| query.encode_into(out)));
    }

    /// Like [`Self::flush`], for a task that ends. It works while the runtime shuts down.
    pub(crate) fn flush_at_exit(&mut self) {
        self.wire.iter_mut().for_each(|wire| wire.stream.flush_at_exit());
    }

    /// Writes what is queued, as far as the socket takes it.
    pub(crate) fn flush(&mut self, cx: &mut Context<'_>) {
        if let Some(wire) = &mut self.wire {
            wire.stream.flush(cx);
        }
    }
}
