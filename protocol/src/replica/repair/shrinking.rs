//! Ends a term once the state has shrunk (U16). The application's footprint goes in.
//!
//! Disks and backups hold the last checkpoint, and an idle cluster's next one may be days away. In
//! every release, a new term begins with one. All replicas see the same sizes and about the same
//! age of the term, so they leave it together.

use shared_registers::ids::{Micros, Term};

use crate::application::Application;
use crate::canary::{Canary, broken};
use crate::limits::{SHRUNK_AGE, SHRUNK_BYTES, SHRUNK_FOR, SHRUNK_PART};

#[derive(Default)]
pub(super) struct Shrinking {
    /// The largest footprint since a checkpoint was last due.
    peak: u64,
    /// Since when it has been much smaller.
    since: Option<Micros>,
}

impl Shrinking {
    /// For a replica that starts from a snapshot with so many bytes of the application.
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
        if self.peak - bytes < SHRUNK_BYTES.max(self.peak / SHRUNK_PART) {
            self.since = None;
        } else if self.since.is_none() && !application.has_upkeep() {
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
