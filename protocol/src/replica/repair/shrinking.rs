//! Gets a new checkpoint once the state has shrunk, so that disk space comes back (U16).
//!
//! Disks and backups hold the last checkpoint, and an idle cluster's next one may be days away.
//! A new term (a change of sequencer) begins with a checkpoint, so the replica
//! leaves its term. All replicas see the same sizes and about the same age of the term, so they
//! leave it together.
//!
//! A client that fills and deletes must not cause constant changes. So every term but the first
//! must reach a least age.
//!
//! `docs/internals/protocol` has the rules that labels such as U16 name, and a glossary.

use shared_registers::ids::{Micros, Term};

use crate::application::Application;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::{SHRUNK_AGE, SHRUNK_BYTES, SHRUNK_FOR, SHRUNK_PART};

#[derive(Default)]
pub(super) struct Shrinking {
    /// The largest footprint since a checkpoint was last due.
    peak: u64,
    /// Since when the footprint has been much smaller than `peak`.
    since: Option<Micros>,
}

impl Shrinking {
    /// Starts from a snapshot in which the application's state has `peak` bytes.
    pub(super) fn with_peak(peak: u64) -> Shrinking {
        Shrinking { peak, since: None }
    }

    /// Call this between batches, with the `bytes` of the application's footprint.
    pub(super) fn on_footprint(
        &mut self,
        now: Micros,
        bytes: u64,
        is_checkpoint: bool,
        application: &dyn Application,
    ) {
        self.peak = if is_checkpoint { bytes } else { bytes.max(self.peak) };
        let worth_a_checkpoint = SHRUNK_BYTES.max(self.peak / SHRUNK_PART);
        if self.peak - bytes < worth_a_checkpoint {
            self.since = None;
        } else if self.since.is_none() && !application.has_upkeep() {
            // The timer waits for the application's upkeep, which may shrink the state further.
            self.since = Some(now);
        }
    }

    pub(super) fn wants_new_term(&self, now: Micros, term: Term, term_age: Micros) -> bool {
        let is_old = term == Term(0) || term_age >= SHRUNK_AGE;
        self.since.is_some_and(|since| now.since(since) >= SHRUNK_FOR)
            && (is_old || broken(Canary::U16AtOnce))
            && !broken(Canary::U16Never)
    }
}
