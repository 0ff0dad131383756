//! The bounds of a front end.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Open connections. Further ones wait until one is closed.
pub(crate) const MAX_CONNECTIONS: usize = 4096;
/// The same for each port that serves only monitoring. Strangers may reach it, so it has its own.
pub(crate) const MAX_MONITORING_CONNECTIONS: usize = 256;
/// Unfinished requests on one of those connections.
pub(crate) const MAX_MONITORING_STREAMS: u32 = 4;
/// Unfinished requests and open streams, over all connections.
pub(crate) const MAX_CALLS: usize = 16_384;
/// Bytes of a request's HTTP headers.
pub(crate) const MAX_HEADER_BYTES: usize = 64 << 10;
/// Bytes of a request as protobuf. It is the same as etcd's.
pub(crate) const MAX_REQUEST_BYTES: usize = 3 << 19;
/// Bytes of a request as JSON.
pub(crate) const MAX_JSON_BYTES: usize = 2 * MAX_REQUEST_BYTES;
/// Bytes of a file with certificates or a key.
pub(crate) const MAX_PEM_BYTES: usize = 1 << 20;
/// Bytes of the entries that one request reads. A message of gRPC cannot hold more.
pub(crate) const MAX_READ_BYTES: u64 = u32::MAX as u64;
/// Bytes of an answer that is encoded at once. The largest event with its old value fits.
pub(crate) const WHOLE_ANSWER_BYTES: usize = 4 << 20;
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
/// Renewals of one stream that are ordered side by side.
pub(crate) const RENEWALS_IN_FLIGHT: usize = 64;
/// Snapshots that are made or sent at a time. Further ones wait.
pub(crate) const MAX_SNAPSHOTS: usize = 2;
/// Bytes of a snapshot in one message.
pub(crate) const SNAPSHOT_PIECE_BYTES: usize = 64 << 10;
/// How often a read for a snapshot is sent if it times out.
pub(crate) const SNAPSHOT_PAGE_ATTEMPTS: usize = 10;
/// How long the receiver of a snapshot may take nothing.
pub(crate) const SNAPSHOT_STALL: Duration = Duration::from_secs(60);

/// Bytes of the name of a new user or role.
pub(crate) const MAX_NAME_BYTES: usize = 1 << 10;
/// Bytes of a new password. bcrypt would ignore further ones.
pub(crate) const MAX_PASSWORD_BYTES: usize = 72;
/// The costs that the hash of a password may have. Each step doubles the work of a login.
pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// Threads that hash passwords.
pub(crate) const BCRYPT_THREADS: usize = 2;
/// Calls that wait for those threads.
pub(crate) const WAITING_PASSWORDS: usize = 256;
/// Tokens whose last use is remembered. Further ones last from their issue.
pub(crate) const MAX_TOKENS: usize = 100_000;
/// How often the expired ones are forgotten.
pub(crate) const TOKEN_SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Threads that serve connections and calls when one core is not enough.
pub(crate) const MAX_HELPER_THREADS: usize = 8;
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

/// Watches over all streams. A waiting lock has two.
pub(crate) const MAX_WATCHES: usize = 100_000;
/// Bytes of the events that wait for one stream. Beyond it, its watches continue from the history.
pub(crate) const MAILBOX_BYTES: usize = 8 << 20;
/// Bytes of the latest events, from which a watch catches up without asking the cluster.
pub(crate) const RECENT_BYTES: usize = 8 << 20;
/// Bytes of events after which the follower must have reached the revision that the space had.
pub(crate) const LAG_BYTES: usize = 2 << 20;
/// Groups of ranges in which a follower that has fallen behind reads what is watched.
pub(crate) const WATCH_GROUPS: usize = 64;
/// Those that are read side by side.
pub(crate) const GROUPS_IN_FLIGHT: usize = 16;
/// Bytes of events at which a group of different ranges is split.
pub(crate) const GROUP_BYTES: usize = 128 << 10;
/// Pages of the history of one range that are read side by side.
pub(crate) const PAGES_IN_FLIGHT: u64 = 8;
/// Bytes by which a front end's writes may be ahead of its watches, in a cluster without the large
/// limits. It is a quarter of that history.
pub(crate) const UNSEEN_BYTES: usize = 2 << 20;
/// What each operation adds to that, because the history also limits the number of changes.
pub(crate) const UNSEEN_BYTES_PER_WRITE: usize = 1 << 10;
/// Bytes of events at which an answer is split. Clients refuse messages over 4 MiB.
pub(crate) const WATCH_ANSWER_BYTES: usize = 1 << 20;
/// Unanswered progress requests of one stream. Further ones share their answers.
pub(crate) const MAX_PROGRESS_REQUESTS: usize = 64;
/// Compacted watches of one stream whose cancellation is still answered.
pub(crate) const COMPACTED_WATCHES: usize = 1024;
/// The index of watches tells ranges apart by this many leading bytes.
pub(crate) const INDEXED_BYTES: usize = 256;

/// How long a program waits for an ordered request. Patroni gives up after 3.3 s.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_millis(2800);
/// How much of that a read may spend as a query, before it is ordered.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_millis(1400);
/// How long a program waits at most, if it has named a later deadline.
pub(crate) const MAX_CALLER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the library keeps an unanswered request. No caller waits longer.
pub(crate) const CLUSTER_DEADLINE: Duration = MAX_CALLER_TIMEOUT;
/// How long a front end that starts waits for the cluster.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long `/metrics` waits for the use of the space, before it takes the last one known.
pub(crate) const USAGE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a program may take for the TLS handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a program may take to send the body of a request that is no stream.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a new or an HTTP/1.1 connection may stay without a request.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// The time before and between the probes that detect a dead peer.
pub(crate) const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// The pause before something is tried again.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long the cluster may be silent before it is probed for the calls with `hasleader`.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long the space is followed after the last watch has ended, at least.
pub(crate) const FOLLOW_LINGER: Duration = Duration::from_millis(500);
/// How long a large revision or a busy range may hold up the watches of other keys.
pub(crate) const LAG_TIME: Duration = Duration::from_millis(200);
/// How often a cluster without the large limits is asked whether it has them now.
pub(crate) const LIMITS_INTERVAL: Duration = Duration::from_secs(10);
/// How long a write waits for the watches, at most.
pub(crate) const PACING_TIMEOUT: Duration = Duration::from_secs(1);
/// How old a revision is before it is compacted, so that other front ends have received it.
pub(crate) const COMPACTION_DELAY: Duration = Duration::from_millis(500);
/// How exactly that age is known.
pub(crate) const AGE_STEP: Duration = Duration::from_millis(20);
/// How long a front end that stops tries to end its own lease.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// The shortest time between two warnings.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// The pauses in which the last server can execute a request that `f + 1` have answered.
pub(crate) const WAKE_PAUSES: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(5), Duration::from_millis(40)];
