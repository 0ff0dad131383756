//! Prepares for a forced turn (U18). The guard's notice goes in, and a fresh snapshot comes out.
//!
//! The next guest may find no other server that can send it the state. So this one does not rely
//! on what it once wrote to its disk.

use guard::limits::SKIPPED_TURNS;

use super::Guest;

impl Guest<'_> {
    /// Acts once before each turn that the guard may force.
    pub(super) fn prepare_for_forced_turn(&mut self) {
        let Some(notice) = self.guard_notice() else { return };
        let turns_missed = notice.turns_missed;
        let is_next = turns_missed >= SKIPPED_TURNS && notice.forced_turn_at_ms != 0;
        if is_next && turns_missed != self.prepared_at_turn && self.core.is_active() {
            self.prepared_at_turn = turns_missed;
            tracing::info!("the guard may force this guest's next turn; storing the state anew");
            self.store.distrust_parts();
            self.core.renew_checkpoint();
        }
    }
}
