//! A watchdog timer that decides when a process of a server hangs, without I/O (U6).
//!
//! A process that hangs serves nobody, and never exits by itself. So it keeps changing a word in a
//! shared file, and is restarted when the word stands still for too long. A process that is merely
//! slow must not be restarted for ever, so each hang doubles the time that the next one gets.
//!
//! The timer runs only after a process has changed its word once, which spares programs of releases
//! that have no such word. `broken(Canary::..)` is false in production. The simulator uses it to
//! break one rule, and checks that a test notices.
//!
//! `docs/internals/protocol` has the rules that labels such as U6 name, and a glossary.

use std::time::Duration;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use protocol::canary::{Canary, broken};
use protocol::limits::WAIT_OFF;

use crate::limits::{LONG_STEP, LONGEST_GAP, SILENCE, SILENCE_FORGOTTEN};

/// The silence of a guest or a host agent, through all its runs.
#[derive(Default)]
pub(crate) struct Silence {
    /// When a process last hung.
    hung: Duration,
    /// When [`Self::hangs`] was last called.
    looked: Duration,
    /// The process's word at that call.
    word: u64,
    /// For how long the process has shown no life. `None` while the timer is off: until the process
    /// has changed its word, and after it has set the word to `WAIT_OFF`.
    pub(crate) quiet: Option<Duration>,
    /// How many processes have hung lately. Each doubles the patience.
    hangs: u32,
}

impl Silence {
    /// Call this before a process starts. `word` is what its predecessor has left, and does not
    /// count as a sign of life.
    pub(crate) fn on_start(&mut self, word: u64) {
        self.word = word;
        self.quiet = broken(Canary::U6OldGuest).then_some(Duration::ZERO);
    }

    /// Ends the silence, because the process has shown life in another way than by its word. A
    /// timer that is off stays off.
    pub(crate) fn end(&mut self) {
        self.quiet = self.quiet.and(Some(Duration::ZERO));
    }

    /// Returns true once if the process hangs. A `long_step` gets more time.
    pub(crate) fn hangs(&mut self, now: Duration, word: u64, long_step: bool) -> bool {
        let gap = now - std::mem::replace(&mut self.looked, now);
        // A long gap means that the guard itself was paused, as on a suspended machine. The process
        // may have had no chance to run either.
        let passed = if broken(Canary::U6CountsPause) { gap } else { gap.min(LONGEST_GAP) };
        self.quiet = self.quiet.map(|quiet| quiet + passed);
        if std::mem::replace(&mut self.word, word) != word {
            self.quiet = (word != WAIT_OFF).then_some(Duration::ZERO);
        }
        // An hour of work undoes the doubling. The present silence does not count towards that
        // hour, or the patience would drop in the middle of any step that takes longer.
        if self.quiet.is_some_and(|quiet| now >= self.hung + SILENCE_FORGOTTEN + quiet) {
            self.hangs = 0;
        }
        let patience =
            if long_step { LONG_STEP } else { SILENCE } * 2u32.saturating_pow(self.hangs);
        // Taking `quiet` turns the timer off, so that each hang is reported once.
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
