//! Decides when it is a guest's turn to ask for higher limits (W5). The time, the size of the state
//! and the use of memory and disk go in.
//!
//! All guests hold the same state, so the turns begin for all together. They are spread over time,
//! and over the room that is left. A guest's turn comes by whichever passes first.

use guard::limits::STATE_FACTOR;
use shared_registers::ids::Micros;

use crate::limits::{BYTES_LOADED_PER_US, OUTGROWN_PERCENT, OUTGROWN_STATE_PERCENT, OUTGROWN_TURN};

/// The bytes of a guest's memory or disk.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) used: u64,
    pub(super) limit: u64,
    /// What a guest needs without any state.
    pub(super) base: u64,
}

impl Usage {
    /// Whether the limit is too low for this multiple of a state.
    pub(super) fn is_below(self, state: u64, factor: u64) -> bool {
        state.saturating_mul(factor) > self.limit.saturating_sub(self.base)
    }

    fn is_tight(self, state: u64) -> bool {
        let reaches = |bytes: u64, percent| bytes / percent >= self.limit / 100;
        let is_filling =
            reaches(self.used, OUTGROWN_PERCENT) || reaches(state, OUTGROWN_STATE_PERCENT);
        // Otherwise the next guest would get the same limit.
        is_filling && self.is_below(state, STATE_FACTOR)
    }
}

/// One guest's turn.
pub(super) struct Turn {
    place: u64,
    servers: u64,
    /// Once the turns have begun: the time, and the use of each resource, at which this one comes.
    due: Option<(Micros, [u64; 2])>,
}

impl Turn {
    pub(super) fn new(place: u64, servers: u64) -> Turn {
        Turn { place, servers, due: None }
    }

    pub(super) fn has_come(&mut self, now: Micros, state: u64, usages: [Usage; 2]) -> bool {
        if self.due.is_none() && usages.iter().any(|usage| usage.is_tight(state)) {
            let wait = self.place * (OUTGROWN_TURN.0 + state / BYTES_LOADED_PER_US);
            let share = |usage: Usage| usage.limit.saturating_sub(usage.used) / self.servers;
            let marks = usages.map(|usage| usage.used + self.place * share(usage));
            self.due = Some((now.plus(Micros(wait)), marks));
        }
        self.due.is_some_and(|(at, marks)| {
            now >= at || usages.iter().zip(marks).any(|(usage, mark)| usage.used > mark)
        })
    }
}

#[cfg(test)]
mod tests {
    use guard::limits::{BASE_DISK, BASE_MEMORY};

    use super::*;

    const MIB: u64 = 1 << 20;
    const LIMIT: u64 = 2000 * MIB;

    /// The second in which each guest asks, within 1,000. `sizes` gives the MiB of the state, and
    /// of the memory in use, in each second.
    fn seconds(servers: u64, sizes: impl Fn(u64) -> (u64, u64)) -> Vec<u64> {
        let asks = |place| {
            let mut turn = Turn::new(place, servers);
            (0..1_000).find(|second| {
                let (state, used) = sizes(*second);
                let memory = Usage { used: used * MIB, limit: LIMIT, base: BASE_MEMORY };
                let disk = Usage { used: state * MIB, limit: 100 * LIMIT, base: BASE_DISK };
                turn.has_come(Micros::from_ms(1_000 * second), state * MIB, [memory, disk])
            })
        };
        (0..servers).filter_map(asks).collect()
    }

    #[test]
    fn w5_fast_growth_spreads_the_turns_over_the_room_that_is_left() {
        // The memory is full in second 63.
        let growing = |second| (30 * second, 110 + 30 * second);
        assert_eq!(seconds(3, growing), [34, 44, 54]);
        assert_eq!(seconds(5, growing), [34, 40, 46, 52, 58]);
        assert_eq!(seconds(7, growing), [34, 39, 43, 47, 51, 55, 59]);
    }

    #[test]
    fn w5_after_a_leap_the_turns_go_by_time() {
        let leaping = |second| if second < 10 { (100, 300) } else { (1500, 1900) };
        assert_eq!(seconds(3, leaping), [10, 44, 77]);
    }

    #[test]
    fn w5_a_state_below_half_of_the_limit_counts_only_if_it_fills_it_and_would_get_more() {
        assert_eq!(seconds(3, |_| (999, 1699)), [0_u64; 0]);
        assert_eq!(seconds(3, |_| (400, 1900)), [0_u64; 0]);
        assert_eq!(seconds(3, |_| (500, 1700)), [0, 13, 25]);
    }
}
