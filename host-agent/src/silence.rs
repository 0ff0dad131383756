//! An adaptive time-out: how much longer than usual another host (a peer) may be silent before its
//! link is closed (R8).
//!
//! A host sends nothing while it syncs. With a fixed time-out, hosts with slow disks or links would
//! never stay connected. So a peer is allowed twice its longest recent silence. The allowance is
//! capped and expires, so that a dead peer is always noticed.
//!
//! `docs/internals/protocol` has the rules that labels such as R8 name, and a glossary.

use shared_registers::ids::Micros;

use crate::limits::{LONGEST_SILENCE_MS, SILENCE_KEPT_MS};

/// The longest recent silence of a peer.
#[derive(Clone, Default)]
pub(crate) struct Silence {
    longest: Micros,
    kept_until: Micros,
}

impl Silence {
    /// Notes a silence that has ended now, with data or with a time-out.
    pub(crate) fn note(&mut self, now: Micros, length: Micros) {
        let length = length.min(Micros::from_ms(LONGEST_SILENCE_MS));
        if now >= self.kept_until {
            self.longest = length;
        }
        // A silence of at least half the longest shows that the cause persists. Shorter ones, such
        // as the gaps between heartbeats, must not keep the allowance alive.
        if length.plus(length) >= self.longest {
            self.longest = self.longest.max(length);
            self.kept_until = now.plus(Micros::from_ms(SILENCE_KEPT_MS));
        }
    }

    /// What is added to the time-outs of this peer's connections.
    pub(crate) fn allowance(&self, now: Micros) -> Micros {
        if now < self.kept_until { self.longest.plus(self.longest) } else { Micros(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r8_long_silences_count_for_as_long_as_they_recur() {
        let ms = Micros::from_ms;
        let mut silence = Silence::default();
        silence.note(ms(0), ms(3_000));
        for second in 1..100 {
            silence.note(ms(second * 1_000), ms(if second % 10 == 0 { 2_000 } else { 25 }));
            assert_eq!(silence.allowance(ms(second * 1_000)), ms(6_000));
        }
        silence.note(ms(90_000 + SILENCE_KEPT_MS), ms(25));
        assert_eq!(silence.allowance(ms(90_000 + SILENCE_KEPT_MS)), ms(50));
        silence.note(ms(9_000_000), ms(8_000_000));
        assert_eq!(silence.allowance(ms(9_000_000)), ms(2 * LONGEST_SILENCE_MS));
        assert_eq!(silence.allowance(ms(9_000_000 + SILENCE_KEPT_MS)), ms(0), "in an outage");
    }
}
