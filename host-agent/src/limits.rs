//! The host agent's own bounds and time-outs. Those of the registers and links are in
//! `shared_registers::limits`.
//!
//! The agent serves an untrusted guest and all other hosts (its peers) on one thread. So every
//! collection, every loop over their input and every repeated log line needs a bound. Otherwise one
//! sender could exhaust the memory, starve the others or flood the log.
//!
//! `docs/internals/protocol` has the rules that labels such as R13 name, and a glossary.

/// Bytes of guest frames that a host processes before it serves its peers again. The frame that
/// crosses the limit is the last one.
pub(crate) const MAX_BYTES_PER_TURN: usize = 1 << 20;
/// Most unauthenticated connections on the trusted network. Beyond this, the oldest is closed.
pub const MAX_STRANGERS: usize = 64;
/// Most connections accepted in one iteration of the event loop.
pub(crate) const MAX_ACCEPTS_PER_TURN: usize = 64;
/// The handshake timeout, for dialed and accepted connections.
pub(crate) const HANDSHAKE_MS: u64 = 5_000;
/// The time between TCP's probes of a dialed connection that is idle.
pub(crate) const KEEPALIVE_S: u32 = 3;
/// The first wait before a host is dialed again. It doubles after each failure.
pub(crate) const REDIAL_MIN_MS: u64 = 20;
/// The longest wait before a host is dialed again.
pub(crate) const REDIAL_MAX_MS: u64 = 500;
/// How long a starting host waits for a peer that seems to be down, once `f` others have confirmed
/// that its file is up to date (R13). A restart costs this much while a server is down.
pub(crate) const ABSENT_PEER_WAIT_MS: u64 = 1_000;
/// Replaces [`ABSENT_PEER_WAIT_MS`] for a peer whose port accepts connections (R13). A dial that
/// the peer began while this machine was off can stay pending for [`HANDSHAKE_MS`].
pub(crate) const LISTENING_PEER_WAIT_MS: u64 = 5_000;
/// The interval at which a starting host probes the ports of peers that have not answered (R13).
pub(crate) const PROBE_MS: u64 = 250;
/// A probe that TCP has not completed in this time has failed (R13).
pub(crate) const PROBE_TIMEOUT_MS: u64 = 1_000;
/// The most probes that are pending for one peer (R13).
pub(crate) const MAX_PROBES_PER_PEER: usize = 8;
/// A host whose peers have not confirmed its file this long after its start logs why (R13).
pub(crate) const CONFIRMATION_LOG_MS: u64 = 2_000;
/// A link is closed after this many silent heartbeats, but not before [`LINK_DEAD_MS`]. TCP would
/// take minutes to notice the failure.
pub(crate) const LINK_DEAD_HEARTBEATS: u64 = 20;
/// The shortest silence after which a link is closed, however frequent the heartbeats are.
pub(crate) const LINK_DEAD_MS: u64 = 3_000;
/// A peer's silence lengthens its time-outs for this long, as a slow disk may stall it again (R8).
pub(crate) const SILENCE_KEPT_MS: u64 = 30_000;
/// A longer silence counts as one of this length, so that the time-outs stay bounded (R8).
pub(crate) const LONGEST_SILENCE_MS: u64 = 30_000;
/// Bytes that one read takes from a socket.
pub(crate) const READ_BYTES: usize = 1 << 17;
/// Bytes that one read discards from the doorbell.
pub(crate) const BELL_BYTES: usize = 1 << 12;
/// Events that one wait returns; the rest come with the next.
pub(crate) const EVENTS_PER_TURN: usize = 128;
/// Most doorbell rings left unread. Each takes about 1 KiB of the socket's buffer, which holds 200.
/// A ring is lost if the buffer is full.
pub(crate) const RINGS_UNREAD: u64 = 64;
/// Most consecutive reads of the doorbell, so that a guest cannot stall its host by writing to it.
pub(crate) const BELL_READS: usize = 4;
/// Minimum interval between log lines about full rings.
pub(crate) const FULL_LOG_MS: u64 = 10_000;
/// Minimum interval between log lines about refused connections.
pub(crate) const REFUSAL_LOG_MS: u64 = 1_000;
/// The largest incarnation of a host. A recovery takes the next higher even number, which must
/// still fit into a `u32` (R6).
pub(crate) const MAX_INCARNATION: u32 = u32::MAX - 3;
/// Attempts to lock the register files while another agent's doorbell socket exists.
pub(crate) const LOCK_TRIES: u32 = 30;
/// Attempts to lock while the other agent shuts down, which takes a while on a slow disk.
pub(crate) const LOCK_TRIES_AT_END: u32 = 600;
/// The wait between two attempts to lock.
pub(crate) const LOCK_RETRY_MS: u64 = 100;
/// Bytes that one call reserves on a disk that is nearly full.
pub(crate) const RESERVE_STEP_BYTES: u64 = 1 << 20;
/// The wait between two attempts to listen on the trusted address.
pub(crate) const LISTEN_RETRY_MS: u64 = 500;
/// Retries while another program holds the port.
pub(crate) const PORT_TRIES: u32 = 6;
/// Only one in so many failed attempts to listen is logged.
pub(crate) const TRIES_PER_LINE: u32 = 10;
/// Interval at which a recovering host logs the hosts that it waits for.
pub(crate) const RECOVERY_LOG_MS: u64 = 5_000;
/// A peer that is silent for this long, and for [`SILENT_EXCHANGES`], may be dead. The host then
/// *syncs first*: it forces each record to disk before sending it (R10).
pub(crate) const SILENT_MS: u64 = 200;
/// How many periods of the hosts' heartbeat a peer must also miss; see [`SILENT_MS`].
pub(crate) const SILENT_EXCHANGES: u64 = 4;
/// A host syncs first for this long after a peer's failure has ended (R10).
pub(crate) const SYNC_FIRST_MS: u64 = 10_000;
/// After a slow sync, a host waits for its guest for the sync's duration divided by this. The next
/// sync then covers the guest's answers too (R10).
pub(crate) const GATHER_PART: u64 = 16;
/// The longest wait for the guest after a slow sync.
pub(crate) const GATHER_MAX_MS: u64 = 50;
/// After that wait, the host admits frames in this many steps. A step copies at most one timed
/// PROPOSE (L1), and four proposals may be in flight.
pub(crate) const GATHER_STEPS: usize = 4;
/// Interval between two looks at `keys/host-I.clients`.
pub(crate) const CLIENTS_POLL_MS: u64 = 100;
/// Interval between two reads of `retired.toml`.
pub(crate) const RETIRED_POLL_MS: u64 = 1_000;
/// Interval between background syncs of the read file with durability `process`.
pub(crate) const SYNC_MS: u64 = 1_000;
/// With durability `process`, records of this size enter the read file through a system call.
/// Smaller ones often share a page between two syncs. With `disk`, all records enter that way.
pub(crate) const WRITTEN_BYTES: usize = 16 << 10;
/// Minimum interval between log lines about slow syncs.
pub(crate) const SLOW_SYNC_LOG_MS: u64 = 30_000;
/// Minimum interval between log lines about failed syncs.
pub(crate) const SYNC_FAILURE_LOG_MS: u64 = 60_000;
/// A register file is copied in pieces of this size (R11).
pub(crate) const COPY_STEP_BYTES: usize = 1 << 20;

/// The records of one stream that the debug log describes in one iteration. The rest are counted.
pub(crate) const LOGGED_RECORDS: u64 = 64;
/// The lines about refused frames that the debug log gets in one iteration.
pub(crate) const LOGGED_REFUSALS: usize = 256;
