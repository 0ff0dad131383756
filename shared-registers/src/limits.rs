//! The bounds of the shared memory between hosts and guests, and of the links between hosts. A
//! guest or a client may be hostile, so whatever they can make grow has a named bound here.
//! [`RegisterLimits`] holds those that a cluster can configure. The constants are fixed.
//!
//! Each server's records lie in a *ring* (a ring buffer), which must hold all of them since the
//! last stable checkpoint. The sizes of batches and the distance between checkpoints follow from
//! that.
//!
//! `docs/internals/protocol` has the rules that labels such as T1 name, and a glossary.

/// Most servers of a cluster (`f = 15`): the read file's header has room for this many.
pub const MAX_SERVERS: usize = 31;
/// Most clients of a cluster.
pub const MAX_CLIENTS: usize = 4096;
/// Most requests of one PROPOSE: the drop notice has one bit for each.
pub const MAX_ORDERS_PER_BATCH: usize = 1024;
/// The most nodes between a request and the root that its client signed (section 7).
pub const MAX_PATH: usize = 6;
/// A batch takes no further request once its payloads are past this many bytes, or past
/// [`RegisterLimits::soft_batch_bytes`] where rings are small.
pub(crate) const SOFT_BATCH_BYTES: usize = 1 << 20;
/// The largest payload that a cluster can be configured for.
pub const MAX_PAYLOAD_BYTES: usize = 16 << 20;
/// Smallest ring of either file.
pub(crate) const MIN_RING_BYTES: u64 = 1 << 16;
/// Largest ring of either file.
pub const MAX_RING_BYTES: u64 = 1 << 36;
/// Most records in a stream. A larger count is malformed, so that no count overflows.
pub const MAX_RECORDS: u64 = 1 << 62;
/// The largest byte offset in a stream.
pub(crate) const MAX_PLACE: u64 = 1 << 62;
/// With durability `disk`, a host reclaims `1 / RECLAIM_AHEAD` of a ring at a time.
pub(crate) const RECLAIM_AHEAD: u64 = 16;
/// Unless a host syncs first, a background sync begins when only `1 / SYNC_AHEAD` of a ring may
/// still be overwritten. When the sync finishes, twice as much may be.
pub(crate) const SYNC_AHEAD: u64 = 8;
/// A sync of the read file is reported as slow from this time on. It is just below the default
/// `change_ms`, after which the servers replace a sequencer that waits for its disk.
pub const SLOW_SYNC_MS: u64 = 500;
/// A sync that has run for this long is reported before it ends.
pub const HUNG_SYNC_MS: u64 = 5_000;
/// A tag covers the digest of a payload of this size or more, and the bytes of a shorter one (T1).
pub(crate) const DIGESTED_BYTES: usize = 1 << 10;
/// The shortest pause in a stream that may stem from a rollback. No machine comes back from a
/// snapshot in less time (R12).
pub(crate) const SHORTEST_PAUSE_MS: u64 = 100;
/// After this time, the summary of a stream forgets a pause in favour of newer ones, even if those
/// are shorter (R12).
pub(crate) const PAUSE_KEPT_MS: u64 = 30 * 24 * 3_600_000;
/// Checkpoint claims of one writer that are counted at a time: the newest (section 6).
pub const CLAIMS_HELD: usize = 16;
/// The pages of a mapped file are populated in chunks of this size, on first use. So a process maps
/// at most this much more than it uses, per ring. A chunk takes a fraction of a millisecond. Fewer
/// than one record in 100 should wait for that, even with 4 KiB records.
pub(crate) const POPULATED_BYTES: usize = 1 << 20;
/// A host that syncs first includes the header in only one of this many syncs of records, because
/// each page makes a sync slower (R10).
pub const SYNCS_PER_HEADER: u64 = 16;
/// The largest record that a host sends ahead of its sync (Y1).
pub const AHEAD_BYTES: usize = 32 << 10;
/// A host sends proposals ahead of its sync while its syncs take at least this long. With faster
/// disks, the extra copies cost more time than they save (Y1).
pub const AHEAD_FROM_US: u64 = 1_000;
/// A record goes ahead only if a link of 64 Mbit/s carries it during one sync (Y1).
pub const AHEAD_BYTES_PER_US: u64 = 8;
/// Frames that a host takes from its guest in one step. It looks at its peers after two steps.
pub const MAX_FRAMES_PER_TURN: usize = 64;
/// Bytes that wait in a link's send buffer before its sender holds back.
pub const LINK_SEND_BYTES: usize = 1 << 20;
/// Bytes that a link takes from its socket before others get their turn.
pub(crate) const LINK_READ_BYTES: usize = 1 << 20;
/// Log lines are truncated to this length, which a pipe writes atomically.
pub(crate) const MAX_LINE_BYTES: usize = 4096;

/// The bounds that `cluster.toml` sets and that hosts and guests must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegisterLimits {
    /// Largest payload of one request, in bytes.
    pub max_payload_bytes: usize,
    /// Bytes of each of the `n` rings of the read file: a power of two.
    pub ring_bytes: u64,
    /// Bytes of the write file's ring: a power of two.
    pub write_ring_bytes: u64,
}

impl RegisterLimits {
    /// A batch takes no further request once its payloads are past this many bytes: a small part of
    /// a ring, since a ring has to hold all batches since the last stable checkpoint.
    pub fn soft_batch_bytes(&self) -> usize {
        SOFT_BATCH_BYTES.min(usize::try_from(self.ring_bytes / 32).unwrap_or(SOFT_BATCH_BYTES))
    }

    /// The largest body that a frame or record can have, in bytes: a batch just below
    /// [`Self::soft_batch_bytes`] that takes one more request of the largest size.
    pub fn max_body_bytes(&self) -> usize {
        let headers = MAX_ORDERS_PER_BATCH * crate::order::ORDER_HEADER_BYTES;
        4096 + self.soft_batch_bytes() + self.max_payload_bytes + headers
    }

    /// The [`weight`](crate::order::weight) of the requests between two checkpoints. Four times
    /// that weight fills a ring. Section 6 calls it `K`.
    pub fn checkpoint_weight(&self) -> u64 {
        self.ring_bytes / 4
    }
}

/// A disk with less free space counts as full (R11). File systems refuse writes before it is 0.
pub(crate) const FULL_DISK_BYTES: u64 = 8 << 20;

/// The bytes of debug lines that a process writes in a second. Further lines are only counted.
pub(crate) const DEBUG_BYTES_PER_SECOND: usize = 256 << 10;
