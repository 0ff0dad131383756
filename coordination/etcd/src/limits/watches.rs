//! The bounds of watches.

use std::time::Duration;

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

/// How long the space is followed after the last watch has ended, at least.
pub(crate) const FOLLOW_LINGER: Duration = Duration::from_millis(500);
/// How long a large revision or a busy range may hold up the watches of other keys.
pub(crate) const LAG_TIME: Duration = Duration::from_millis(200);
/// How long a write waits for the watches, at most.
pub(crate) const PACING_TIMEOUT: Duration = Duration::from_secs(1);
