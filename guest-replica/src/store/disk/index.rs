//! Encodes and decodes the disk's index, which maps each file to its blocks.
//!
//! ```text
//! tag | bytes behind the digest u32 | digest of them | generation u64 | files u32 |
//! per file, in the order of their names: kind u8, digest, size u64, runs u32 |
//!          per run: first block u32, blocks u32
//! ```
//!
//! The digest only detects a partly written index. It does not authenticate the index, because
//! anyone who can write the disk can compute it.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::crypto::{DIGEST_BYTES, Digest};

use super::{BLOCK, FIRST_BLOCK};
use crate::limits::{DISK_INDEX_BYTES, SNAPSHOTS_STORED};
use crate::store::files::Name;

/// The first bytes of an index. A new layout needs a new number.
const TAG: &[u8; 16] = b"difato disk 0001";
/// Its tag, length and digest.
pub(super) const HEAD_BYTES: usize = TAG.len() + 4 + DIGEST_BYTES;
const FILE_BYTES: usize = 1 + DIGEST_BYTES + 8 + 4;
const RUN_BYTES: usize = 8;
const MANIFEST: u8 = 1;
const PART: u8 = 2;

/// Contiguous blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    pub(super) first: u32,
    pub(super) blocks: u32,
}

impl Run {
    /// Removes and returns up to `blocks` blocks from the front.
    pub(super) fn split_off(&mut self, blocks: u32) -> Run {
        let taken = Run { first: self.first, blocks: blocks.min(self.blocks) };
        self.first += taken.blocks;
        self.blocks -= taken.blocks;
        taken
    }
}

/// A file's size and blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Allocation {
    pub(super) size: u64,
    pub(super) runs: Vec<Run>,
}

/// All files of a disk.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Index {
    /// Increases by one with each index, and wraps around.
    pub(super) generation: u64,
    pub(super) files: BTreeMap<Name, Allocation>,
}

impl Index {
    /// Returns `Greater` if this index was written after `other`.
    pub(super) fn cmp_generation(&self, other: &Index) -> Ordering {
        (self.generation.wrapping_sub(other.generation) as i64).cmp(&0)
    }
}

/// An index, head included.
pub(super) fn encode(generation: u64, files: &BTreeMap<Name, Allocation>) -> Vec<u8> {
    let mut out = vec![0; HEAD_BYTES];
    out.put_u64(generation);
    out.put_u32(files.len() as u32);
    for (name, place) in files {
        let (kind, digest) = match name {
            Name::Manifest(digest) => (MANIFEST, digest),
            Name::Part(digest) => (PART, digest),
        };
        out.push(kind);
        out.extend_from_slice(&digest.0);
        out.put_u64(place.size);
        out.put_u32(place.runs.len() as u32);
        for run in &place.runs {
            out.put_u32(run.first);
            out.put_u32(run.blocks);
        }
    }
    fill_head(&mut out);
    out
}

/// Writes the head at the start of `out`, for the bytes after it.
pub(super) fn fill_head(out: &mut [u8]) {
    let mut head = Vec::with_capacity(HEAD_BYTES);
    head.extend_from_slice(TAG);
    head.put_u32((out.len() - HEAD_BYTES) as u32);
    head.extend_from_slice(&Digest::of(&[&out[HEAD_BYTES..]]).0);
    out[..HEAD_BYTES].copy_from_slice(&head);
}

/// The header of an index.
pub(super) struct Head {
    /// The number of bytes that follow. They always fit the slot.
    pub(super) len: usize,
    digest: Digest,
}

impl Head {
    pub(super) fn decode(bytes: &[u8; HEAD_BYTES]) -> Result<Head, Malformed> {
        let mut from = Reader::new(bytes);
        if from.array()? != TAG {
            return Err(Malformed);
        }
        let (len, digest) = (from.u32()? as usize, Digest(*from.array()?));
        if len > DISK_INDEX_BYTES - HEAD_BYTES {
            return Err(Malformed);
        }
        Ok(Head { len, digest })
    }

    /// Whether these are the bytes that were written after it.
    pub(super) fn covers(&self, bytes: &[u8]) -> bool {
        Digest::of(&[bytes]) == self.digest
    }
}

/// Decodes the bytes after the header, for a disk of `end` blocks. Also returns the free blocks,
/// and checks that no block belongs to two files.
pub(super) fn decode(head: &Head, bytes: &[u8], end: u32) -> Result<(Index, Vec<Run>), Malformed> {
    if !head.covers(bytes) {
        return Err(Malformed);
    }
    let mut from = Reader::new(bytes);
    let generation = from.u64()?;
    let count = from.u32()? as usize;
    if count > from.left() / FILE_BYTES {
        return Err(Malformed);
    }
    let (mut files, mut taken, mut manifests) = (BTreeMap::new(), Vec::new(), 0);
    for _ in 0..count {
        let (name, place) = decode_file(&mut from)?;
        manifests += usize::from(matches!(name, Name::Manifest(_)));
        let in_order = files.last_key_value().is_none_or(|(last, _)| *last < name);
        // There is one extra manifest while a new snapshot is being stored.
        if !in_order || manifests > SNAPSHOTS_STORED + 1 {
            return Err(Malformed);
        }
        taken.extend_from_slice(&place.runs);
        files.insert(name, place);
    }
    from.end()?;
    let free = gaps(taken, end)?;
    Ok((Index { generation, files }, free))
}

fn decode_file(from: &mut Reader<'_>) -> Result<(Name, Allocation), Malformed> {
    let (kind, digest) = (from.u8()?, Digest(*from.array()?));
    let name = match kind {
        MANIFEST => Name::Manifest(digest),
        PART => Name::Part(digest),
        _ => return Err(Malformed),
    };
    let (size, count) = (from.u64()?, from.u32()? as usize);
    if count > from.left() / RUN_BYTES {
        return Err(Malformed);
    }
    let mut runs = Vec::with_capacity(count);
    for _ in 0..count {
        runs.push(Run { first: from.u32()?, blocks: from.u32()? });
    }
    let blocks: u64 = runs.iter().map(|run| u64::from(run.blocks)).sum();
    if blocks != size.div_ceil(BLOCK) {
        return Err(Malformed);
    }
    Ok((name, Allocation { size, runs }))
}

/// Returns the gaps between the runs on a disk of `end` blocks, lowest first. Fails if a run is
/// empty, is out of range, or overlaps another.
pub(super) fn gaps(mut taken: Vec<Run>, end: u32) -> Result<Vec<Run>, Malformed> {
    taken.sort_unstable();
    let (mut free, mut next) = (Vec::new(), FIRST_BLOCK);
    let mut gap = |first: u32, until: u32| {
        if first < until {
            free.push(Run { first, blocks: until - first });
        }
    };
    for run in taken {
        if run.blocks == 0 || run.first < next {
            return Err(Malformed);
        }
        gap(next, run.first);
        next = run.first.checked_add(run.blocks).filter(|next| *next <= end).ok_or(Malformed)?;
    }
    gap(next, end);
    Ok(free)
}
