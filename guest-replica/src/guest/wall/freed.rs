//! Decides when freed memory goes back to the system (U16). The application's footprint goes in.
//!
//! A state of steady size soon uses freed memory again, and would only pay for new pages.

use protocol::limits::{SHRUNK_BYTES, SHRUNK_PART};
use shared_registers::ids::Micros;

use crate::limits::{RELEASE_EVERY, RELEASE_FOR};

#[derive(Default)]
pub(super) struct Freed {
    /// The largest footprint since it last shrank.
    peak: u64,
    next: Micros,
    until: Micros,
}

impl Freed {
    pub(super) fn is_release_due(&mut self, now: Micros, footprint: u64) -> bool {
        self.peak = self.peak.max(footprint);
        if self.peak - footprint >= SHRUNK_BYTES.max(self.peak / SHRUNK_PART) {
            (self.peak, self.until) = (footprint, now.plus(RELEASE_FOR));
        }
        let is_due = (self.next..self.until).contains(&now);
        if is_due {
            self.next = now.plus(RELEASE_EVERY);
        }
        is_due
    }
}
