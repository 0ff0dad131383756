//! Rewrites sparse segments after the state has shrunk (U16). The footprint goes in with each batch,
//! and removed items leave the store. At level 0 nothing here has an effect.
//!
//! The store itself waits until half of a segment is removed, which a scattered delete may never
//! reach. A stricter bound at all times would slow every load that overwrites.

use serde::{Deserialize, Serialize};

use super::Service;
use crate::limits::{
    DEFRAGMENT_AFTER_PART, DEFRAGMENT_AFTER_SEGMENTS, DEFRAGMENTED_PER_BATCH, KEPT_DEAD_PART,
};

/// Part of the state from level 1 on.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Defragmentation {
    /// The most bytes of data and history since the last one began.
    peak: u64,
    /// How many more segments it may rewrite. So it ends even if requests keep removing items.
    left: u64,
}

impl Service {
    fn live_bytes(&self) -> u64 {
        let now = self.measure();
        now.data + now.history
    }

    fn has_shrunk(&self) -> bool {
        let peak = self.store.defragmentation.peak;
        let least = DEFRAGMENT_AFTER_SEGMENTS * self.store.segment_bytes();
        peak.saturating_sub(self.live_bytes()) >= least.max(peak / DEFRAGMENT_AFTER_PART)
    }

    pub(super) fn is_defragmenting(&self) -> bool {
        self.rules.defragments && (self.store.defragmentation.left > 0 || self.has_shrunk())
    }

    /// One batch's share. It waits for the garbage, or it would rewrite segments twice.
    pub(super) fn defragment(&mut self) {
        if !self.rules.defragments {
            return;
        }
        let live = self.live_bytes();
        let Defragmentation { peak, left } = self.store.defragmentation;
        let mut next = Defragmentation { peak: peak.max(live), left };
        if self.spaces.with_garbage().is_none() {
            if self.has_shrunk() {
                next = Defragmentation { peak: live, left: self.store.count_sealed() };
            }
            let steps = next.left.min(DEFRAGMENTED_PER_BATCH);
            let has_more = (0..steps).all(|_| self.store.rewrite_sparsest_beyond(KEPT_DEAD_PART));
            next.left = if has_more { next.left - steps } else { 0 };
        }
        self.store.defragmentation = next;
    }
}
