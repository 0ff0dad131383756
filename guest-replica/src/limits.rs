//! The named bounds of the guest process. They protect against a hostile payload network, malicious
//! clients and compromised guests. Configurable limits are in `cluster.toml`.

use std::time::Duration;

use protocol::limits::MAX_LANES;
use shared_registers::ids::Micros;
use shared_registers::limits::{CLAIMS_HELD, MAX_CLIENTS, MAX_SERVERS};

/// Open connections of all kinds.
pub(crate) const MAX_CONNECTIONS: usize = MAX_CLIENT_CONNECTIONS
    + CONNECTIONS_PER_CLIENT
    + MAX_UNPROVEN
    + MAX_SERVERS * CONNECTIONS_PER_PEER;
/// The maximum number of unauthenticated connections. The oldest is closed first.
pub const MAX_UNPROVEN: usize = 2 * MAX_LANES;
/// The maximum number of connections per client: for its lanes, for their renewals, and for
/// processes that wait for a lane. The oldest without a lane is closed first.
///
/// The operator has as many, because each waiting command may query the status with its key.
pub const CONNECTIONS_PER_CLIENT: usize = 3 * MAX_LANES;
/// Bytes that the buffers of all connections of one client, or of the operator, may take.
pub(crate) const CLIENT_BUFFER_BYTES: usize = 64 << 20;
/// [`CLIENT_BUFFER_BYTES`] does not apply to so few connections, so the largest frames always fit.
pub(crate) const UNBOUNDED_CONNECTIONS: usize = 8;
/// Bytes that the buffers of all listeners may take before stalled ones get nothing more. With the
/// limits below, the listeners of one client stay below [`CLIENT_BUFFER_BYTES`], at which
/// connections are closed.
pub(crate) const LISTENER_BUFFER_BYTES: usize = 24 << 20;
/// Above that bound, the further bytes for payloads that listeners ask for.
pub(crate) const FETCHED_BUFFER_BYTES: usize = 16 << 20;
/// While those are used up, a listener that takes no byte of its fetch for this long is closed.
pub(crate) const STALLED_FETCH: Micros = Micros::from_ms(3_000);
/// Above the first bound, a listener gets a delivery only while fewer bytes than this wait for it.
pub(crate) const SHORT_QUEUE_BYTES: usize = 4 << 10;
/// Above the first bound, a longer payload than this is sent only on request.
pub(crate) const SHORT_PAYLOAD_BYTES: usize = 4 << 10;
/// How long a lane's request stays unread while its key has no room for it.
pub(crate) const ROOM_PAUSE: Micros = Micros::from_ms(2);
/// Connections per other guest. The oldest is closed first.
pub(crate) const CONNECTIONS_PER_PEER: usize = 4;
/// Connections of all clients. Above this, the client with the most connections loses one. The
/// limit exceeds the number of clients, so no client can lock another out.
pub(crate) const MAX_CLIENT_CONNECTIONS: usize = MAX_CLIENTS + 256;
/// The time that a peer has for its hello, and that a first attempt to dial a guest has.
pub(crate) const HANDSHAKE: Micros = Micros::from_ms(5_000);
/// The further time after a hello, or after an attempt that timed out. It covers long round trips,
/// and tickets that wait for slow disks at both ends.
pub(crate) const SLOW_HANDSHAKE: Micros = Micros::from_ms(15_000);
/// E2: a host that is only slow may make so many syncs before it answers.
pub(crate) const SYNCS_PER_TICKET: u64 = 6;

/// Bytes read from one connection per turn of the event loop.
pub(crate) const READ_BYTES_PER_TURN: usize = 64 << 10;
/// Messages of one connection that are handled per turn. The rest of what was read waits, and
/// nothing more is read from that connection meanwhile.
pub(crate) const MESSAGES_PER_TURN: usize = 64;
/// Request signatures checked per turn, at about 100 us each. The rest wait. A separate thread
/// would gain at most 10%, because the single-threaded host checks each signature again.
/// The limit is low, so that a flood of signed requests delays other clients only briefly.
pub(crate) const SIGNATURES_PER_TURN: usize = 2;
/// A rate-limited client may send the requests of this much time in one burst.
pub(crate) const RATE_BURST: Micros = Micros::from_ms(100);
/// Duplicate or excess requests read per client and second.
pub(crate) const USELESS_RATE: u64 = 1_000;
/// The burst for [`USELESS_RATE`]. A client can resend all its outstanding requests twice without
/// being throttled.
pub(crate) const USELESS_BURST: Micros = Micros::from_ms(1_000);
/// Forged requests checked per forwarding guest and second.
pub(crate) const FORGERIES_RATE: u64 = 1;
/// The burst for [`FORGERIES_RATE`]. A correct guest forwards no forgeries, so this is only a
/// safety margin. While a guest is over the limit, its signed forwards are dropped.
pub(crate) const FORGERIES_BURST: Micros = Micros::from_ms(10_000);
/// Connections whose messages are handled per turn; the others come first in the next.
pub(crate) const CONNECTIONS_PER_TURN: usize = 64;
/// Epoll events handled per turn.
pub(crate) const EVENTS_PER_TURN: usize = 64;
/// Trace points recorded per turn while tracing is on.
pub(crate) const TRACE_POINTS_PER_TURN: usize = 64;
/// Tracing stays on this long after the operator's last query.
pub(crate) const TRACE_FOR: Micros = Micros::from_ms(10_000);
/// Connections that are accepted per turn.
pub(crate) const ACCEPTS_PER_TURN: usize = 64;
/// Records that are read per turn, give or take one pass over the streams.
pub(crate) const RECORDS_PER_TURN: usize = 1024;

/// Requests queued for forwarding to one guest. The oldest is dropped first.
pub(crate) const FORWARDS_QUEUED: usize = 1024;
/// Bytes of these requests, give or take one request.
pub(crate) const FORWARD_BYTES_QUEUED: usize = 8 << 20;
/// Snapshot queries queued for one guest. The oldest is dropped first.
pub(crate) const QUESTIONS_QUEUED: usize = 64;
/// Snapshot pieces (8 KiB each) sent per turn. The guest's own work has priority.
pub(crate) const PIECES_PER_TURN: usize = 64;
/// Snapshots in the local store: the stable one, and one for each later claim that hosts count.
/// Shared parts are stored once.
pub(crate) const SNAPSHOTS_STORED: usize = CLAIMS_HELD + 1;
/// The write buffer for a virtual machine's disk. Parts consist of many small pieces.
pub(crate) const STORE_BUFFER_BYTES: usize = 256 << 10;
/// The store's thread pauses for [`STORE_PAUSE`] after it has written this much of a snapshot.
pub(crate) const STORE_BYTES_PER_PAUSE: u64 = 1 << 20;
/// About three times as long as the copying of those bytes takes.
pub(crate) const STORE_PAUSE: Duration = Duration::from_millis(1);
/// The most pauses in one snapshot. A large one must not delay its checkpoint by much more.
pub(crate) const STORE_PAUSES: u64 = 16;
/// The most damaged files that are remembered until they are mended.
pub(crate) const DAMAGED_FILES: usize = protocol::limits::MAX_PARTS;
/// U10: an active guest of this age drops the note of a call that it has not ended in.
pub(crate) const CRASH_NOTE_KEPT: Micros = Micros::from_ms(60_000);
/// The most that one write to a store folder takes. A typical part needs only one.
pub(crate) const UNCACHED_BYTES: usize = 2 << 20;
/// The size of the index on a virtual machine's disk. It fits two snapshots that have the maximum
/// number of parts and share none.
pub(crate) const DISK_INDEX_BYTES: usize = 16 << 20;
/// Bytes of the application's name in a guest's store.
pub(crate) const OWNER_BYTES: usize = 200;
/// The least address space of a decoder: for its program, a disk's indexes and the largest part.
pub(crate) const DECODER_MEMORY: u64 = 1 << 30;
/// How long a decoder may take for any answer.
pub(crate) const DECODER_PATIENCE_MS: u64 = 60_000;
/// It gets another second for so many bytes that it has to read.
pub(crate) const DECODED_PER_SECOND: u64 = 1 << 20;
/// What a decoder may say about a folder. Each request for a file takes 8 bytes.
pub(crate) const SURVEY_ANSWER_BYTES: u64 = 64 << 20;
/// The interval between retries of a failed write to the store.
pub(crate) const STORE_RETRY_MS: u64 = 1_000;
/// One in this many consecutive failures is logged.
pub(crate) const STORE_LOG_EVERY: u64 = 30;
/// A write to the store is reported as slow from this time on. It may consist of several syncs.
pub const SLOW_WRITE_MS: u64 = 1_000;
/// A status shows a disk's longest operation for at least this long, and at most twice as long. It
/// is a usual interval between two scrapes of Prometheus.
pub(crate) const DISK_MEMORY: Micros = Micros::from_ms(15_000);
/// The minimum interval between log lines about one slow disk.
pub(crate) const DISK_LOG_EVERY: Micros = Micros::from_ms(30_000);
/// A server counts as not voting once its vote has been missing for this long.
pub(crate) const VOTE_MISSING: Micros = Micros::from_ms(2_000);
/// The most that counts of the time between two looks at disks and votes. A pause of this guest
/// thus accuses nobody.
pub(crate) const LOOK_GAP: Micros = Micros::from_ms(100);
/// The application's gauges may take this much of a status, besides `max_payload_bytes`.
pub(crate) const GAUGE_BYTES: usize = 4 << 10;
/// The time-out for a snapshot piece. A guest that misses it is not asked again for the same time.
pub(crate) const SOURCE_SILENCE: Micros = Micros::from_ms(1_000);
/// The interval between progress logs of a snapshot transfer.
pub(crate) const TRANSFER_LOG_EVERY: Micros = Micros::from_ms(1_000);
/// A guest warns when it gets nothing of its snapshot for this long, from its store or a peer.
pub(crate) const SNAPSHOT_MISSING_AFTER: Micros = Micros::from_ms(3_000);
/// The first pause before another guest is dialed again.
pub(crate) const REDIAL_MIN: Micros = Micros::from_ms(50);
/// The pause doubles up to this.
pub(crate) const REDIAL_MAX: Micros = Micros::from_ms(1_000);
/// A link to a guest is redialed if no byte is acknowledged for this long.
pub(crate) const FORWARD_STALLED_MS: u32 = 10_000;

/// Idle seconds before the first TCP keepalive probe on an incoming connection.
pub(crate) const PROBE_AFTER_S: u32 = 10;
/// Seconds between keepalive probes.
pub(crate) const PROBE_EVERY_S: u32 = 5;
/// A connection is closed if its peer acknowledges or accepts no data for this long. The peer's
/// machine is presumed gone. Clients reconnect and continue.
pub(crate) const GONE_MS: u32 = 20_000;

/// The interval between attempts to connect to the doorbell.
pub(crate) const BELL_RETRY: Micros = Micros::from_ms(100);
/// How long to stop accepting connections when file descriptors run out.
pub(crate) const ACCEPT_PAUSE: Micros = Micros::from_ms(100);
/// How long a new guest waits for its port: a killed one keeps it until its memory is freed.
/// Shorter than `difato cluster up` waits before it accepts that a server is missing.
pub(crate) const PORT_TIMEOUT: Micros = Micros::from_ms(3_000);
/// The interval between retries after a register file was truncated or its disk failed.
pub(crate) const FILE_RETRY: Micros = Micros::from_ms(1_000);
/// The polling interval while the guest waits for its host agent or its address.
pub(crate) const WAIT_STEP: Micros = Micros::from_ms(20);
/// The interval between log lines during that wait.
pub(crate) const WAIT_LOG_EVERY: Micros = Micros::from_ms(30_000);
/// Rings from the host that may stay unread. Each takes about 1 KiB of the socket's buffer, which
/// holds 200. A ring that does not fit is lost.
pub(crate) const RINGS_UNREAD: u64 = 64;
/// Rings that are read at a time.
pub(crate) const RINGS_READ: usize = 256;
/// Consecutive reads of rings. This empties the socket, unless more rings arrive meanwhile.
pub(crate) const RING_READS: usize = 4;
/// How long a sandboxed guest waits for a connection from its guard. A late one is used later.
pub(crate) const GUARD_PATIENCE_MS: u8 = 100;
/// A sandboxed guest exits if a snapshot has not fitted on its disk in so many tries. Until then, a
/// stable checkpoint may free space.
pub(crate) const DISK_TOO_SMALL_TRIES: u64 = 3;
/// A sandboxed guest asks for higher limits when it uses this much of one. `difato status` warns
/// before that.
pub(crate) const OUTGROWN_PERCENT: u64 = 85;
/// It also asks when the state alone takes this much. The rest leaves time for the turns while the
/// state grows fast, and the next guest gets twice the limit.
pub(crate) const OUTGROWN_STATE_PERCENT: u64 = 50;
/// All guests get there together, so they ask in turn. A turn lasts at most this long, and a
/// microsecond more for each [`BYTES_LOADED_PER_US`] of the state.
pub(crate) const OUTGROWN_TURN: Micros = Micros::from_ms(2_000);
/// A slow guest loads its state at this rate.
pub(crate) const BYTES_LOADED_PER_US: u64 = 50;
/// How often a sandboxed guest reads its use of memory.
pub(crate) const MEMORY_LOOK_EVERY: Micros = Micros::from_ms(1_000);
/// U16: how often freed memory goes back to the system, after the state has shrunk.
pub(crate) const RELEASE_EVERY: Micros = Micros::from_ms(3_000);
/// U16: for how long. Snapshots let go of their memory later than the application.
pub(crate) const RELEASE_FOR: Micros = Micros::from_ms(60_000);
/// U16: the time from the deletion of a snapshot until its blocks go back to the file system.
pub(crate) const TRIM_AFTER_MS: u64 = 5_000;
/// U16: they stay if they are less than one of so many parts of the disk's blocks.
pub(crate) const TRIMMED_PART: u64 = 8;
/// The free blocks that the store reads in one step of an erasure. A snapshot waits for one step.
pub(crate) const ERASED_BLOCKS_AT_ONCE: u64 = 4096;
/// After this time without its reply, a timed request makes room for another.
pub(crate) const LONGEST_TIMED: Micros = Micros::from_ms(5_000);
/// Q7: the share of its time that a guest gives to executing queries.
pub(crate) const QUERY_PERCENT: u64 = 75;
/// Q7: the share while it takes requests. More could make a correct sequencer look slow (P7).
pub(crate) const SEQUENCER_QUERY_PERCENT: u64 = 25;
/// Q7: that share applies for this long after a request.
pub(crate) const SEQUENCING: Micros = Micros::from_ms(1_000);
/// Q7: queries may take their share of this much time at once.
pub(crate) const QUERY_BURST: Micros = Micros::from_ms(50);

/// How much is read of the copy of the first settings, which is one line.
pub(crate) const MAX_FIRST_SETTINGS_BYTES: u64 = 4096;

/// The longest answer of a program on trial: two numbers, and its application's name (J6).
pub(crate) const TRIAL_ANSWER_BYTES: u64 = 16 + OWNER_BYTES as u64;
/// So much of the end of that program's standard error is shown if it fails.
pub(crate) const LAST_WORDS_BYTES: usize = 400;
