//! A short form of a server's status, for clients that ask for it again and again (Z10).
//!
//! A whole status names about 200 counters, which take 5 kB. An idle etcd front end asks each
//! server once a second, and reads only a few of them.

use shared_registers::crypto::Digest;

use crate::generation::SEALED_FOR;
use crate::messages::Status;
use crate::queries::{QUERIES_ANSWERED, QUERIES_VOUCHED};

/// The whole frame that asks for a brief status. Other frames begin with the index of a variant in
/// four bytes, or with another tag.
pub const QUESTION: &[u8] = b"BRIF";

/// A client of release 0.7.0 sends [`QUESTION`] only while the last status has had this counter.
const BRIEF_STATUSES: &str = "brief_statuses";

/// The counters that a client reads. It cannot tell which of its questions a status answers, so
/// this list also has those that it reads before its first query.
const KEPT: [&str; 8] = [
    BRIEF_STATUSES,
    QUERIES_ANSWERED,
    QUERIES_VOUCHED,
    SEALED_FOR,
    "host_connected_to",
    "host_still_ms",
    "host_sync_ms",
    "lag_ms",
];

/// The brief form of a status. It has no chain value, so every client may see it (N3).
pub fn of(status: &Status) -> Status {
    let kept = status.counters.iter().filter(|(name, _)| KEPT.contains(&name.as_str()));
    let counters = kept.cloned().collect();
    Status { chain: Digest::default(), rings: Vec::new(), counters, ..*status }
}
