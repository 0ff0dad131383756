//! Detects a stalled host agent, such as a stopped process or one that waits for its disk.
//!
//! The input is the host's hints. They include the time since each peer was heard, so a running
//! host changes them many times a second. The output is how long they have been unchanged.

use shared_registers::ids::Micros;

use super::registers::HostHint;
use crate::limits::{HINTS_EVERY, HOST_STILL};

/// What the host showed last.
#[derive(Default)]
pub(super) struct Pulse {
    hints: Vec<HostHint>,
    looked: Micros,
    /// How long the hints have been unchanged. Pauses of the guest do not count.
    same: Micros,
}

impl Pulse {
    /// Takes in what the host shows now. Call this every [`HINTS_EVERY`], or more often.
    pub(super) fn update(&mut self, now: Micros, hints: &[HostHint]) {
        let passed = now.since(std::mem::replace(&mut self.looked, now));
        self.same = self.same.plus(passed.min(Micros(10 * HINTS_EVERY.0)));
        if self.hints != hints {
            hints.clone_into(&mut self.hints);
            self.same = Micros(0);
        }
    }

    /// How long the host has been stalled, if it is. `exchange` is its normal update interval.
    pub(super) fn stalled_for(&self, exchange: Micros) -> Option<Micros> {
        (self.same > HOST_STILL.max(Micros(exchange.0.saturating_mul(4)))).then_some(self.same)
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::layout::LinkState;

    use super::*;

    #[test]
    fn a_host_that_shows_nothing_new_stands_still() {
        let hints = |silence| [HostHint { state: LinkState::Up, silence: Micros(silence) }];
        let (mut pulse, often) = (Pulse::default(), Micros::from_ms(25));
        let mut now = Micros(0);
        let mut look = |pulse: &mut Pulse, after: Micros, silence| {
            now = now.plus(after);
            pulse.update(now, &hints(silence));
        };
        look(&mut pulse, HINTS_EVERY, 1);
        // This guest was stopped, and not its host.
        look(&mut pulse, Micros(10 * HOST_STILL.0), 1);
        assert_eq!(pulse.stalled_for(often), None);
        let looks = HOST_STILL.0 / HINTS_EVERY.0;
        (0..looks).for_each(|_| look(&mut pulse, HINTS_EVERY, 1));
        assert!(pulse.stalled_for(often).is_some());
        assert_eq!(pulse.stalled_for(HOST_STILL), None, "it shows something new as seldom");
        look(&mut pulse, HINTS_EVERY, 2);
        assert_eq!(pulse.stalled_for(often), None);
    }
}
