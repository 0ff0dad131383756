//! Excuses the sequencer for the time that heavy requests take to execute (P3).
//!
//! A replica neither votes nor proposes while its application runs. Every replica executes the same
//! requests, so a replica's own time tells how long the others are busy. Without this excuse, a
//! request that takes longer than `T_change` would cost a correct sequencer its term.
//!
//! `docs/internals/protocol` has the rules that labels such as P3 name, and a glossary.

use std::collections::VecDeque;
use std::ops::Range;

use shared_registers::ids::Micros;

use crate::limits::{EXCUSED_EXECUTIONS, SLOWER_SERVER_FACTOR};

#[derive(Default)]
pub(super) struct WorkExcuse {
    /// When the slowest correct server may be busy with each of the last heavy executions. The
    /// bound of [`EXCUSED_EXECUTIONS`] keeps a sequencer from ignoring a request for ever, by
    /// proposing heavy ones all the time.
    busy_times: VecDeque<Range<Micros>>,
}

impl WorkExcuse {
    /// Notes a heavy execution. Another correct server may be slower, so a multiple is excused.
    pub(super) fn on_execution(&mut self, began: Micros, ended: Micros) {
        if self.busy_times.len() == EXCUSED_EXECUTIONS {
            self.busy_times.pop_front();
        }
        let longest = Micros(ended.since(began).0.saturating_mul(SLOWER_SERVER_FACTOR));
        self.busy_times.push_back(began..began.plus(longest));
    }

    /// The time to add to a timer that started at `start`: the part of each busy time after it.
    pub(super) fn after(&self, start: Micros) -> Micros {
        let overlaps = self.busy_times.iter().map(|busy| busy.end.since(busy.start.max(start)));
        overlaps.fold(Micros(0), Micros::plus)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p3_work_excuses_twice_its_time_but_not_before_the_timer_starts() {
        let mut excuse = WorkExcuse::default();
        excuse.on_execution(Micros(100), Micros(130));
        let excused = [0, 100, 140, 160, 500].map(|start| excuse.after(Micros(start)).0);
        assert_eq!(excused, [60, 60, 20, 0, 0]);
    }

    #[test]
    fn p3_endless_heavy_requests_excuse_only_a_bounded_time() {
        let mut excuse = WorkExcuse::default();
        for began in (0..1000).step_by(10) {
            excuse.on_execution(Micros(began), Micros(began + 10));
        }
        assert_eq!(excuse.after(Micros(0)), Micros(20 * EXCUSED_EXECUTIONS as u64));
    }
}
