//! Decides when a test checks the invariants of a host or a guest.

/// The gap between two checks is this fraction of the steps so far.
const STEPS_PER_GAP: u64 = 64;

/// Picks the steps after which to check the invariants.
///
/// A check goes through the whole state, which grows with the steps. So each of the first steps is
/// checked, and then the gaps grow too. No random number is drawn, so a seed's run stays the same.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckSchedule {
    steps: u64,
    next_check: u64,
}

impl CheckSchedule {
    /// For a test that damages the state on purpose.
    pub const NEVER: CheckSchedule = CheckSchedule { steps: 0, next_check: u64::MAX };

    /// Counts a step, and returns whether to check after it.
    ///
    /// No check is due while a canary is switched on. An invariant would notice the broken rule
    /// first, and the canary would no longer test the checker that it is meant for.
    pub fn is_due(&mut self) -> bool {
        self.steps += 1;
        if self.steps < self.next_check {
            return false;
        }
        self.next_check = self.steps + 1 + self.steps / STEPS_PER_GAP;
        !protocol::canary::is_any_broken()
    }
}
