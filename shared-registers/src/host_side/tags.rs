//! Lets a restarting host tell the records that it has stored from all other bytes in its ring
//! buffers. Each record is followed by a *trailer* with a *tag*: a keyed hash of the record and its
//! offset (T1 to T3).
//!
//! A CRC cannot do that after a power failure, because clients choose the payloads. A page may have
//! the CRC of the zeros that stay in its place, or look like the next record.
//!
//! No guest or client may learn the key. From the offset at which tags began, a missing trailer is
//! damage, because a forger could otherwise leave it out. Hosts without tags leave room for
//! trailers too, so that a record which fits at its own host also fits at a host with tags.
//!
//! `docs/internals/protocol` has the rules that labels such as T3 name, and a glossary.

use zeroize::Zeroizing;

use super::{HostRegisters, StreamFull};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::crypto::{HASHED_BYTES, Secret};
use crate::ids::ServerId;
use crate::layout::Geometry;
use crate::limits::DIGESTED_BYTES;
use crate::order::{self, OrderView};
use crate::record::{Body, HEADER_BYTES};
use crate::words::{Words, WordsMut, padded};

/// Bytes of a trailer: the words 40 and 0, and the tag. A guest takes it for a record with the
/// number 0, and skips it.
pub const TRAILER_BYTES: u64 = 40;

/// The trailer of one record.
pub type Trailer = [u8; TRAILER_BYTES as usize];

/// The key of the tags and where they begin, as kept in `registers/I/tags`. No guest may read them.
#[derive(Clone)]
pub struct Tags {
    key: Secret,
    /// Per stream, the offset from which every record has a trailer.
    from: Vec<u64>,
}

impl Tags {
    /// Encodes the file: the key, and then the offsets in little-endian.
    pub fn encode(&self) -> Zeroizing<Vec<u8>> {
        let offsets = self.from.iter().flat_map(|from| from.to_le_bytes());
        Zeroizing::new(self.key.bytes().iter().copied().chain(offsets).collect())
    }

    /// Decodes the tags of a cluster of `n` servers.
    pub fn decode(bytes: &[u8], n: usize) -> Option<Tags> {
        let (key, offsets) = bytes.split_first_chunk().filter(|(_, rest)| rest.len() == 8 * n)?;
        let from = offsets.as_chunks().0.iter().map(|from| u64::from_le_bytes(*from)).collect();
        Some(Tags { key: Secret::new(*key), from })
    }

    /// Whether the record of `writer` at offset `at` must have a trailer (T2).
    pub fn covers(&self, writer: ServerId, at: u64) -> bool {
        at >= self.from[writer.index()]
    }

    /// The trailer that belongs behind `record` at offset `at`. The digests of large payloads are
    /// computed anew, because a stored payload may be damaged beside an intact digest.
    pub fn trailer(&self, geometry: &Geometry, at: u64, record: &[u8]) -> Trailer {
        let digest = |order: &OrderView<'_>| {
            let own = order::digest(&geometry.cluster, order.id, order.payload);
            if broken(Canary::T1StoredDigest) { order.digest.0 } else { own.0 }
        };
        self.trailer_with(geometry.n, at, record, digest)
    }

    /// Computes a trailer whose tag covers the `digest` of a large payload in place of its bytes.
    /// So an append, which knows that the digests in the record are right (R1), does not hash that
    /// payload again.
    fn trailer_with(
        &self,
        n: usize,
        at: u64,
        record: &[u8],
        digest: impl Fn(&OrderView<'_>) -> [u8; 32],
    ) -> Trailer {
        let key = if broken(Canary::T1Unkeyed) { &[0; 32] } else { self.key.bytes() };
        let record = if broken(Canary::T1HeaderOnly) { &record[..HEADER_BYTES] } else { record };
        let mut hash = blake3::Hasher::new_keyed(key);
        let mut done = 0;
        if record.len() >= DIGESTED_BYTES
            && let Ok(Body::Propose(propose)) = Body::decode(&record[HEADER_BYTES + 8 * n..], n)
        {
            for order in propose.orders.iter().filter(|order| order.payload.len() >= DIGESTED_BYTES)
            {
                let start = order.payload.as_ptr().addr() - record.as_ptr().addr();
                hash.update(&record[done..start]).update(&digest(order));
                done = start + order.payload.len();
            }
        }
        // The record names its writer, so the offset is enough to bind the tag to one place.
        let tag = hash.update(&record[done..]).update(&at.to_le_bytes()).finalize();
        HASHED_BYTES.set(HASHED_BYTES.get() + hash.count());
        let mut trailer = [0; TRAILER_BYTES as usize];
        trailer[0] = TRAILER_BYTES as u8;
        trailer[16..].copy_from_slice(&tag.as_bytes()[..24]);
        trailer
    }
}

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Switches tags on, or off with `None`. `key` is used unless the file has tags already. Call
    /// this on a synced file, before anything is appended. Then sync the file again, and store the
    /// result for the next start (T2).
    pub fn tag_records(&mut self, key: Option<Secret>) -> Option<&Tags> {
        let earlier = self.tags.take();
        let new = Tags { key: key?, from: vec![u64::MAX; self.geometry.n] };
        if earlier.is_none() {
            // A running host cuts off only unexposed records, so it never gets below `from`.
            self.expose();
            self.forget_unexposed();
        }
        let mut tags = earlier.unwrap_or(new);
        for (from, stream) in tags.from.iter_mut().zip(&self.streams) {
            // This start may have cut the stream below `from`. The records that follow get tags
            // too.
            *from = stream.end().min(*from);
        }
        Some(self.tags.insert(tags))
    }

    /// The trailer of a record that is being appended, if tags are on.
    pub(super) fn new_trailer(&self, at: u64, record: &[u8]) -> Option<Trailer> {
        Some(self.tags.as_ref()?.trailer_with(self.geometry.n, at, record, |order| order.digest.0))
    }

    /// Where a stored record ends, with its trailer (T2). `None` if the trailer is wrong or
    /// missing. A record from before the first tagged offset may have one, which is not checked.
    pub(super) fn end_of_trailer(&self, writer: ServerId, at: u64, record: &[u8]) -> Option<u64> {
        let behind = at + padded(record.len());
        let mut found = Vec::new();
        let ring = self.geometry.stream_ring(writer);
        ring.get(&self.read, behind, TRAILER_BYTES as usize, &mut found);
        let is_trailer = found[..16] == u128::from(TRAILER_BYTES).to_le_bytes();
        let end = if is_trailer { behind + TRAILER_BYTES } else { behind };
        let tags = self.tags.as_ref().filter(|tags| tags.covers(writer, at));
        let unchecked = broken(Canary::T1CrcOnly) || broken(Canary::T2Optional) && !is_trailer;
        let is_right = |tags: &Tags| found == tags.trailer(&self.geometry, at, record);
        (unchecked || tags.is_none_or(is_right)).then_some(end)
    }

    /// How many more bytes the records after the stable checkpoint would take if all had trailers
    /// (T3).
    pub(super) fn missing_trailers(&self, writer: ServerId) -> u64 {
        let stream = &self.streams[writer.index()];
        let from = self.tags.as_ref().map(|tags| tags.from[writer.index()]);
        let untagged = stream.records_before(from.unwrap_or(u64::MAX));
        untagged.saturating_sub(stream.stable) * TRAILER_BYTES
    }

    /// Refuses an own record of `len` bytes if a host with tags could not hold it. Otherwise a
    /// guest whose host has no tags could stall such a host (T3).
    pub fn check_room_with_tags(&self, len: usize) -> Result<(), StreamFull> {
        let me = self.geometry.server;
        let stream = &self.streams[me.index()];
        let used = stream.end() - stream.place(stream.stable + 1) + self.missing_trailers(me);
        let fits = used + padded(len) + TRAILER_BYTES <= self.geometry.limits.ring_bytes;
        if fits || broken(Canary::T3Room) { Ok(()) } else { Err(StreamFull(me)) }
    }
}
