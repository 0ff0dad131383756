//! The bounds of the service. Results depend on them, so a change here is a new data format.

/// Bytes of a request, and of its reply unless it is marked. The cluster's `max_payload_bytes` must
/// be at least this.
pub const MAX_MESSAGE_BYTES: usize = 2 << 20;
/// Bytes of the entries in one reply, without large limits. Two versions of an entry fit.
pub const MAX_REPLY_BYTES: usize = 3 << 19;

/// Fields of a key.
pub const MAX_FIELDS: usize = 16;
/// Bytes of a key's fields.
pub const MAX_KEY_BYTES: usize = 16 << 10;
/// Bytes of a value with its key, unless client 0 has set another limit.
pub const DEFAULT_ENTRY_BYTES: u64 = 64 << 10;
/// The lowest limit that client 0 can set for an entry.
pub const MIN_ENTRY_BYTES: u64 = 1 << 10;
/// The highest limit that client 0 can set for an entry.
pub const MAX_ENTRY_BYTES: u64 = 512 << 10;
/// What an entry costs in its space, besides key, value and readers.
pub const ENTRY_COST_BYTES: u64 = 64;
/// Clients in a list of readers or rights.
pub const MAX_LISTED_CLIENTS: usize = 4096;

/// Tests of a batch.
pub const MAX_TESTS: usize = 128;
/// Operations in each branch of a batch.
pub const MAX_OPERATIONS: usize = 128;
/// From level 2 on, this replaces both. Only the etcd API sends such batches.
pub const WIDE_OPERATIONS: usize = MAX_STEPS;
/// Tests and operations of a batch, with those of the batches inside it.
pub const MAX_STEPS: usize = 4096;
/// Tests, operations and fields of patterns that are decoded of one request. A long batch fits if
/// none of its patterns has more than one field.
pub const MAX_DECODED_PARTS: usize = MAX_STEPS * (1 + MAX_FIELDS);
/// How deep batches may be nested.
pub const MAX_DEPTH: usize = 16;
/// From level 5 on, this replaces [`MAX_STEPS`] for an ordered batch (U22).
pub const LONG_BATCH_STEPS: usize = 32_768;
/// From level 5 on, this replaces [`MAX_DEPTH`] for an ordered batch. It is etcd's default limit:
/// each level uses up one of 128 operations, and the innermost may be empty.
pub const LONG_BATCH_DEPTH: usize = 129;
/// Each operation that runs beyond [`MAX_STEPS`] counts as so many examined entries.
pub(crate) const EXAMINED_PER_LATE_OPERATION: usize = 8;

/// Writes that share one request.
pub const WRITES_PER_BUNDLE: usize = 64;
/// Bytes of one of them, with its envelope.
pub const BUNDLED_WRITE_BYTES: usize = 16 << 10;
/// Its tests and operations. A whole bundle has fewer than one batch may have.
pub const BUNDLED_STEPS: usize = 16;
/// Bytes of their results. The reply stays so small that servers never drop it to make room.
pub const BUNDLE_REPLY_BYTES: usize = 3584;

/// The answer to a write leaves a receipt if it has more bytes. Servers never drop a shorter one.
pub(crate) const RECEIPT_FROM_BYTES: usize = protocol::limits::SMALL_REPLY_BYTES - 64;
/// How long a receipt is kept, in microseconds of the lease clock.
pub const RECEIPT_US: u64 = 120_000_000;
/// Bytes of all receipts. Like the servers' kept replies, they are outside the capacity.
pub const RECEIPTS_BYTES: usize = 16 << 20;
/// What a receipt costs of those, besides its encoding.
pub const RECEIPT_COST_BYTES: usize = 256;

/// Entries that one read examines, and below level 5 one test. All tests of a waiting batch share
/// this bound.
pub const EXAMINED_PER_READ: usize = 10_000;
/// A read with a filter ends its page once the request has examined so many entries. The rest of
/// [`EXAMINED_PER_READ`] lets it be a query.
pub const EXAMINED_BY_FILTERS: usize = 8000;
/// While a lease exists, a server declines queries if it has executed no batch for this long.
pub const QUERY_IDLE_US: u64 = 1_000_000;
/// The most keys with which one query divides a long read.
pub const MAX_BOUNDARIES: usize = 64;
/// Entries and old versions that one request examines. Deletes may add one pass over the space.
pub const EXAMINED_PER_REQUEST: usize = 500_000;
/// Entries that one client's waiting batches examine in vain, each time that waits are served.
/// Those that exceed it fail, because they delay the requests of other clients.
pub const EXAMINED_IN_VAIN: usize = 100_000;
/// Changes that a preview examines. If there are more, the client has to collect.
pub const EXAMINED_PER_PREVIEW: usize = 2048;
/// After this time without an event, a feed moves on to the present revision. A front end delays a
/// compaction for longer than that.
pub const FEED_IDLE_US: u64 = 200_000;
/// The ranges of one feed.
pub const FEED_RANGES: usize = 32;
/// A page of a feed ends without an event once it has passed so many changes.
pub const FEED_LAG_CHANGES: u64 = 64;
/// It also ends after so many bytes of them.
pub const FEED_LAG_BYTES: u64 = 256 << 10;
/// The history that a space keeps is at least so many times as long as either.
pub(crate) const FEED_LAG_SHARE: u64 = 64;
/// Going through this many bytes of a key, a value or a list of readers counts as one more entry.
pub const BYTES_PER_EXAMINED: usize = 512;
/// A request that goes through fewer bytes of the state is light (P1). No result depends on this.
pub(crate) const LIGHT_WORK_BYTES: u64 = 64 << 10;
/// Bytes that one read returns, unless its first entry is larger.
pub const READ_BYTES: usize = 256 << 10;
/// A shorter message does not use a kept buffer. No result depends on this.
pub(crate) const KEPT_BUFFER_FROM_BYTES: usize = 64 << 10;
/// Values stay in their reply if it is larger than they are by at most one of so many parts. No
/// result depends on this.
pub(crate) const SHARED_REPLY_WASTE_PART: usize = 4;

/// Changes in the history of a space, without large limits.
pub const HISTORY_CHANGES: usize = 10_000;
/// Bytes of keys and old versions in the history of a space, without large limits.
pub const HISTORY_BYTES: u64 = 8 << 20;

/// A segment of the state is closed at this size. Each is one chunk of a snapshot.
pub const SEGMENT_BYTES: usize = 256 << 10;

/// Spaces of a cluster.
pub const MAX_SPACES: usize = 1024;
/// Deleted spaces whose last revision is kept by name (U25). Like the receipts, these few bytes are
/// outside the capacity.
pub const REMEMBERED_NAMES: usize = 1024;
/// Spaces in a server's status: the fullest. No result depends on this.
pub const REPORTED_SPACES: usize = 256;
/// Waiting batches that a server examines for its status. No result depends on this.
pub const REPORTED_WAITS: usize = 1024;
/// Bytes of a space's name.
pub const MAX_NAME_BYTES: usize = 128;
/// What a space holds by default.
pub const DEFAULT_SPACE_BYTES: u64 = 64 << 20;
/// Bytes of everything that the service stores: entries, history, leases, waits and watches.
pub const TOTAL_BYTES: u64 = 4 << 30;

/// The `max_payload_bytes` that a cluster with large limits needs.
pub const LARGE_MESSAGE_BYTES: usize = 4 << 20;
/// With large limits, the highest limit that a space can have for an entry. It is etcd's.
pub const LARGE_ENTRY_BYTES: u64 = 3 << 19;
/// With large limits, what the space `etcd` holds by default.
pub const ETCD_SPACE_BYTES: u64 = 2 << 30;
/// With large limits, the most that a space can hold, and the highest budget for its history.
pub const MAX_SPACE_BYTES: u64 = 8 << 30;
/// With large limits, this replaces [`TOTAL_BYTES`]. It does not include the history.
pub const LARGE_TOTAL_BYTES: u64 = 12 << 30;
/// With large limits, no history grows once all of them together have this size.
pub const HISTORY_TOTAL_BYTES: u64 = 12 << 30;
/// What a change costs of a history's budget, besides its key and the previous version.
pub const CHANGE_COST_BYTES: u64 = 128;
/// Dropped changes that are freed with one batch of requests. The rest follows with later ones.
pub const SWEPT_PER_BATCH: usize = 2048;
/// Moving this many bytes while changes are freed counts as one more change.
pub const BYTES_PER_SWEPT: usize = 8 << 10;
/// With large limits, one request ends no further lease once it has ended so many leases and keys.
pub const EXPIRED_PER_REQUEST: usize = 1024;
/// With large limits, a delete or the end of a lease takes this many keys or more from the indexes
/// in one pass, and not one by one.
pub const MASS_DELETION_KEYS: usize = 1000;
/// In a batch that has changed that many keys, this part of the number is enough.
pub const SMALLEST_MASS_PART: usize = 16;
/// Passing over this many entries takes about as long as deleting one.
pub const PASSED_PER_DELETED: usize = 256;
/// Changes that a read at an old revision examines to count its range, if it may count in pages.
pub const CHANGES_PER_COUNT: usize = 100_000;
/// A periodic compaction moves on in this many steps per period.
pub const COMPACTIONS_PER_PERIOD: u64 = 10;
/// From level 4 on, a compaction by revisions spares the changes of so many microseconds.
pub const RECENT_HISTORY_US: u64 = 300_000_000;
/// The shortest time between two warnings that a budget has dropped history, in microseconds.
pub const HISTORY_WARNING_US: u64 = 60_000_000;

/// The capacity of a new cluster, unless its machines are known to be small.
pub const DEFAULT_CAPACITY: u64 = 7 << 29;
/// The least capacity. It shrinks with the segments.
pub const MIN_CAPACITY: u64 = 32 << 20;
/// The highest capacity.
pub const MAX_CAPACITY: u64 = 48 << 30;
/// What one entry of an index adds to the footprint, besides its key.
pub const INDEX_CHARGE: u64 = 112;
/// The same for a space, and for each range of a wait or a watch. Each may have indexes of its own.
pub const TABLE_CHARGE: u64 = 1536;
/// The same for each client in a space's rights.
pub const RIGHT_CHARGE: u64 = 16;
/// A compaction also drops the changes of its own revision, if they cost over so many segments.
pub const KEPT_REVISION_SEGMENTS: u64 = 4;
/// The most room that is made for one request, in segments. It may be refused afterwards.
pub const FREED_SEGMENTS: u64 = 64;
/// Dropped changes that one step of making room frees.
pub const SWEPT_PER_STEP: usize = 128;
/// A defragmentation begins once data and history have lost one of so many parts.
pub const DEFRAGMENT_AFTER_PART: u64 = 4;
/// They must also have lost so many segments' bytes.
pub const DEFRAGMENT_AFTER_SEGMENTS: u64 = 4;
/// Segments that it rewrites with each batch.
pub const DEFRAGMENTED_PER_BATCH: u64 = 4;
/// Segments that one step of a scrub examines, and may rewrite (S16).
pub const SCRUBBED_PER_REQUEST: usize = 4;
/// It leaves a segment of which at most one of so many parts is removed.
pub const KEPT_DEAD_PART: usize = 16;

/// An import ends if it takes no step for this many microseconds of the lease clock.
pub const IMPORT_PAUSE_US: u64 = 60_000_000;
/// A conversion holds the writes of its space for at most so many microseconds of the lease clock.
pub const HOLD_US: u64 = 1_500_000;
/// Items of the state that one step of a copy examines for its page.
pub const EXAMINED_PER_COPY: usize = 50_000;
/// The highest revision or version that an import brings. JSON holds such a number exactly.
pub const MAX_IMPORTED_NUMBER: u64 = 1 << 53;

/// Bytes of the policy of an encrypted space, before it is encrypted.
pub const MAX_POLICY_BYTES: usize = 512 << 10;
/// Bytes of the envelope of a request. Most of them are a user's writable ranges.
pub const MAX_ENVELOPE_BYTES: usize = 64 << 10;

/// Leases that one client has created, unless it has a [higher limit](crate::level::lease_limit).
pub const LEASES_PER_CLIENT: usize = 20_000;
/// That limit is one lease for so many bytes of the capacity. A lease takes a quarter of them.
pub const CAPACITY_PER_LEASE: u64 = 1 << 10;
/// Leases that one request renews.
pub const LEASES_PER_BUNDLE: usize = 1000;
/// The longest lease, in milliseconds. It is the same as etcd's.
pub const MAX_TTL_MS: u64 = 9_000_000_000_000;
/// Leases in one page of a list.
pub const LEASES_PER_PAGE: usize = 10_000;

/// Waiting batches of one process, with the grants that it has not collected. The processes of a
/// client that have no lane count as one.
pub const WAITS_PER_CLIENT: usize = 64;
/// Watches of one process, likewise.
pub const WATCHES_PER_CLIENT: usize = 256;
/// Waiting batches and grants of all processes that share a key.
pub const WAITS_PER_KEY: usize = 1024;
/// Watches of all processes that share a key.
pub const WATCHES_PER_KEY: usize = 4096;
/// Bytes of one client's waiting batches, grants and watches.
pub const WAITING_BYTES_PER_CLIENT: usize = 8 << 20;
/// The index of waits and watches tells their ranges apart by this many leading bytes.
pub const INDEXED_PREFIX_BYTES: usize = 256;
/// Keys of one revision that are matched against the patterns of one wait or watch. Long keys count
/// as several. With more, the wait or watch counts as concerned.
pub const FILTERED_PER_CHANGE: usize = 128;
