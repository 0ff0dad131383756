//! The guard's core: decides when a guest is replaced by a clean one. That is in its turn, when it
//! is convicted, and when it hangs (U6).
//!
//! [`Replacement::step`] takes the time and the guest's wait word, and reads the streams in memory.
//! It does no I/O and reads no clock, so the simulator runs it too.

use std::sync::Arc;
use std::time::Duration;

use protocol::canary::{Canary, broken};
use shared_registers::ids::ServerId;
use shared_registers::layout::Geometry;
use shared_registers::words::{MappedReadOnly, Words};

use crate::notice::Cause;
use crate::silence::Silence;
pub use crate::turns::Turns;
pub use crate::watch::Watch;
use crate::{Level, Log};

/// The decisions about one server's guests. In all methods, `now` is the time since it was created.
pub struct Replacement<R: Words = Arc<MappedReadOnly>> {
    pub(crate) me: ServerId,
    f: usize,
    pub(crate) turns: Option<Turns>,
    /// The driver attaches the read file to this.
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

    /// A clean guest is about to start. What was read so far concerns earlier guests.
    pub fn on_start(&mut self, now: Duration, wait_word: u64) {
        self.back = Some(now);
        self.turns_missed = 0;
        self.watch.convicted = None;
        self.silence.on_start(wait_word);
    }

    /// Returns why the guest is to be replaced now, also in words. `wall` is the time since 1970.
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
        if !waits && self.silence.hangs(now, wait_word, wait_word % 2 == 1) {
            return Some((Cause::Silent, "it hangs".to_owned()));
        }
        self.takes_turn(now, wall, log).then(|| (Cause::Turn, "it is its turn".to_owned()))
    }

    /// A guest is replaced in its turn, if enough other guests are active, as their beats show
    /// (U4). Otherwise the cluster could lose the in-memory state of one guest after another. The
    /// check is repeated throughout the first half of the turn. A server that has just started
    /// waits for part of that time, so that it is not replaced at once.
    fn takes_turn(&mut self, now: Duration, wall: Duration, log: &mut Log<'_>) -> bool {
        let Some(turns) = &mut self.turns else { return false };
        let away = self.watch.away(now.saturating_sub(turns.since_all_are_back(wall)));
        // At most f guests may be away, including this one.
        if turns.due(wall) && away.len() < self.f && now >= turns.turn / 4 {
            turns.mark_taken(wall);
            return true;
        }
        if turns.missed(wall) {
            self.turns_missed += 1;
            let away = Vec::from_iter(away.iter().map(|id| format!("guest {id}"))).join(", ");
            let what = format!("guest {} was not replaced in its turn", self.me);
            log(Level::Warn, &format!("{what}: {away} may be down"));
        }
        self.blocked_by = away.iter().filter(|_| self.turns_missed > 0).map(|id| 1 << id.0).sum();
        false
    }
}
