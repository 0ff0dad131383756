//! Who waits for which lock, for the operator. A server counts the waits as gauges of its status.
//! The operator's tools turn them back, and trust none of them.
//!
//! A gauge names its lock by a digest, because the operator's key gives no right to read keys.

use std::collections::BTreeMap;

use crate::limits::REPORTED_WAITS;
use crate::{Field, Key, Range, Test};

/// The first field of a lock's key.
pub const LOCK: &str = "lock";

/// The gauges are named `waits:LOCK:CLIENT`.
const PREFIX: &str = "waits:";

/// A digest of a lock's key and the id of its space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockId(u64);

impl LockId {
    /// The lock with the key `["lock", NAME]` in the space with this [id](crate::SpaceInfo::id).
    pub fn new(space: u64, key: &Key) -> LockId {
        let mut digest = [0; size_of::<u64>()];
        let mut hasher = blake3::Hasher::new();
        hasher.update(&space.to_le_bytes()).update(key.as_bytes()).finalize_xof().fill(&mut digest);
        LockId(u64::from_le_bytes(digest))
    }

    /// The lock that a batch with these tests waits for, alone or shared.
    pub(crate) fn awaited_by(space: u64, tests: &[Test]) -> Option<LockId> {
        let (Range::Key(key) | Range::Under(key)) = &tests.first()?.range else { return None };
        let is_lock = key.field_count() == 2 && key.fields().next() == Some(Field::from(LOCK));
        is_lock.then(|| LockId::new(space, key))
    }
}

/// How many waits each client has for each lock.
pub type Waits = BTreeMap<(LockId, u32), u64>;

pub(crate) fn to_gauges(waits: Waits) -> impl Iterator<Item = (String, u64)> {
    waits
        .into_iter()
        .map(|((LockId(lock), client), count)| (format!("{PREFIX}{lock}:{client}"), count))
}

/// The waits in one server's gauges, from at most [`REPORTED_WAITS`] of them.
pub fn from_gauges<'a>(gauges: impl Iterator<Item = (&'a str, u64)>) -> Waits {
    let parse = |(gauge, count): (&str, u64)| {
        let (lock, client) = gauge.strip_prefix(PREFIX)?.split_once(':')?;
        Some(((LockId(lock.parse().ok()?), client.parse().ok()?), count))
    };
    gauges.filter_map(parse).take(REPORTED_WAITS).collect()
}
