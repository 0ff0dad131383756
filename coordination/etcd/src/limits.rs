//! The bounds of a front end.

mod admission;
mod leases;
mod users;
mod watches;

use std::time::Duration;

pub use admission::*;
pub(crate) use leases::*;
pub use users::*;
pub(crate) use watches::*;

/// Connections of a port that serves only monitoring. Strangers may reach it, so it has its own.
pub(crate) const MAX_MONITORING_CONNECTIONS: usize = 256;
/// Unfinished requests on one of those connections.
pub(crate) const MAX_MONITORING_STREAMS: u32 = 4;
/// Bytes of a request's HTTP headers.
pub(crate) const MAX_HEADER_BYTES: usize = 64 << 10;
/// Bytes of a request as protobuf. It is the same as etcd's.
pub(crate) const MAX_REQUEST_BYTES: usize = 3 << 19;
/// Bytes of a request as JSON.
pub(crate) const MAX_JSON_BYTES: usize = 2 * MAX_REQUEST_BYTES;
/// Objects and arrays inside each other in a request. Each level of a transaction takes three. A
/// few more levels than the service allows are read, so that they get etcd's error.
pub(crate) const MAX_JSON_DEPTH: usize = 3 * (coordination_client::limits::LONG_BATCH_DEPTH + 8);
/// Bytes at which the answers of a stream that are ready together stop sharing a write.
pub(crate) const JOINED_BYTES: usize = 16 << 10;
/// Bytes that a WebSocket reads at once.
pub(crate) const WEBSOCKET_READ_BYTES: usize = 8 << 10;
/// Bytes of a file with certificates or a key.
pub(crate) const MAX_PEM_BYTES: usize = 1 << 20;
/// Bytes of the entries that one request reads. A message of gRPC cannot hold more.
pub(crate) const MAX_READ_BYTES: u64 = u32::MAX as u64;
/// Bytes of an answer that is encoded at once. The largest event with its old value fits.
pub(crate) const WHOLE_ANSWER_BYTES: usize = 4 << 20;
/// The buffer that is kept for such answers takes at most one of so many parts of their share.
pub(crate) const KEPT_ANSWER_PART: usize = 8;
/// Bytes at which a piece of a longer answer ends.
pub(crate) const PIECE_BYTES: usize = 128 << 10;
/// Entries that a call sorts or measures itself. Another thread takes more.
pub(crate) const INLINE_ITEMS: usize = 4096;
/// Bytes from which a page of a long read gets a memory mapping of its own.
pub(crate) const MAPPED_BYTES: usize = 64 << 10;
/// How often a request of several pages starts again because other changes have overtaken it.
pub(crate) const READ_ATTEMPTS: usize = 3;
/// Reads of single keys that share a query.
pub(crate) const BUNDLED_READS: usize = 32;
/// Bytes of a key among them, so that the query stays small.
pub(crate) const BUNDLED_KEY_BYTES: usize = 1 << 10;
/// Snapshots that are made or sent at a time. Further ones wait.
pub(crate) const MAX_SNAPSHOTS: usize = 2;
/// Bytes of a snapshot in one message.
pub(crate) const SNAPSHOT_PIECE_BYTES: usize = 64 << 10;
/// How often a read for a snapshot is sent if it times out.
pub(crate) const SNAPSHOT_PAGE_ATTEMPTS: usize = 10;
/// How long the receiver of a snapshot may take nothing.
pub(crate) const SNAPSHOT_STALL: Duration = Duration::from_secs(60);

/// Threads that serve connections and calls when one core is not enough.
pub(crate) const MAX_HELPER_THREADS: usize = 8;
/// The stack of such a thread. It is that of a main thread, because transactions nest deeply.
pub(crate) const HELPER_STACK_BYTES: usize = 8 << 20;
/// The use of one core from which they do so.
pub(crate) const BUSY_PERCENT: u32 = 90;
/// The time over which that use is measured.
pub(crate) const LOAD_INTERVAL: Duration = Duration::from_millis(100);

/// A small space counts as full when less than one part in so many is free.
pub(crate) const FULL_PART: u64 = 16;
/// Lines that the refusals by one limit get in a [`WARNING_INTERVAL`]. Further ones are counted.
pub(crate) const LOGGED_REFUSALS: u64 = 5;
/// Bytes of a key in such a line.
pub(crate) const LOGGED_KEY_BYTES: usize = 200;
/// Levels of a transaction in which that key is looked for.
pub(crate) const LOGGED_KEY_DEPTH: usize = 32;

/// How long a program waits for a cluster without a quorum. Patroni gives up after 3.3 s.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_millis(2800);
/// How much of that a read may spend as a query, before it is ordered.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_millis(1400);
/// How long a gRPC call without a deadline waits for such a cluster. It is the same as etcd's.
pub(crate) const GRPC_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a program waits at most, if it has named a later deadline.
pub(crate) const MAX_CALLER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a transaction is repeated while the encrypted values that it compares keep changing.
pub(crate) const COMPARING_TIME: Duration = Duration::from_secs(15);
/// The part of its caller's time that it may take for that, at most.
pub(crate) const COMPARING_PERCENT: u32 = 80;
/// How long the library keeps an unanswered request. No caller waits longer.
pub(crate) const CLUSTER_DEADLINE: Duration = MAX_CALLER_TIMEOUT;
/// The lease under which the space is followed. It holds while a request takes up to 10 s.
pub(crate) const FOLLOWER_LEASE: Duration = Duration::from_secs(30);
/// How long a front end that starts waits for the cluster.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `/metrics` waits for the use of the space, before it takes the last one known.
pub(crate) const USAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a program may take for the TLS handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a program may take to send a request, not counting the wait for its turn.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a new or an HTTP/1.1 connection may stay without a request.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time before and between the probes that detect a dead peer.
pub(crate) const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// The pause before something is tried again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The silence that a failed roll call stands for.
pub(crate) const ROLL_CALL_TIMEOUT: Duration = Duration::from_millis(1400);
/// How long servers that are there may answer nothing, whatever they say about their disks.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(30);
/// The syncs that a request may wait for, with a change of the sequencer.
pub(crate) const SYNCS_PER_REQUEST: u32 = 8;
/// How long a slow request counts as a sign of a slow cluster.
pub(crate) const LATENCY_MEMORY: Duration = Duration::from_secs(30);
/// How long the cluster may be silent before a request is ordered for the calls with `hasleader`.
pub(crate) const WATCHED_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the cluster may be silent before its servers are asked whether they are there.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How often the front end looks whether the servers refuse its key. It must notice that
/// long before it considers the quorum lost, which takes [`REQUEST_TIMEOUT`].
pub(crate) const KEY_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How old a revision is before it is compacted, so that other front ends have received it.
pub(crate) const COMPACTION_DELAY: Duration = coordination_client::limits::COMPACTION_DELAY;
/// How exactly that age is known.
pub(crate) const AGE_STEP: Duration = Duration::from_millis(20);
/// How long a front end that stops tries to end its own lease.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The shortest time between two warnings.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// The pauses in which the last server can execute a request that `f + 1` have answered.
pub(crate) const WAKE_PAUSES: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(5), Duration::from_millis(40)];

/// How long a member of a real etcd may be silent. Its own requests time out after 7 s.
pub(crate) const MEMBER_PATIENCE: Duration = Duration::from_secs(15);
/// Bytes of one message from it. A watch fills them up to etcd's `--max-request-bytes`.
pub(crate) const MAX_MEMBER_ANSWER_BYTES: usize = 64 << 20;
/// Bytes that it may send ahead.
pub(crate) const MEMBER_WINDOW_BYTES: u32 = 1 << 20;
