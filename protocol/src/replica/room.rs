//! Keeps a replica from filling its own *ring*, the fixed space that holds its records (R7).
//!
//! Space is freed only by a stable checkpoint, which needs `f + 1` servers to append a *claim* of
//! it. If more than `f` correct servers filled their rings, too few could claim, and the cluster
//! would stop for good.
//!
//! So the *last part* of the ring is a reserve that batches, ECHOs and heartbeats never enter. It
//! is for CHANGEs, empty first proposals of a term, claims and one vote per term. That is enough to
//! begin a new term, which brings a checkpoint and so frees space.
//!
//! The sequencer's checkpoint window also limits its proposals, but is not enough. It does not
//! count uncommitted batches of earlier terms, which may include an earlier guest's frames.
//!
//! `docs/internals/protocol` has the rules that labels such as R7 name, and a glossary.

use shared_registers::host_side::TRAILER_BYTES;
use shared_registers::limits::{AHEAD_BYTES, MAX_ORDERS_PER_BATCH, RegisterLimits};
use shared_registers::order::ORDER_HEADER_BYTES;
use shared_registers::record::HEADER_BYTES;

use super::Config;
use super::frames::Frames;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::{BEAT_BYTES, LAST_PART};

/// The free space in the rings.
pub(super) struct Room {
    /// `None` until the host has reported the free space. Everything fits until then.
    own: Option<OwnRing>,
    /// The free bytes in the fullest ring of all.
    least_free: u64,
    stamp_bytes: u64,
}

/// The own ring as the host last reported it, in bytes.
#[derive(Clone, Copy)]
struct OwnRing {
    free: u64,
    /// The size of the reserve.
    last_part: u64,
    /// The space that the largest batch takes.
    largest: u64,
}

impl Config {
    /// The most bytes that the host adds to a frame's body to make it a record.
    fn stamp_bytes(&self) -> u64 {
        (HEADER_BYTES + 8 * self.n + 8) as u64 + TRAILER_BYTES
    }

    /// The ring space needed by the largest batch that this replica may propose.
    pub fn largest_batch(&self, limits: &RegisterLimits) -> u64 {
        let fewer = MAX_ORDERS_PER_BATCH - self.orders_per_batch.min(MAX_ORDERS_PER_BATCH);
        (limits.max_body_bytes() - fewer * ORDER_HEADER_BYTES) as u64 + self.stamp_bytes()
    }
}

impl Room {
    pub(super) fn new(config: &Config) -> Room {
        Room { own: None, least_free: u64::MAX, stamp_bytes: config.stamp_bytes() }
    }

    pub(super) fn set_own(&mut self, free: u64, limits: &RegisterLimits, config: &Config) {
        let last_part = limits.ring_bytes / LAST_PART;
        self.own = Some(OwnRing { free, last_part, largest: config.largest_batch(limits) });
    }

    pub(super) fn set_least(&mut self, free: u64) {
        self.least_free = free;
    }

    /// Whether some server has no room to propose a batch, and so needs a new term (U1).
    pub(super) fn some_ring_is_full(&self) -> bool {
        self.own.is_some_and(|own| self.least_free < own.last_part + own.largest)
    }

    /// Whether the last part of the ring stays free after the frames in flight, and `more` bytes.
    fn fits(&self, frames: &Frames, more: u64) -> bool {
        let in_flight = frames.bytes() + frames.in_flight() as u64 * self.stamp_bytes;
        // An ECHO is a vote into which the host copies the whole proposal, so its record can be far
        // larger than its frame (Y3).
        let echoed = frames.echoes() as u64 * self.largest_echoed();
        self.own.is_none_or(|own| own.free >= in_flight + echoed + more + own.last_part)
    }

    /// Whether the last part stays free after a heartbeat (U4).
    pub(super) fn fits_beat(&self, frames: &Frames) -> bool {
        broken(Canary::U4InReserve) || self.fits(frames, self.stamp_bytes + BEAT_BYTES)
    }

    /// Whether the last part stays free if one more batch is proposed, of any size.
    pub(super) fn fits_batch(&self, frames: &Frames) -> bool {
        broken(Canary::R7Room) || self.own.is_none_or(|own| self.fits(frames, own.largest))
    }

    /// Whether half of the ring is free, so that an ECHO may be written. ECHOs only save time, and
    /// must leave room for a later term as the sequencer (Y4).
    pub(super) fn fits_echo(&self, frames: &Frames) -> bool {
        // `fits` adds the last part, which completes the half.
        let half = self.own.map_or(0, |own| own.last_part * (LAST_PART / 2 - 1));
        self.fits(frames, half.max(self.largest_echoed() + 2 * self.stamp_bytes))
    }

    fn largest_echoed(&self) -> u64 {
        self.own.map_or(0, |own| own.largest.min(AHEAD_BYTES as u64))
    }

    /// Whether another vote may be written in a term. The first may use the reserve, because the
    /// term's checkpoint needs it.
    pub(super) fn fits_vote(&self, frames: &Frames, has_voted: bool) -> bool {
        !has_voted || self.fits(frames, 0)
    }
}
