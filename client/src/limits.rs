//! Bounds on the client's queues, time-outs and reads. The bounds of its state machines are in
//! [`protocol::limits`].
//!
//! A faulty server may flood the client, stop reading, or vanish, and the application may be slow
//! or drop its calls. None of that may grow the client's memory without a bound, or keep the client
//! from hearing the correct servers.
//!
//! `docs/internals/protocol` has the rules that labels such as M6 name, and a glossary.

use std::time::Duration;

/// The default time in which a request must have its answer.
pub(crate) const DEFAULT_DEADLINE: Duration = Duration::from_secs(15);
/// Servers count as slow if the first request has waited this long before its lane can be opened. A
/// lane is the session of one process among several that share a key.
pub(crate) const SLOW_START: Duration = Duration::from_secs(1);
/// On slow servers, a new lane asks for room for this many requests in flight. Widening it later
/// would hold up lease renewals (M6).
pub(crate) const SLOW_START_WINDOW: usize = 16;
/// The bytes that may queue for a server that does not read. Further frames are dropped, because
/// their content is resent later. Dropping a frame that is not resent closes the connection.
pub(crate) const MAX_QUEUED_BYTES: usize = 64 << 20;
/// An unfinished frame counts as long once this many of its bytes have arrived, which can extend a
/// time-out. The number is less than one packet, so the first packet of a long frame is enough.
pub(crate) const BEGUN_FRAME_BYTES: usize = 256;
/// How long a busy link may pause between two long answers.
pub(crate) const ANSWER_GAP: Duration = Duration::from_millis(100);
/// The idle time before the first TCP keepalive probe.
pub(crate) const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
/// The time between keepalive probes.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The connection is closed if the server acknowledges nothing for this long.
pub(crate) const ACK_TIMEOUT: Duration = Duration::from_secs(12);
/// A call that is dropped while it waits for a slot leaves its request in the queue. It is removed
/// after this many new requests, or after as many as the queue holds if that is more.
pub(crate) const DROPPED_CALLS: u64 = 16;
/// The messages that may queue for a subscriber. The listener holds some more, and the servers hold
/// the rest.
pub(crate) const WAITING_MESSAGES: u64 = 1024;
/// The payload bytes that may queue for a subscriber. The last message may exceed the limit.
pub(crate) const WAITING_BYTES: u64 = 8 << 20;

/// The messages that are read from one server before the next server has its turn.
pub(crate) const MESSAGES_PER_PASS: usize = 32;
/// The bytes that are read from one server before the next server has its turn. The last message
/// may exceed the limit.
pub(crate) const BYTES_PER_PASS: usize = 256 << 10;
/// A server is flooding if it sends more useless bytes than this within [`FLOOD_WINDOW`].
pub(crate) const USELESS_BYTES: usize = 16 << 20;
/// Added to the size of each useless message, because small messages cost time too.
pub(crate) const USELESS_MESSAGE_BYTES: usize = 512;
/// The period over which useless bytes are counted.
pub(crate) const FLOOD_WINDOW: Duration = Duration::from_secs(1);
/// How long the client stops reading from a flooding server.
pub(crate) const FLOOD_PAUSE: Duration = Duration::from_secs(1);

/// `application::check` executes about this many damaged copies at most, or one per request if that
/// is more. Each copy costs a snapshot of the whole state.
pub(crate) const DAMAGED_COPIES: usize = 4096;
