//! Decides when to write a [beat](crate::beat), so that guards see which guests work (U4). The
//! time goes in.

use shared_registers::ids::Micros;

use crate::limits::BEAT_EVERY;

#[derive(Default)]
pub(super) struct Beats {
    /// When the last beat was written, or the replica first acted.
    last: Option<Micros>,
}

impl Beats {
    /// `for_guard` is how often the guard wants to see a record.
    pub(super) fn is_due(&mut self, now: Micros, for_guard: Option<Micros>) -> bool {
        let every = for_guard.map_or(BEAT_EVERY, |every| every.min(BEAT_EVERY));
        now.since(*self.last.get_or_insert(now)) >= every
    }

    pub(super) fn on_written(&mut self, now: Micros) {
        self.last = Some(now);
    }
}
