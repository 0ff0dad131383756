//! The bounds of the library, and those of the service.

use std::ops::Range;
use std::time::Duration;

pub use coordination::ENCRYPTION_BYTES;
use coordination::LeaseId;
pub use coordination::level::{capacity_for_data, data_limit, lease_limit};
pub use coordination::limits::*;

/// The time of a lease if the program names none, unless the shortest lease is longer.
pub const DEFAULT_LEASE: Duration = Duration::from_secs(10);
/// Bytes of changes that wait for a slow reader of a watch. The last page may exceed this. The
/// watch then pauses, and later continues from the history of its space.
pub const WATCH_BUFFER_BYTES: usize = 4 << 20;
/// How many of a client's [`WATCHES_PER_CLIENT`] its held locks use. Further locks are polled.
pub const LOCK_WATCHES: usize = 32;
/// How long a client of an encrypted cluster relies on an answer that a space is plain. A call that
/// begins so long after the space was encrypted or deleted sends no plain value there.
pub const PLAIN_SPACE_TIME: Duration = Duration::from_secs(1);
/// The numbers of the leases that freeze a policy. They end the range of the etcd front ends.
pub const FREEZE_LEASES: Range<LeaseId> = -(3 << 61) + (255 << 40)..-(3 << 61) + (256 << 40);

/// A request takes one place in flight, and one more for each this many bytes.
pub(crate) const BYTES_PER_PLACE: usize = 16 << 10;
/// One in so many places in flight is left to renewals and the other requests that go ahead.
pub(crate) const PLACES_PER_RESERVED: usize = 8;
/// Bytes of the writes that share one request.
pub(crate) const BUNDLE_BYTES: usize = 48 << 10;
/// N6: how old a revision is before it is compacted, so that all front ends have received it.
pub const COMPACTION_DELAY: Duration = Duration::from_millis(500);
/// Writes that wait for a bundle. Further ones are sent alone.
pub(crate) const WAITING_WRITES: usize = 2048;
/// The pause before the library tries again what is safe to repeat.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The pause before a write is sent again that the hold before a new key has refused.
pub(crate) const HOLD_PAUSE: Duration = Duration::from_millis(20);
/// How often a lease is created if each has run out before its reply arrives.
pub(crate) const LEASE_ATTEMPTS: usize = 3;
/// The lease that waits and watches share grows to at most so many times the default.
pub(crate) const SHARED_LEASE_GROWTH: u32 = 4;
/// A lock's key is watched after this time, so that a briefly held lock costs no watch.
pub(crate) const LOCK_WATCH_DELAY: Duration = Duration::from_millis(100);
/// How often a lock's key is tested if it is not watched.
pub(crate) const LOCK_TEST_INTERVAL: Duration = Duration::from_secs(1);
/// Dropped replies that a connection fetches again at a time.
pub(crate) const RECALLS_IN_FLIGHT: usize = 2;
/// Bytes at which a step of an import ends. One larger change is a step of its own.
pub(crate) const IMPORT_STEP_BYTES: usize = 1 << 20;
/// What a change adds to those bytes at most, besides its key and value.
pub(crate) const IMPORT_BYTES_PER_CHANGE: usize = 64;
/// Steps of an import that are sent ahead of their answers.
pub(crate) const IMPORT_STEPS_IN_FLIGHT: usize = 4;
/// The parts of a long read that travel while the program waits for an earlier one.
pub(crate) const PAGES_AHEAD: u64 = 3;
/// The most entries of such a part. It leaves room for the history in what a query may examine.
pub(crate) const PART_ENTRIES: usize = EXAMINED_PER_READ / 2;
/// A page with this many bytes has ended because it was full.
pub(crate) const FULL_PAGE_BYTES: usize = READ_BYTES / 4;
/// A connection that has had a longer message than this may open a second lane for renewals.
pub(crate) const RENEWAL_LANE_BYTES: usize = 4 << 10;
/// So may one that has more requests than this in flight. Short requests can be heavy too.
pub(crate) const RENEWAL_LANE_REQUESTS: usize = 4;
/// A renewal goes into that lane too if it has no answer after this time.
pub(crate) const RENEWAL_LANE_DELAY: Duration = Duration::from_millis(100);
/// That lane is closed if no renewal has needed it for this time.
pub(crate) const RENEWAL_LANE_IDLE: Duration = Duration::from_secs(15);
/// How often a watch reads the history while the service is too full to register it.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long it does so before it tries to register again.
pub(crate) const POLL_TIME: Duration = Duration::from_secs(5);
/// After a page that took this long, none travels ahead. It would time out behind the others.
pub(crate) const SLOW_PAGE: Duration = Duration::from_millis(250);
/// Bytes of the key file of a space.
pub(crate) const MAX_KEY_FILE_BYTES: u64 = 16 << 10;
/// How often a connection looks for the key file of a space that has none, or a bad one.
pub(crate) const KEY_FILE_INTERVAL: Duration = Duration::from_secs(1);
/// Spaces of which a connection remembers that they have no key file.
pub(crate) const KNOWN_PLAIN_SPACES: usize = 4 * MAX_SPACES;
/// Tests of encrypted values whose entries are read side by side.
pub(crate) const COMPARISONS_IN_FLIGHT: usize = 16;
/// Batches that test the same encrypted value, and are sent without waiting for each other.
pub(crate) const CHAINED_BATCHES: usize = 64;
/// After so many outdated verdicts, a batch is answered by reads if its branch does not write.
pub(crate) const STALE_VERDICTS: u32 = 2;
/// A freeze may last so many times as long as the refused attempts of its request have taken.
pub(crate) const FREEZE_ATTEMPT_TIMES: u32 = 8;
/// The longest time for which freezes hold up a change of the policy.
pub(crate) const LONGEST_FREEZE: Duration = Duration::from_secs(30);
/// The pause before a change that waits asks again whether a freeze has ended.
pub(crate) const FREEZE_POLL_PAUSE: Duration = Duration::from_millis(20);
/// Tested keys and ranges whose queue a connection remembers.
pub(crate) const KNOWN_QUEUES: usize = 1024;
/// How long a conversion tries to catch up with a space that changes.
pub(crate) const CONVERSION_PATIENCE: Duration = Duration::from_secs(30);
/// That time begins with the first hold, or once it has copied so many times the space's entries.
pub(crate) const CONVERSION_PASSES: u64 = 16;
/// How long a conversion leaves the space to its writers after a hold has expired.
pub(crate) const PAUSE_AFTER_HOLD: Duration = Duration::from_secs(2);
/// How many entries that do not open a conversion names.
pub(crate) const REPORTED_UNOPENED: usize = 10;
