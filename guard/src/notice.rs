//! What a guard tells the operator. It writes a few words into the write file, and the guest copies
//! them into its status. So they reach every wall's guest, and are only as true as that guest.

use shared_registers::layout::write::GUARD_NOTICE_WORDS;

/// The status counters in the notice, in the order of its words. The first is never 0.
pub const COUNTERS: [&str; 5] =
    ["replaced_for", "rejuvenate_ms", "turns_missed", "turn_blocked_by", "host_agent_hangs"];
/// U18: the counter in the word after them. It is the time of the forced turn in milliseconds since
/// 1970, or 0 if no turn was missed. Guards up to release 0.4 do not write it.
pub const FORCED_TURN: &str = "forced_turn_at_ms";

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
    /// See [`FORCED_TURN`].
    pub forced_turn_at_ms: u64,
}

impl GuardNotice {
    /// `None` if no guard has written these words.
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

    /// Its words in the write file.
    pub fn to_words(self) -> [u64; GUARD_NOTICE_WORDS] {
        [
            self.replaced_for,
            self.rejuvenate_ms,
            self.turns_missed,
            self.turn_blocked_by,
            self.host_agent_hangs,
            self.forced_turn_at_ms,
        ]
    }

    /// Its fields as status counters.
    pub fn counters(self) -> impl Iterator<Item = (&'static str, u64)> {
        COUNTERS.into_iter().chain([FORCED_TURN]).zip(self.to_words())
    }
}

/// Why the present guest was started. The number is the counter `replaced_for`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// It is the guard's first.
    Start = 1,
    /// It was the last one's turn.
    Turn,
    /// The last one made an invalid proposal.
    Convicted,
    /// It hung (U6).
    Silent,
    /// It needed new files or higher limits (W5).
    Asked,
    /// Its state was wrong (U7, U8).
    StateDiffers,
    /// It did what no correct guest does (W4).
    Offence,
    /// It crashed, or was killed.
    Exited,
    /// Its machine had lost the host agent (X6).
    HostEnded,
    /// It had outlasted two turns, and went although other guests were away (U18).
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
