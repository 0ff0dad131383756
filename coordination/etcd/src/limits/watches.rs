//! The bounds of watches.

use std::time::Duration;

/// The memory of a watch, besides two copies of its range.
pub(crate) const WATCH_COST_BYTES: usize = 1 << 10;
/// What sharing and the allocator add to the memory of an event.
pub(crate) const EVENT_COST_BYTES: usize = 128;
/// The steps in which watches and events are reported to the budget.
pub(crate) const METER_STEP_BYTES: usize = 64 << 10;
/// Bytes of the events that wait for one stream. Beyond it, its watches continue from the history.
pub(crate) const MAILBOX_BYTES: usize = 8 << 20;
/// Bytes of the latest events, from which a watch catches up without asking the cluster.
pub(crate) const RECENT_BYTES: usize = 8 << 20;
/// Bytes of events after which the follower must have reached the revision that the space had.
pub(crate) const LAG_BYTES: usize = 2 << 20;
/// Bytes of the ranges that a feed names. Beyond them, it names only the beginnings of keys.
pub(crate) const FILTER_BYTES: usize = 4 << 10;
/// After a watch has ended, the feed is narrowed once it has brought so many bytes of events.
pub(crate) const NARROWING_BYTES: usize = 32 << 10;
/// What each live range adds to that, because narrowing goes through all of them.
pub(crate) const NARROWING_BYTES_PER_RANGE: usize = 256;
/// A watch that is more revisions behind gets several of them in one answer. It is etcd's number.
pub(crate) const GROUPED_BEHIND: u64 = 1000;
/// Groups of ranges in which a follower that has fallen behind reads what is watched.
pub(crate) const WATCH_GROUPS: usize = 64;
/// Those that are read side by side.
pub(crate) const GROUPS_IN_FLIGHT: usize = 16;
/// Bytes of events at which a group of different ranges is split.
pub(crate) const GROUP_BYTES: usize = 128 << 10;
/// Pages of the history that are read side by side: by all scans, or for one such group.
pub(crate) const PAGES_IN_FLIGHT: usize = 8;
/// The memory that one of them takes while it is read: a reply, and its decoded events.
pub(crate) const PAGE_COST_BYTES: usize = 4 << 20;
/// Pages that are kept for other scans.
pub(crate) const KEPT_PAGES: usize = 1024;
/// Their bytes, if the budget allows.
pub(crate) const KEPT_PAGE_BYTES: usize = 128 << 20;
/// Bytes in a mailbox at which a scan adds no more. The rest is for watches that are up to date.
pub(crate) const SCAN_AHEAD_BYTES: usize = 2 << 20;
/// Watches share a scan if none is over so many times as far behind as another.
pub(crate) const SCAN_DISTANCE_RATIO: u64 = 8;
/// All that are less than so many revisions behind share one too.
pub(crate) const NEAR_REVISIONS: u64 = 256;
/// How often a scan is divided because of busy keys.
pub(crate) const SCAN_SPLITS: u32 = 5;
/// Watches and events after which a scan lets other calls run.
pub(crate) const SCAN_STEP: usize = 4096;
/// The rest after a wave of scans is so many times as long as the wave.
pub(crate) const WAVE_REST_RATIO: u32 = 3;
/// Recent events that a new watch searches by itself. Beyond them, it shares a scan.
pub(crate) const SEARCHED_EVENTS: usize = 2048;
/// Requests of one stream that share a read of the revision.
pub(crate) const BUNDLED_WATCH_REQUESTS: usize = 128;
/// Bytes at which such a bundle ends.
pub(crate) const BUNDLED_WATCH_BYTES: usize = 16 << 10;
/// Bytes of events at which an answer ends, between revisions. A stalled stream holds on to one.
pub(crate) const WATCH_ANSWER_BYTES: usize = 96 << 10;
/// Bytes of events after which a stream lets other calls run.
pub(crate) const WATCH_STEP_BYTES: usize = 48 << 10;
/// Bytes at which a revision is split, if the watch allows it. Clients refuse messages over 4 MiB.
pub(crate) const FRAGMENT_BYTES: usize = 1 << 20;
/// Unanswered progress requests of one stream. Further ones share their answers.
pub(crate) const MAX_PROGRESS_REQUESTS: usize = 64;
/// Compacted watches of one stream whose cancellation is still answered.
pub(crate) const COMPACTED_WATCHES: usize = 1024;
/// The index of watches tells ranges apart by this many leading bytes.
pub(crate) const INDEXED_BYTES: usize = 256;

/// How long the space is followed after the last watch has ended, at least.
pub(crate) const FOLLOW_LINGER: Duration = Duration::from_millis(500);
/// How long a watch of the service stands in for a feed that the servers do not answer.
pub(crate) const FEED_RETRY: Duration = Duration::from_secs(5);
/// How long a large revision or a busy range may hold up the watches of other keys.
pub(crate) const LAG_TIME: Duration = Duration::from_millis(200);
/// How long the next wave waits for the scans of the last, and how long it then rests, at most.
pub(crate) const WAVE_TIME: Duration = Duration::from_millis(500);
/// How long an unused page is kept.
pub(crate) const KEPT_PAGE_TIME: Duration = Duration::from_secs(10);
/// How long a stream that has asked for events may take to fetch them, while memory is short.
pub(crate) const PICKUP_TIME: Duration = Duration::from_secs(1);
