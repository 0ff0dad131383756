//! The schedule by which each server's *guest*, the process that an attacker may control, is
//! replaced with a clean one (proactive rejuvenation).
//!
//! A guest is down while it restarts, so the servers must not replace theirs at the same time. A
//! period is therefore divided into `n` *turns* by the wall clock, and turn `t` belongs to server
//! `t mod n`. The first half of a turn is for the replacement, and the second half for the restart.
//! Hosts exchange no messages for this. Their clocks must differ by less than half a turn.
//!
//! `docs/internals/protocol` has the rules that labels such as U18 name, and a glossary.

use std::time::Duration;

use shared_registers::ids::ServerId;

use crate::limits::{MIN_TURN, SILENCE};

/// The turns of one server.
pub struct Turns {
    me: ServerId,
    pub(crate) n: usize,
    /// The length of one turn.
    pub(crate) turn: Duration,
    /// The number of the last turn that was taken or reported as missed. No turn counts twice.
    last: u128,
}

impl Turns {
    /// The schedule of a server whose guest starts clean at the time `wall`. Returns `None` if the
    /// turns would be too short.
    pub fn new(me: ServerId, n: usize, period: Duration, wall: Duration) -> Option<Turns> {
        let turn = period / n as u32;
        let mut this = Turns { me, n, turn, last: 0 };
        // The guest is clean already, so the present turn counts as taken.
        this.last = this.at(wall);
        (turn >= MIN_TURN).then_some(this)
    }

    /// The number of the turn at the time `wall`, counted from 1970.
    fn at(&self, wall: Duration) -> u128 {
        wall.as_nanos() / self.turn.as_nanos().max(1)
    }

    /// Whether `turn` is this server's, and was neither taken nor reported as missed.
    fn is_pending(&self, turn: u128) -> bool {
        turn % self.n as u128 == u128::from(self.me.0) && turn != self.last
    }

    /// Whether the guest is due for replacement. It is due in the first half of its turn. The
    /// second half is for its restart.
    pub(crate) fn due(&self, wall: Duration) -> bool {
        self.is_pending(self.at(wall)) && self.elapsed_in_turn(wall) * 2 < self.turn
    }

    /// The time since the middle of the previous turn. A guest that has written since then is back
    /// from its own replacement.
    pub(crate) fn since_all_are_back(&self, wall: Duration) -> Duration {
        self.elapsed_in_turn(wall) + self.turn / 2
    }

    /// For how long a guest counts as active after its last record in the registers.
    ///
    /// A guard postpones a replacement while other guests are down, but in the end *forces* it, at
    /// the middle of its turn (U18). It then asks which guests are active. The window is a quarter
    /// shorter than a turn, so that it leaves out the guest that the last forced turn has ended.
    pub(crate) fn recent(&self) -> Duration {
        SILENCE.min(self.turn / 4 * 3)
    }

    /// The time of the middle of this server's next turn, after the server has skipped `skipped`
    /// more.
    pub(crate) fn middle_after(&self, skipped: u32, wall: Duration) -> Duration {
        let present = self.at(wall);
        let ahead = (0u32..).take_while(|i| !self.is_pending(present + u128::from(*i))).count();
        let turns = ahead as u32 + skipped * self.n as u32;
        let middle = wall - self.elapsed_in_turn(wall) + self.turn / 2;
        middle.saturating_add(self.turn.saturating_mul(turns))
    }

    /// How often every guest must write a record, so that each turn begins with all known to be
    /// active.
    pub fn tick(&self) -> Duration {
        self.turn / 2
    }

    /// The time since the current turn began.
    fn elapsed_in_turn(&self, wall: Duration) -> Duration {
        let nanos = wall.as_nanos() % self.turn.as_nanos().max(1);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Whether the guest has missed its turn. Returns `true` at most once per turn.
    pub(crate) fn missed(&mut self, wall: Duration) -> bool {
        let turn = self.at(wall);
        let missed = self.is_pending(turn) && !self.due(wall);
        if missed {
            self.last = turn;
        }
        missed
    }

    /// Records that the guest was replaced in this turn.
    pub(crate) fn mark_taken(&mut self, wall: Duration) {
        self.last = self.at(wall);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(30);

    fn at(tenths: u64) -> Duration {
        Duration::from_millis(1_700_000_010_000 + 100 * tenths)
    }

    #[test]
    fn every_server_has_one_turn_a_period_and_never_two_at_a_time() {
        let mut all: Vec<_> =
            ServerId::all(3).map(|me| Turns::new(me, 3, PERIOD, at(0)).unwrap()).collect();
        let mut replaced = [0; 3];
        for tenth in 0..3000 {
            let due: Vec<_> = (0..3).filter(|i| all[*i].due(at(tenth))).collect();
            assert!(due.len() <= 1);
            for i in due {
                all[i].mark_taken(at(tenth));
                replaced[i] += 1;
            }
        }
        // The one whose turn it was when all started had just started.
        assert_eq!(replaced.iter().sum::<i32>(), 29);
        assert!(replaced.iter().all(|count| (9..=10).contains(count)), "{replaced:?}");
    }

    #[test]
    fn a_turn_is_missed_in_its_second_half_and_said_so_once() {
        let me = ServerId(((at(0).as_secs() / 10 + 1) % 3) as u16);
        let mut turns = Turns::new(me, 3, PERIOD, at(0)).unwrap();
        assert!(!turns.due(at(99)) && !turns.missed(at(99)));
        assert!(turns.due(at(100)) && turns.due(at(149)) && !turns.missed(at(149)));
        assert!(!turns.due(at(150)) && turns.missed(at(150)) && !turns.missed(at(151)));
        assert!(turns.due(at(400)));
        for now in [151, 399, 400, 450] {
            assert_eq!(turns.middle_after(0, at(now)), at(450));
            assert_eq!(turns.middle_after(1, at(now)), at(750));
        }
    }

    #[test]
    fn a_period_that_leaves_no_time_is_none() {
        let tight = Duration::from_millis(2999);
        assert!(Turns::new(ServerId(0), 3, tight, at(0)).is_none());
    }
}
