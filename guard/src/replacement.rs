//! Decides when a guest is replaced by a clean one: in its turn, and when it is convicted. The
//! clock and the read file go in.

use std::time::{Duration, Instant, SystemTime};

use humantime::format_duration;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::error::GuardError;
use crate::limits::SAFE_TURN;
use crate::turns::Turns;
use crate::units::NEVER;
use crate::watch::Watch;
use crate::{Level, Log};

pub(crate) struct Replacement {
    me: ServerId,
    f: usize,
    turns: Option<Turns>,
    watch: Watch,
    /// When the guest was last started. Cleared when its first record appears.
    back: Option<Instant>,
    began: Instant,
    /// The turns need a warning, which is not logged yet.
    is_short: bool,
}

impl Replacement {
    /// The guest is replaced once per `period`, if there is one, and if a server can be spared.
    pub(crate) fn new(
        paths: &Paths,
        cluster: &Cluster,
        me: ServerId,
        period: Option<Duration>,
    ) -> Result<Replacement, GuardError> {
        let turns = period.filter(|period| *period != NEVER && cluster.f > 0).map(|period| {
            let turns = Turns::new(me, cluster.n(), period, wall());
            turns.ok_or(GuardError::Period { period, servers: cluster.n() as u32 })
        });
        let turns = turns.transpose()?;
        let watch = Watch::new(cluster.geometry(me), cluster.f, paths.read_file(me));
        let is_short = turns.as_ref().is_some_and(|turns| turns.turn < SAFE_TURN);
        Ok(Replacement {
            me,
            f: cluster.f,
            turns,
            watch,
            back: None,
            began: Instant::now(),
            is_short,
        })
    }

    /// How often an idle guest must write a record.
    pub(crate) fn tick(&self) -> Option<Duration> {
        self.turns.as_ref().map(Turns::tick)
    }

    /// Warns if a guest's stolen keys may still be valid when the next guest is replaced.
    fn warn_if_short(&mut self, log: &mut Log<'_>) {
        if std::mem::take(&mut self.is_short) {
            let least = format_duration(SAFE_TURN * (2 * self.f as u32 + 1));
            let why = "a replaced guest's keys stay valid for 90 seconds";
            log(Level::Warn, &format!("`rejuvenate` should be at least {least}, because {why}"));
        }
    }

    /// Logs the first record of the guest that has just started.
    pub(crate) fn await_guest(&mut self) {
        self.back = Some(Instant::now());
    }

    /// Reads new records, and returns why the guest is to be replaced now.
    pub(crate) fn reason(&mut self, log: &mut Log<'_>) -> Option<String> {
        self.warn_if_short(log);
        self.watch.refresh(Instant::now());
        if let Some(since) = self.back.take_if(|since| self.watch.wrote(self.me) > Some(*since)) {
            let (me, ms) = (self.me, since.elapsed().as_millis());
            log(Level::Info, &format!("guest {me} is active again after {ms} ms"));
        }
        match self.watch.convicted() {
            Some(term) => Some(format!("f + 1 servers report its invalid proposal in term {term}")),
            None => self.takes_turn(log).then(|| "it is its turn".to_owned()),
        }
    }

    /// A guest is replaced in its turn, if enough other guests are active. A silent guest counts as
    /// inactive, so an idle cluster ticks (L3). Otherwise it could lose the in-memory state of one
    /// guest after another. The check is repeated throughout the first half of the turn. A server
    /// that has just started waits for part of that time, so that it is not replaced at once.
    fn takes_turn(&mut self, log: &mut Log<'_>) -> bool {
        let Some(turns) = &mut self.turns else { return false };
        let since = Instant::now().checked_sub(turns.since_all_are_back(wall()));
        let away = self.watch.away(since);
        // At most f guests may be away, including this one.
        if turns.due(wall()) && away.len() < self.f && self.began.elapsed() >= turns.turn / 4 {
            turns.mark_taken(wall());
            return true;
        }
        if turns.missed(wall()) {
            let away = Vec::from_iter(away.iter().map(|id| format!("guest {id}"))).join(", ");
            let line =
                format!("guest {} was not replaced in its turn: {away} may be down", self.me);
            log(Level::Warn, &line);
        }
        false
    }
}

/// The system's wall-clock time. The hosts' clocks only have to differ by less than half a turn.
fn wall() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
