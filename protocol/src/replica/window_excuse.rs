//! Limits how long a full checkpoint window excuses the sequencer for a waiting request (P3, U3).
//!
//! Streams have a fixed size, so the sequencer must stop proposing when too many requests have
//! piled up since the last stable checkpoint: the *window* is full. Another sequencer could do no
//! better, so the request's timer restarts when the window opens.
//!
//! A lying sequencer could refill the window again and again, and so ignore a request for ever. The
//! excuse therefore ends once a few checkpoints have become stable during the wait. That number
//! doubles, up to a cap, whenever it has cost a sequencer its term, in case that one was correct.
//!
//! `docs/internals/protocol` has the rules that labels such as U3 name, and a glossary.

use std::collections::VecDeque;

use shared_registers::ids::Micros;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::{EXCUSED_CHECKPOINTS, EXCUSED_CHECKPOINTS_CAP, STABLE_TIMES_KEPT};

pub(super) struct WindowExcuse {
    is_full: bool,
    /// When the window was last full.
    last_full: Micros,
    /// When the last checkpoints became stable, oldest first.
    stable_at: VecDeque<Micros>,
    /// A request is excused until this many checkpoints have become stable during its wait.
    checkpoints: usize,
}

impl WindowExcuse {
    pub(super) fn new() -> WindowExcuse {
        let (stable_at, checkpoints) = (VecDeque::new(), EXCUSED_CHECKPOINTS);
        WindowExcuse { is_full: false, last_full: Micros(0), stable_at, checkpoints }
    }

    pub(super) fn on_window(&mut self, now: Micros, is_full: bool) {
        // A window that has just opened counts as full until now.
        if self.is_full || is_full {
            self.last_full = now;
        }
        self.is_full = is_full;
    }

    pub(super) fn on_stable(&mut self, now: Micros) {
        if self.stable_at.len() == STABLE_TIMES_KEPT {
            self.stable_at.pop_front();
        }
        self.stable_at.push_back(now);
    }

    /// When the timer starts for a request that began to wait at `since`: when the window was last
    /// full, but no later than the checkpoint that used up the excuse.
    pub(super) fn timer_start(&self, since: Micros) -> Micros {
        if self.last_full <= since {
            return since;
        }
        let before = self.stable_at.partition_point(|at| *at <= since);
        let used_up = self.stable_at.get(before + self.checkpoints - 1);
        let used_up = used_up.filter(|_| !broken(Canary::U3AlwaysExcused));
        used_up.map_or(self.last_full, |at| self.last_full.min(*at))
    }

    /// Notes that the replica leaves the term for a request that began to wait at `since`. If the
    /// excuse was cut short, it doubles, because a correct sequencer may need more checkpoints.
    pub(super) fn on_overdue(&mut self, since: Micros) {
        if self.timer_start(since) < self.last_full {
            self.checkpoints = (2 * self.checkpoints).min(EXCUSED_CHECKPOINTS_CAP);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u3_the_excuse_ends_at_the_fourth_checkpoint_and_next_time_at_the_eighth() {
        let mut excuse = WindowExcuse::new();
        (1..=20).for_each(|at| excuse.on_stable(Micros(10 * at)));
        excuse.on_overdue(Micros(15));
        assert_eq!(excuse.timer_start(Micros(15)), Micros(15), "the window was never full");
        excuse.on_window(Micros(205), true);
        assert_eq!(excuse.timer_start(Micros(175)), Micros(205), "three checkpoints");
        assert_eq!(excuse.timer_start(Micros(15)), Micros(50));
        excuse.on_overdue(Micros(15));
        assert_eq!(excuse.timer_start(Micros(15)), Micros(90));
    }
}
