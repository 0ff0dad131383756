//! The level of the service, and the capacity that comes with level 1 (U11).
//!
//! A level names the rules by which servers execute requests. Client 0 raises it once all servers
//! know the new one, and it never falls. Level 0 has the rules of earlier releases.

use serde::{Deserialize, Serialize};

use crate::limits::{CAPACITY_PER_LEASE, LEASES_PER_CLIENT};

/// The highest level that this release knows. Level 1 has the large limits, and a capacity.
pub const LEVEL: u32 = 6;
/// The lowest level that clients and front ends work with. The levels below it exist only so that
/// servers can replay old logs and backups, until `difato cluster finish-upgrade` has run.
///
/// It stays when [`LEVEL`] rises, because a cluster must serve while it upgrades.
pub const OLDEST_SERVED_LEVEL: u32 = 5;
/// From this level on, no write widens access or reuses a number (U23 to U27). A client asks for
/// it before it sends a request that came with it.
pub const SAFE_DEFAULTS_LEVEL: u32 = 6;
/// From this level on, spaces can be encrypted. First settings with keys count from this number.
pub(crate) const ENCRYPTION_LEVEL: u32 = 2;

/// The level of the service, and how much of its capacity is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LevelInfo {
    /// The level.
    pub level: u32,
    /// The most bytes of the footprint. It is 0 at level 0, which has no such bound.
    pub capacity: u64,
    /// The bytes of the whole state, with its history and its indexes.
    pub footprint: u64,
    /// The part of that which never gives way: entries, leases, waits, watches and spaces.
    pub data_bytes: u64,
}

/// Data may take this much of a capacity. Beyond it, writes are refused.
pub const fn data_limit(capacity: u64) -> u64 {
    capacity / 4 * 3
}

/// Above this footprint, history gives way.
pub const fn history_limit(capacity: u64) -> u64 {
    capacity / 8 * 7
}

/// The least capacity that holds so many bytes of data.
pub const fn capacity_for_data(data_bytes: u64) -> u64 {
    data_bytes.div_ceil(3).saturating_mul(4)
}

/// From level 3 on, the most leases of a client that may add entries or administer.
pub fn lease_limit(capacity: u64) -> usize {
    LEASES_PER_CLIENT.max((capacity / CAPACITY_PER_LEASE) as usize)
}
