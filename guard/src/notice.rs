//! The notice, in which a guard tells the operator why it replaced its guest, and which scheduled
//! replacements (*turns*) it has missed.
//!
//! The *guard* supervises a server, but answers no queries. Only the *guest*, the process that it
//! supervises, does. So the guard writes a few 64-bit words into the *write file*, which the guest
//! has mapped in a sandbox and in a virtual machine alike. The guest copies them into its status.
//!
//! An attacker may control the guest, so the notice in a status is only as true as that guest.
//! Guard and guest may be of different releases, so the order of the words and the numbers of the
//! causes must stay.
//!
//! `docs/internals/protocol` has the rules that labels such as U18 name, and a glossary.

use shared_registers::layout::write::GUARD_NOTICE_WORDS;

/// The names of the status counters in the notice, in the order of its words. A guard never writes
/// 0 as the first.
pub const COUNTERS: [&str; 5] =
    ["replaced_for", "rejuvenate_ms", "turns_missed", "turn_blocked_by", "host_agent_hangs"];
/// The counter in the word after [`COUNTERS`]: when the guard will replace the guest although other
/// guests are down, in milliseconds since 1970 (U18). It is 0 if no turn was missed.
pub(crate) const FORCED_TURN: &str = "forced_turn_at_ms";

/// The notice. Only this type knows which word holds which field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GuardNotice {
    /// The number of a [`Cause`].
    pub replaced_for: u64,
    /// The period in which each guest is replaced once.
    pub rejuvenate_ms: u64,
    /// How many turns the present guest has outlasted.
    pub turns_missed: u64,
    /// The other servers that are away, one bit each, while a turn is missed.
    pub turn_blocked_by: u64,
    /// How often the host agent has hung.
    pub host_agent_hangs: u64,
    /// See `FORCED_TURN`.
    pub forced_turn_at_ms: u64,
}

impl GuardNotice {
    /// Decodes a notice. Returns `None` if no guard has written one: no [`Cause`] has the number 0.
    pub fn from_words(words: [u64; GUARD_NOTICE_WORDS]) -> Option<GuardNotice> {
        let notice = GuardNotice {
            replaced_for: words[0],
            rejuvenate_ms: words[1],
            turns_missed: words[2],
            turn_blocked_by: words[3],
            host_agent_hangs: words[4],
            forced_turn_at_ms: words[5],
        };
        (notice.replaced_for != 0).then_some(notice)
    }

    /// The notice's words in the write file.
    pub(crate) fn to_words(self) -> [u64; GUARD_NOTICE_WORDS] {
        [
            self.replaced_for,
            self.rejuvenate_ms,
            self.turns_missed,
            self.turn_blocked_by,
            self.host_agent_hangs,
            self.forced_turn_at_ms,
        ]
    }

    /// The notice's fields as status counters.
    pub fn counters(self) -> impl Iterator<Item = (&'static str, u64)> {
        COUNTERS.into_iter().chain([FORCED_TURN]).zip(self.to_words())
    }
}

/// Why the present guest was started. The number is the counter `replaced_for`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The present guest is the guard's first.
    Start = 1,
    /// The schedule replaced the last guest in its turn.
    Turn,
    /// `f + 1` servers reported an invalid proposal of the last guest.
    Convicted,
    /// The last guest hung (U6).
    Silent,
    /// The last guest needed new files or higher limits (W5).
    Asked,
    /// The last guest found that its state was wrong (U7, U8).
    StateDiffers,
    /// The last guest did what no correct guest does, such as flooding its guard (W4).
    Offence,
    /// The last guest crashed, or was killed.
    Exited,
    /// The last guest's virtual machine lost its host agent (X6).
    HostEnded,
    /// The last guest had outlasted two turns, and was replaced although others were away (U18).
    Forced,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_keeps_its_word_and_has_the_name_of_its_counter() {
        let words = [1, 2, 3, 4, 5, 6];
        let notice = GuardNotice::from_words(words).unwrap();
        assert_eq!(notice.to_words(), words);
        let fields = Vec::from_iter(notice.counters().map(|(name, it)| format!("{name}: {it}")));
        assert_eq!(format!("{notice:?}"), format!("GuardNotice {{ {} }}", fields.join(", ")));
        assert_eq!(GuardNotice::from_words([0, 2, 3, 4, 5, 6]), None);
    }
}
