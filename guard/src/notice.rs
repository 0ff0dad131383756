//! What a guard tells the operator. It writes a few words into the write file, and the guest copies
//! them into its status. So they reach every wall's guest, and are only as true as that guest.

/// The status counters in the notice, in the order of its words. The first is never 0.
pub const COUNTERS: [&str; 5] =
    ["replaced_for", "rejuvenate_ms", "turns_missed", "turn_blocked_by", "host_agent_hangs"];
/// U18: the counter in the word after them. It is the time of the forced turn in milliseconds since
/// 1970, or 0 if no turn was missed. Guards up to release 0.4 do not write it.
pub const FORCED_TURN: &str = "forced_turn_at_ms";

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
