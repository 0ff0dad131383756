//! Ends a term so that a server that is *out* can take part again (U1). The streams' segments and
//! the room in their rings go in.
//!
//! A CHANGE cannot be withdrawn, so only a new term helps. A liar looks like a server that often
//! stalls, so such terms become rarer, but never stop.

use shared_registers::ids::Micros;

use crate::canary::{Canary, broken};
use crate::limits::{OUT_FOR, REJOIN_AGE, REJOIN_AGE_CAP, REJOIN_FORGOTTEN};

#[derive(Default)]
pub(super) struct Rejoining {
    /// Since when some server has been out of this term, without a break.
    out_since: Option<Micros>,
    /// When the last term ended for a server that was out, and `R` from then on.
    last: Option<(Micros, Micros)>,
}

impl Rejoining {
    /// `R`: the age from which a term may end.
    fn least_age(&self, now: Micros) -> Micros {
        let recent = self.last.filter(|(at, _)| now.since(*at) < REJOIN_FORGOTTEN);
        recent.map_or(REJOIN_AGE, |(_, age)| age)
    }

    fn out_for(&self, now: Micros) -> Micros {
        now.since(self.out_since.unwrap_or(now))
    }

    /// A term has ended. It counts even if other replicas were quicker to leave it. Otherwise a
    /// liar could use the short `R` of each replica in turn.
    pub(super) fn on_term(&mut self, now: Micros) {
        if self.out_for(now).0 >= OUT_FOR.0 / 2 && !broken(Canary::U1NoDoubling) {
            self.last = Some((now, Micros(2 * self.least_age(now).0).min(REJOIN_AGE_CAP)));
        }
        self.out_since = None;
    }

    /// Notes whether any server is out, this one included.
    pub(super) fn note_out(&mut self, now: Micros, is_out: bool) {
        self.out_since = is_out.then(|| self.out_since.unwrap_or(now));
    }

    pub(super) fn wants_new_term(&self, now: Micros, term_age: Micros, is_sequencer: bool) -> bool {
        if broken(Canary::U1Never) || broken(Canary::U1OnlySequencer) && !is_sequencer {
            return false;
        }
        let is_old = term_age >= self.least_age(now);
        self.out_for(now) >= OUT_FOR && (is_old || broken(Canary::U1AtOnce))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u1_the_age_doubles_up_to_ten_minutes_and_starts_again_after_an_hour() {
        let (mut rejoining, mut now) = (Rejoining::default(), Micros(0));
        for seconds in [30, 60, 120, 240, 480, 600, 600] {
            rejoining.on_term(now); // Nobody was out of this one.
            assert_eq!(rejoining.least_age(now), Micros::from_ms(1000 * seconds));
            rejoining.out_since = Some(now);
            now = now.plus(rejoining.least_age(now));
            rejoining.on_term(now);
        }
        assert_eq!(rejoining.least_age(now.plus(Micros::from_ms(3_599_000))), REJOIN_AGE_CAP);
        assert_eq!(rejoining.least_age(now.plus(Micros::from_ms(3_600_000))), REJOIN_AGE);
    }
}
