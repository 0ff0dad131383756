//! The table of all that depends on the large limits and on the level (U11). The service follows
//! one row, and asks it for each rule by name.
//!
//! Servers of all releases must get the same results, so a released row never changes. A new rule
//! is a new field, which has the old behaviour in [`SMALL`] and the new one in a new row.
//!
//! The rows below [`OLDEST_SERVED_LEVEL`](crate::level::OLDEST_SERVED_LEVEL) are only for replay.
//! No client of this release uses them, but logs and backups hold requests that ran under them,
//! including refused ones. Without a row, such a write would succeed in a replay, and leases would
//! end at other times. All servers would agree on that, so nothing would warn of the damage.

use crate::level::LEVEL;
use crate::limits::{
    EXAMINED_PER_READ, EXAMINED_PER_REQUEST, EXPIRED_PER_REQUEST, LARGE_TOTAL_BYTES,
    LONG_BATCH_DEPTH, MAX_DEPTH, MAX_SPACE_BYTES, TOTAL_BYTES,
};
use crate::usage;

/// The rules by which the service executes requests.
#[derive(PartialEq, Eq)]
pub(crate) struct Rules {
    /// With `level`, this names the row in snapshots and reports. No result depends on the two.
    pub(crate) is_large: bool,
    pub(crate) level: u32,

    /// Marked requests exist, and those for a space's limits, a lease's keys and imports.
    pub(crate) knows_large_requests: bool,
    /// The requests for the level and the capacity exist for all clients.
    pub(crate) knows_capacity: bool,
    /// Envelopes, policies and conversions exist.
    pub(crate) knows_encryption: bool,
    /// The polls of feeds are answered.
    pub(crate) has_feeds: bool,
    /// The requests that renew and import many leases exist, and the capacity bounds the leases.
    pub(crate) has_many_leases: bool,
    /// Writes can share one request.
    pub(crate) knows_bundled_writes: bool,
    /// A space can get a new key while programs write to it.
    pub(crate) converts_live: bool,
    /// A write with a long reply leaves a receipt, from which that reply can be rebuilt.
    pub(crate) keeps_receipts: bool,
    /// A read can have a [`Filter`](crate::Filter).
    pub(crate) knows_filters: bool,
    /// The steps of a move exist.
    pub(crate) knows_moves: bool,
    /// A move notes the rights that it has given, and the members that go against its outcome.
    pub(crate) keeps_move_notes: bool,
    /// The requests exist that change single fields, admit a client, and delete an empty space.
    pub(crate) knows_partial_changes: bool,
    /// S16: the request exists that takes old values out of the state's bytes.
    pub(crate) knows_scrubs: bool,
    /// U23: a put cannot take away an entry's readers, or its being a secret.
    pub(crate) guards_overwrites: bool,
    /// U25: a space that is created again goes on above the numbers of the deleted one.
    pub(crate) keeps_floors: bool,
    /// U26: a space knows whether anybody has chosen its rights. In a cluster that begins with this
    /// rule, `etcd` admits only client 0.
    pub(crate) tracks_default_rights: bool,
    /// A lease ends when the clock reaches its end, even if no request follows.
    pub(crate) expires_without_request: bool,
    /// Y9: the hosts may use records that release 0.5 cannot read.
    pub(crate) allows_marks: bool,

    /// The most bytes that the service stores.
    pub(crate) total_bytes: u64,
    /// The history counts against `total_bytes`.
    pub(crate) total_includes_history: bool,
    /// The most bytes that a space can be given.
    pub(crate) space_bytes: u64,
    /// Multiplies the size of a segment, to keep a snapshot's parts within their bound.
    pub(crate) segment_factor: usize,
    /// One request ends no further lease once it has ended so many leases and keys.
    pub(crate) expired_per_request: usize,
    /// A batch may have [`WIDE_OPERATIONS`](crate::limits::WIDE_OPERATIONS).
    pub(crate) allows_wide_batches: bool,
    /// U22: an ordered batch may be deeper and have more steps, and one of its tests may examine
    /// as many entries as the whole request.
    pub(crate) allows_long_batches: bool,
    /// A reply has more room, most of all that to a marked request.
    pub(crate) has_large_replies: bool,
    /// A single change can be too large for a reply or a preview.
    pub(crate) bounds_change_bytes: bool,

    /// A read at an old revision also counts the keys that did not exist then as examined.
    pub(crate) keeps_absent: bool,
    /// Such a read may count the entries that it visits, in place of the changes since.
    pub(crate) counts_by_visiting: bool,
    /// A delete pays for the length of each entry's readers, even if it returns no entry.
    pub(crate) delete_pays_for_readers: bool,
    /// Many keys leave the indexes in one pass.
    pub(crate) has_mass_deletions: bool,
    /// A held entry that returns is released at once, and not with the commit.
    pub(crate) releases_held_at_once: bool,

    /// Each space has limits of its own, and a budget for its history.
    pub(crate) has_retention: bool,
    /// A compaction still succeeds after that budget has dropped the same history.
    pub(crate) history_gives_way: bool,
    /// Sparse segments are rewritten after the state has shrunk.
    pub(crate) defragments: bool,
    /// A compaction by revisions waits for [`RECENT_HISTORY_US`](crate::limits::RECENT_HISTORY_US).
    pub(crate) spares_recent_history: bool,
}

/// Only for replay: level 0 without large limits.
pub(crate) const SMALL: Rules = Rules {
    is_large: false,
    level: 0,
    knows_large_requests: false,
    knows_capacity: false,
    knows_encryption: false,
    has_feeds: false,
    has_many_leases: false,
    knows_bundled_writes: false,
    converts_live: false,
    keeps_receipts: false,
    knows_filters: false,
    knows_moves: false,
    keeps_move_notes: false,
    knows_partial_changes: false,
    knows_scrubs: false,
    guards_overwrites: false,
    keeps_floors: false,
    tracks_default_rights: false,
    expires_without_request: false,
    allows_marks: false,
    total_bytes: TOTAL_BYTES,
    total_includes_history: true,
    space_bytes: TOTAL_BYTES,
    segment_factor: 1,
    expired_per_request: usize::MAX,
    allows_wide_batches: false,
    allows_long_batches: false,
    has_large_replies: false,
    bounds_change_bytes: false,
    keeps_absent: false,
    counts_by_visiting: false,
    delete_pays_for_readers: true,
    has_mass_deletions: false,
    releases_held_at_once: false,
    has_retention: false,
    history_gives_way: false,
    defragments: false,
    spares_recent_history: false,
};

/// Only for replay: level 0 with large limits.
pub(crate) const LARGE: Rules = Rules {
    is_large: true,
    knows_large_requests: true,
    total_bytes: LARGE_TOTAL_BYTES,
    total_includes_history: false,
    space_bytes: MAX_SPACE_BYTES,
    segment_factor: 4,
    expired_per_request: EXPIRED_PER_REQUEST,
    has_large_replies: true,
    bounds_change_bytes: true,
    keeps_absent: true,
    counts_by_visiting: true,
    delete_pays_for_readers: false,
    has_mass_deletions: true,
    has_retention: true,
    ..SMALL
};

/// Only for replay. From here on, the state also has a capacity.
const LEVEL_1: Rules = Rules {
    level: 1,
    knows_capacity: true,
    releases_held_at_once: true,
    history_gives_way: true,
    defragments: true,
    ..LARGE
};

/// Only for replay.
const LEVEL_2: Rules =
    Rules { level: 2, knows_encryption: true, allows_wide_batches: true, ..LEVEL_1 };

/// Only for replay.
const LEVEL_3: Rules = Rules {
    level: 3,
    has_feeds: true,
    has_many_leases: true,
    knows_bundled_writes: true,
    converts_live: true,
    ..LEVEL_2
};

/// Only for replay.
const LEVEL_4: Rules = Rules {
    level: 4,
    keeps_receipts: true,
    knows_filters: true,
    knows_moves: true,
    expires_without_request: true,
    allows_marks: true,
    spares_recent_history: true,
    ..LEVEL_3
};

const LEVEL_5: Rules =
    Rules { level: 5, keeps_move_notes: true, allows_long_batches: true, ..LEVEL_4 };

const LEVEL_6: Rules = Rules {
    level: 6,
    knows_partial_changes: true,
    knows_scrubs: true,
    guards_overwrites: true,
    keeps_floors: true,
    tracks_default_rights: true,
    ..LEVEL_5
};

static LEVELS: [Rules; LEVEL as usize] = [LEVEL_1, LEVEL_2, LEVEL_3, LEVEL_4, LEVEL_5, LEVEL_6];

impl Rules {
    /// The row of a level above 0, if this release knows it.
    pub(crate) fn of_level(level: u32) -> Option<&'static Rules> {
        LEVELS.iter().find(|rules| rules.level == level)
    }

    /// How many batches inside each other are decoded of a request.
    pub(crate) fn decoded_depth(&self) -> usize {
        if self.allows_long_batches { LONG_BATCH_DEPTH } else { MAX_DEPTH }
    }

    /// The entries that one test of an ordered batch may examine.
    pub(crate) fn examined_per_test(&self) -> usize {
        if self.allows_long_batches { EXAMINED_PER_REQUEST } else { EXAMINED_PER_READ }
    }

    /// The gauges that name this row, and the last one.
    pub(crate) fn gauges(&self) -> [(&'static str, u64); 3] {
        [
            (usage::LARGE_LIMITS, self.is_large.into()),
            (usage::KNOWN_LEVEL, LEVEL.into()),
            (usage::LEVEL, self.level.into()),
        ]
    }
}
