//! Decides when a process hangs (U6), without I/O. The time and a word that the process keeps
//! changing go in.

use std::time::Duration;

use protocol::canary::{Canary, broken};
use protocol::limits::WAIT_OFF;

use crate::limits::{LONG_STEP, LONGEST_GAP, SILENCE, SILENCE_FORGOTTEN};

/// The silence of a guest or a host agent, through all its runs.
#[derive(Default)]
pub(crate) struct Silence {
    /// When a process last hung.
    hung: Duration,
    looked: Duration,
    word: u64,
    /// For how long it has shown no life. `None` until it has changed its word.
    pub(crate) quiet: Option<Duration>,
    /// How many processes have hung lately. Each doubles the patience.
    hangs: u32,
}

impl Silence {
    /// A process is about to start. Its predecessor has left this `word`.
    pub(crate) fn on_start(&mut self, word: u64) {
        self.word = word;
        self.quiet = broken(Canary::U6OldGuest).then_some(Duration::ZERO);
    }

    /// The process has shown life in another way.
    pub(crate) fn end(&mut self) {
        self.quiet = self.quiet.and(Some(Duration::ZERO));
    }

    /// Returns true once if the process hangs. A `long_step` gets more time.
    pub(crate) fn hangs(&mut self, now: Duration, word: u64, long_step: bool) -> bool {
        let gap = now - std::mem::replace(&mut self.looked, now);
        let passed = if broken(Canary::U6CountsPause) { gap } else { gap.min(LONGEST_GAP) };
        self.quiet = self.quiet.map(|quiet| quiet + passed);
        if std::mem::replace(&mut self.word, word) != word {
            self.quiet = (word != WAIT_OFF).then_some(Duration::ZERO);
        }
        // Only the time up to its last sign of life counts, or no step could take over an hour.
        if self.quiet.is_some_and(|quiet| now >= self.hung + SILENCE_FORGOTTEN + quiet) {
            self.hangs = 0;
        }
        let patience =
            if long_step { LONG_STEP } else { SILENCE } * 2u32.saturating_pow(self.hangs);
        let hangs = self.quiet.take_if(|quiet| *quiet >= patience).is_some();
        if hangs && !broken(Canary::U6NoDoubling) {
            self.hangs += 1;
            self.hung = now;
        }
        hangs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a process that changes its word for `works` seconds. Returns after how many more it
    /// counts as hanging.
    fn patience(silence: &mut Silence, works: u64, long_step: bool) -> Option<u64> {
        let start = silence.looked;
        silence.on_start(7);
        let mut hangs = |second: u64| {
            silence.hangs(start + Duration::from_secs(second), 7 + second.min(works), long_step)
        };
        (1..20_000).find(|second| hangs(*second)).map(|second| second - works)
    }

    #[test]
    fn u6_patience_doubles_until_a_process_has_worked_for_an_hour() {
        let mut silence = Silence::default();
        assert_eq!(patience(&mut silence, 0, false), None, "an older program");
        assert_eq!(patience(&mut silence, 5, false), Some(30));
        assert_eq!(patience(&mut silence, 3_500, false), Some(60));
        assert_eq!(patience(&mut silence, 5, true), Some(2_400));
        assert_eq!(patience(&mut silence, 5, true), Some(4_800));
        assert_eq!(patience(&mut silence, 3_600, true), Some(600));
    }

    #[test]
    fn u6_the_hour_goes_on_through_replacements_in_turn() {
        let mut silence = Silence::default();
        assert_eq!(patience(&mut silence, 5, false), Some(30));
        for _ in 0..60 {
            silence.on_start(7);
            assert!(!silence.hangs(silence.looked + Duration::from_secs(60), 8, false));
        }
        assert_eq!(patience(&mut silence, 5, false), Some(30));
    }
}
