//! The bounds of the reader and the writer.

use std::ops::RangeInclusive;

/// Bytes of a page. etcd takes the size of its machine's memory pages.
pub(crate) const PAGE_SIZES: RangeInclusive<u64> = 1 << 10..=1 << 16;
/// Bytes of a leaf. bbolt puts up to four large values into one.
pub(crate) const MAX_LEAF_BYTES: u64 = 64 << 20;
/// Bytes of a branch.
pub(crate) const MAX_BRANCH_BYTES: u64 = 1 << 20;
/// Levels of a tree.
pub(crate) const MAX_DEPTH: usize = 32;
/// Characters of a version that are kept.
pub(crate) const MAX_VERSION_CHARS: usize = 32;
/// Bytes that are hashed at a time.
pub(crate) const HASHED_BYTES: usize = 256 << 10;
/// Keys whose sizes are in memory at a time. They take 17 MiB.
pub(crate) const KEYS_PER_PASS: usize = 900_000;
/// Points in the history at which the size of the keys is measured.
pub(crate) const MEASURED_POINTS: usize = 4096;
/// Keys of a fingerprint. Each takes about 100 bytes of memory.
pub(crate) const MAX_COMPARED_KEYS: usize = 20_000_000;
/// Its leases.
pub(crate) const MAX_COMPARED_LEASES: usize = 20_000_000;
/// The bytes of its users and roles.
pub(crate) const MAX_COMPARED_USER_BYTES: usize = 16 << 20;
/// Bytes of a record in etcd's log.
pub(crate) const MAX_LOG_RECORD_BYTES: u64 = 128 << 20;

/// Bytes of a page that is written.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Bytes at which a written leaf ends. With several pages, little of it is padding.
pub(crate) const LEAF_BYTES: usize = 28 << 10;
/// Children of a written branch. They fit into one page.
pub(crate) const MAX_CHILDREN: usize = 100;
