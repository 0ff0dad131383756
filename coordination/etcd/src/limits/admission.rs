//! The bounds of connections, calls and turns, and what each costs in the budget.

use std::time::Duration;

/// The smallest budget of memory. The largest request and the largest page fit their shares.
pub const MIN_MEMORY_BUDGET: u64 = 128 << 20;
/// What a connection costs, with its buffers for TLS and HTTP/2.
pub(crate) const CONNECTION_COST_BYTES: usize = 64 << 10;
/// What a call costs. Long headers count as further calls.
pub(crate) const CALL_COST_BYTES: usize = 16 << 10;
/// Bytes of a request which that cost covers.
pub(crate) const FREE_REQUEST_BYTES: usize = 2 << 10;
/// A request is held as it has arrived, and as it goes to the cluster.
pub(crate) const REQUEST_COPIES: usize = 2;
/// What an unsent frame costs besides its bytes.
pub(crate) const FRAME_COST_BYTES: usize = 384;
/// Bytes of a full page.
pub(crate) const PAGE_BYTES: usize = 3 << 20;
/// A page with this many bytes has ended because it was full.
pub(crate) const FULL_PAGE_BYTES: usize = 1 << 20;
/// The pages of a long read that travel together.
pub(crate) const SCAN_PAGES: usize = 4;
/// What they cost.
pub(crate) const SCAN_COST_BYTES: usize = SCAN_PAGES * PAGE_BYTES;
/// A read with at most so many bytes waits for no longer one. It fits the smallest budget.
pub(crate) const SHORT_READ_BYTES: usize = 2 * PAGE_BYTES;
/// One part in so many of the memory for reads is kept for those.
pub(crate) const SHORT_READS_PART: usize = 4;
/// Bytes of one chunk of such a read. gRPC's clients take 4 MiB by default.
pub(crate) const CHUNK_BYTES: usize = 7 << 19;
/// What a snapshot keeps for each key: its place in the file, in a list that grows by doubling.
pub(crate) const SNAPSHOT_KEY_BYTES: usize = 48;
/// The same for each lease.
pub(crate) const SNAPSHOT_LEASE_BYTES: usize = 192;
/// The layout of its pages takes one byte for so many of the entries.
pub(crate) const SNAPSHOT_LAYOUT_PART: u64 = 32;
/// One call in so many is kept for renewals and probes.
pub(crate) const URGENT_PART: usize = 8;

/// Files that are kept for the ports, the connections to the cluster, and snapshots.
pub(crate) const OWN_FILES: usize = 128;
/// Connections that wait to be accepted. The kernel's `somaxconn` may allow fewer.
pub(crate) const BACKLOG: u32 = 65_535;
/// Connections that are kept for probes and renewals.
pub(crate) const SPARE_CONNECTIONS: usize = 256;
/// How long one of those stays open at least.
pub(crate) const SPARE_GRACE: Duration = Duration::from_millis(250);
/// How much longer it does if no other needs its place.
pub(crate) const SPARE_TIME: Duration = Duration::from_secs(10);

/// Bytes of the requests that wait in one stream. That is a million renewals.
pub(crate) const STREAM_QUEUE_BYTES: usize = 16 << 20;
/// The part of an HTTP/2 connection's window that waiting writes cannot fill. `h2` allows one
/// unread frame for each 512 bytes of it, so a stream can fill its own window with tiny messages.
pub(crate) const FREE_WINDOW_BYTES: usize = 128 << 20;
/// The largest share of requests. A connection's window covers it, and must stay below 2 GiB.
pub(crate) const MAX_REQUESTS_SHARE: usize = 1 << 30;
/// A write that waits holds the window of its stream, so that window is this part of the share.
pub(crate) const WINDOWS_PER_SHARE: usize = 1024;
/// The largest such window.
pub(crate) const MAX_STREAM_WINDOW_BYTES: usize = 256 << 10;
/// How far a program may fall behind with a long write while others wait for its memory.
pub(crate) const SENDER_STALL: Duration = Duration::from_secs(5);
/// Bytes that a connection reads before other tasks run.
pub(crate) const READ_BURST_BYTES: usize = 32 << 10;
/// How long a program may leave an answer in the front end while memory is short.
pub(crate) const READER_STALL: Duration = Duration::from_secs(5);
/// How much longer it may while it takes its other answers.
pub(crate) const BUSY_READER_STALL: Duration = Duration::from_secs(30);
/// How often it is checked after that whether memory is short.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A request or an answer with fewer bytes passes when memory is short.
pub(crate) const SMALL_BYTES: usize = 16 << 10;
/// Bytes from which a read or a write is bulk.
pub(crate) const BULK_BYTES: usize = 256 << 10;
/// Calls that are ordered at a time. The rest of a client's 256 is for renewals and probes.
pub(crate) const ORDERED_CALLS: usize = 224;
/// Bytes of the bulk writes among them. They leave some of the client's places to small calls.
pub(crate) const LARGE_WRITE_BYTES: usize = 13 << 18;
/// Small writes at a time, besides those calls. They share requests.
pub(crate) const BUNDLED_WRITES: usize = 1024;
/// What such a write adds to the history at most. All of them together fit into the requests in
/// flight.
pub(crate) const SMALL_WRITE_BYTES: usize = 3 << 10;
/// What each put or delete adds to the bytes of a write, besides its key and its value.
pub(crate) const WRITE_COST_BYTES: usize = 1 << 10;
/// Reads at a time that are ordered again, because the servers had no room for their replies.
pub(crate) const REPEATED_READS: usize = 4;
/// Bytes of the reads of one kind that have their turn together.
pub(crate) const TURN_WINDOW_BYTES: usize = 12 << 20;
/// How long one keeps its turn while nothing long arrives. The cluster is then slow, not busy.
pub(crate) const TURN_TIME: Duration = Duration::from_millis(200);
/// An ordered request that takes this long shows slow syncs or a long queue (Q15).
pub(crate) const SLOW_ORDER_TIME: Duration = Duration::from_millis(200);
/// How long a read then keeps its turn. The servers need less than that for its page.
pub(crate) const SHORT_TURN_TIME: Duration = Duration::from_millis(40);
/// The most entries of a list that are then ordered. So many are light work for the servers (P1).
pub(crate) const SHORT_PAGE_ENTRIES: u64 = 100;
/// The first pause before the servers are asked again for a page. It doubles each time.
pub(crate) const PAGE_PAUSE: Duration = Duration::from_millis(20);
/// How long a page is asked for again, however slow ordering is.
pub(crate) const PAGE_PATIENCE: Duration = Duration::from_secs(1);
/// Queries of calls at a time. The rest of a client's 256 is for pages and tests of values.
pub(crate) const OPEN_QUERIES: usize = 192;
/// Lists of unknown size at a time, while such lists turn out small.
pub(crate) const UNKNOWN_LISTS: usize = 32;
/// Reads whose size is remembered.
pub(crate) const KNOWN_READS: usize = 4096;
/// How long a list that was small is expected to stay so.
pub(crate) const SMALL_LIST_MEMORY: Duration = Duration::from_secs(2);
