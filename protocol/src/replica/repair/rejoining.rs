//! Ends a term, the time under one sequencer, so that a server that is *out* can rejoin (U1).
//!
//! A server is out if it has left the term alone, or if its stream has no room for a batch. The
//! others carry on, but with one fault less to spare. A CHANGE record cannot be withdrawn, so only
//! a new term brings the server back. The new term's checkpoint also frees room.
//!
//! A liar could go out again and again to force term changes, and looks just like a server that
//! often stalls. So there is an exponential backoff: a term must reach an age `R`, which doubles
//! with each such change. `R` has a cap, so a correct server always gets back in.
//!
//! `docs/internals/protocol` has the rules that labels such as U1 name, and a glossary.

use shared_registers::ids::Micros;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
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

    /// Notes that a term has ended, and doubles `R` if a server was out. Half of [`OUT_FOR`] is
    /// enough, so that the term counts even if other replicas were quicker to leave it. Otherwise a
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

    /// Whether to leave the term. Followers do so too, or a faulty sequencer could keep a server
    /// out.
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
