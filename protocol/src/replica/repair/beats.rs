//! Decides when to write a heartbeat record, a [beat](crate::beat) (U4).
//!
//! A *guard* is the trusted process that regularly replaces its server's guest. So that not too
//! many guests are away at once, it does so only while it sees records of the others. Without
//! beats, one guest with nothing to vote for would look dead, and could stop all replacements. The
//! interval is therefore never longer than the guard asks for.
//!
//! `docs/internals/protocol` has the rules that labels such as U4 name, and a glossary.

use shared_registers::ids::Micros;

use crate::limits::BEAT_EVERY;

#[derive(Default)]
pub(super) struct Beats {
    /// When the last beat was written, or the replica first acted.
    last: Option<Micros>,
}

impl Beats {
    /// Whether a beat is due. `for_guard` is how often the guard wants to see a record. The first
    /// call only starts the timer.
    pub(super) fn is_due(&mut self, now: Micros, for_guard: Option<Micros>) -> bool {
        let every = for_guard.map_or(BEAT_EVERY, |every| every.min(BEAT_EVERY));
        now.since(*self.last.get_or_insert(now)) >= every
    }

    pub(super) fn on_written(&mut self, now: Micros) {
        self.last = Some(now);
    }
}
