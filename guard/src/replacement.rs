//! The guard's core: decides when a *guest*, the process of a server that an attacker may control,
//! is replaced by a clean one. There are three occasions:
//!
//! * The guest is *convicted*: `f + 1` servers report its invalid proposal.
//! * The guest hangs: it neither writes records nor changes its *wait word*, a counter that it
//!   raises while it cannot write (U6).
//! * It is the server's *turn* in a schedule (proactive rejuvenation). This also removes an
//!   intruder that nobody has noticed.
//!
//! The cluster works while at most `f` guests are down, so a turn is skipped if it would take down
//! more. But then one dead machine would stop all replacements, so the third turn in a row is
//! forced. Even that turn spares a guest that may hold the last copy of the state (U18).
//!
//! [`Replacement::step`] does no I/O and reads no clock, so the simulator runs it too.
//! `broken(Canary::..)` is false in production. The simulator uses it to break one rule, and checks
//! that a test notices.
//!
//! `docs/internals/protocol` has the rules that labels such as U6 name, and a glossary.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use protocol::canary::{Canary, broken};
use shared_registers::ids::ServerId;
use shared_registers::layout::Geometry;
use shared_registers::words::{MappedReadOnly, Words};

use crate::limits::SKIPPED_TURNS;
use crate::notice::Cause;
use crate::silence::Silence;
pub use crate::turns::Turns;
pub use crate::watch::Watch;
use crate::{Level, Log};

/// The decisions about one server's guests. In all methods, `now` is the time since the
/// `Replacement` was created.
pub struct Replacement<R: Words = Arc<MappedReadOnly>> {
    pub(crate) me: ServerId,
    f: usize,
    pub(crate) turns: Option<Turns>,
    /// Follows the records of all guests. The caller attaches the read file to it.
    pub watch: Watch<R>,
    pub(crate) silence: Silence,
    /// When the guest was last started. Cleared when its first record appears.
    back: Option<Duration>,
    /// The turns that this guest has outlasted.
    pub(crate) turns_missed: u64,
    /// The other servers that are away, one bit each, while a turn is missed.
    pub(crate) blocked_by: u64,
}

impl<R: Words + Clone> Replacement<R> {
    /// Without `turns`, only a guest that is convicted or hangs is replaced.
    pub fn new(geometry: Geometry, turns: Option<Turns>) -> Replacement<R> {
        let me = geometry.server;
        let f = geometry.n / 2;
        let watch = Watch::new(geometry);
        let silence = Silence::default();
        Replacement { me, f, turns, watch, silence, back: None, turns_missed: 0, blocked_by: 0 }
    }

    /// Call this before a clean guest starts. What was read so far concerns earlier guests, and is
    /// not held against the new one.
    pub fn on_start(&mut self, now: Duration, wait_word: u64) {
        self.back = Some(now);
        self.turns_missed = 0;
        self.watch.convicted = None;
        self.silence.on_start(wait_word);
    }

    /// Returns the cause and a text for the log if the guest is to be replaced now. `wall` is the
    /// wall-clock time since 1970.
    pub fn step(
        &mut self,
        (now, wall): (Duration, Duration),
        wait_word: u64,
        log: &mut Log<'_>,
    ) -> Option<(Cause, String)> {
        self.watch.read_all(Some(now));
        if self.watch.wrote(self.me) == Some(now) {
            self.silence.end();
            // Until the guest has changed its wait word, the records are those of an earlier one.
            if let Some(since) = self.back.take_if(|_| self.silence.quiet.is_some()) {
                let ms = (now - since).as_millis();
                log(Level::Info, &format!("guest {} is active again after {ms} ms", self.me));
            }
        }
        if let Some(term) = self.watch.convicted.take() {
            let why = format!("f + 1 servers report its invalid proposal in term {term}");
            return Some((Cause::Convicted, why));
        }
        // A guest that hangs serves nobody, so it does not matter who else is away.
        let waits = broken(Canary::U6AsksOthers) && self.watch.away(Duration::ZERO).len() >= self.f;
        // The word is odd while the application may restore its state, which can take long (U5).
        let is_long_step = wait_word % 2 == 1;
        if !waits && self.silence.hangs(now, wait_word, is_long_step) {
            return Some((Cause::Silent, "it hangs".to_owned()));
        }
        self.take_turn(now, wall, log)
    }

    /// Decides whether the schedule replaces the guest now.
    ///
    /// A guest is replaced in its turn if enough other guests are active, as their regular records
    /// show (U4). Otherwise the cluster could lose the in-memory state of one guest after another.
    /// The check is repeated throughout the first half of the turn. A guard that has just started
    /// waits for a quarter of a turn, so that its new guest is not replaced at once.
    fn take_turn(
        &mut self,
        now: Duration,
        wall: Duration,
        log: &mut Log<'_>,
    ) -> Option<(Cause, String)> {
        let turns = self.turns.as_mut()?;
        let all_back = now.saturating_sub(turns.since_all_are_back(wall));
        let away = self.watch.away(all_back);
        // At most f guests may be away, including this one.
        if turns.due(wall) && away.len() < self.f && now >= turns.turn / 4 {
            turns.mark_taken(wall);
            return Some((Cause::Turn, "it is its turn".to_owned()));
        }
        if turns.missed(wall) {
            // A record since `all_back` is not enough here. It could be from the guest whose turn
            // was forced just before, and which is now down.
            let recently = now.saturating_sub(turns.recent());
            if self.forces_turn(if broken(Canary::U18OldRecord) { all_back } else { recently }) {
                let why = format!("its turn is forced after {} skipped ones", self.turns_missed);
                return Some((Cause::Forced, why));
            }
            self.turns_missed += 1;
            self.log_missed_turn(&away, wall, log);
        }
        // One bit for each server that is away, but none unless a turn has been missed.
        self.blocked_by = away.iter().filter(|_| self.turns_missed > 0).map(|id| 1 << id.0).sum();
        None
    }

    /// Whether the guest is replaced in the middle of a turn that would otherwise be skipped.
    /// Another guest must have written after `since`, or this one may hold the last copy of the
    /// state (U18).
    fn forces_turn(&self, since: Duration) -> bool {
        let is_due = self.turns_missed >= SKIPPED_TURNS || broken(Canary::U18AtOnce);
        let has_copy = self.watch.has_active_peer(since) || broken(Canary::U18LastCopy);
        is_due && has_copy && !broken(Canary::U18Never)
    }

    /// The time since 1970 at which the guest will be replaced although others are away. `None`
    /// unless the guest has missed a turn (U18).
    pub fn forced_turn_at(&self, wall: Duration) -> Option<Duration> {
        let turns = self.turns.as_ref().filter(|_| self.turns_missed > 0)?;
        Some(turns.middle_after(SKIPPED_TURNS.saturating_sub(self.turns_missed) as u32, wall))
    }

    fn log_missed_turn(&self, away: &[ServerId], wall: Duration, log: &mut Log<'_>) {
        // A guest outlasts more turns than that only if `forces_turn` has spared it.
        let why = if self.turns_missed > SKIPPED_TURNS {
            "no other guest writes records, so it may hold the last copy of the state".to_owned()
        } else {
            let guests: Vec<_> = away.iter().map(|id| format!("guest {id}")).collect();
            guests.join(", ") + " may be down"
        };
        let at = UNIX_EPOCH + self.forced_turn_at(wall).unwrap_or_default();
        let line = format!(
            "guest {} was not replaced in its turn: {why}; at {} the guard will force the turn, if \
             another guest is active. The cluster then pauses, unless the missing servers are back",
            self.me,
            humantime::format_rfc3339_seconds(at)
        );
        log(Level::Warn, &line);
    }
}
