//! Decides when a client skips queries, because ordering is quicker for now (Q3). The outcomes of
//! queries go in, and the end of a pause comes out.

use shared_registers::ids::Micros;

use crate::limits::{QUERY_DEBT, QUERY_LAG, QUERY_PAUSE, QUERY_PAUSE_CAP};

/// A failed query adds this much debt, and an accepted one pays 1.
const DEBT_PER_FAILURE: u32 = 2;
/// The average lag moves by this fraction towards each new value.
const SMOOTHING: u64 = 16;

#[derive(Default)]
pub(super) struct Pauses {
    until: Micros,
    /// The length of the last pause.
    length: Micros,
    debt: u32,
    /// The average time for which the last answer has kept a query waiting.
    lag: u64,
    /// When a decline was last counted.
    declined_at: Option<Micros>,
}

impl Pauses {
    pub(super) fn is_paused(&self, now: Micros) -> bool {
        now < self.until
    }

    /// Without the lag, one server could delay each read by almost the time-out.
    pub(super) fn on_accepted(&mut self, now: Micros, lag: Micros) {
        self.debt = self.debt.saturating_sub(1);
        self.lag = self.lag - self.lag / SMOOTHING + lag.0 / SMOOTHING;
        if self.lag > QUERY_LAG.0 {
            self.pause(now);
        }
    }

    pub(super) fn on_failed(&mut self, now: Micros) {
        self.debt += DEBT_PER_FAILURE;
        if self.debt >= QUERY_DEBT {
            self.pause(now);
        }
    }

    /// All queries that were open at a decline may have its cause, which their ordering ends (Q5).
    pub(super) fn on_declined(&mut self, now: Micros, sent: Micros) {
        if self.declined_at.is_none_or(|at| sent >= at) {
            self.declined_at = Some(now);
            self.on_failed(now);
        }
    }

    /// A pause is twice as long as the last one, unless queries have worked for a while.
    pub(super) fn pause(&mut self, now: Micros) {
        (self.debt, self.lag) = (0, 0);
        if self.is_paused(now) {
            return;
        }
        let is_repeated = now.since(self.until) < self.length.plus(QUERY_PAUSE);
        let doubled = if is_repeated { Micros(2 * self.length.0) } else { Micros(0) };
        self.length = doubled.clamp(QUERY_PAUSE, QUERY_PAUSE_CAP);
        self.until = now.plus(self.length);
    }
}
