//! Runs the guards of a whole cluster, and checks that it repairs itself once the faults have
//! stopped (U1 to U8).
//!
//! * Every correct server votes again.
//! * Every guest is replaced within its period, or within three while `f` hosts stay down (U18).
//! * At no time is a correct guest replaced out of turn.
//!
//! A run is too short for a turn of the default period. So for the second check, the guards start
//! again with a period of seconds. A guest that they replace then stops attacking.

use guard::limits::SKIPPED_TURNS;
use guard::notice::Cause;
use rand::RngExt;
use shared_registers::ids::{Micros, ServerId};

use crate::engine::Sim;
use crate::guard::Guard;
use crate::guest::Guest;
use crate::history::Event;

/// How often the guards look.
const GUARDS_EVERY: Micros = Micros::from_ms(100);
/// A correct server votes again within this time. `R` may have doubled twice (U1).
const VOTES_WITHIN: Micros = Micros::from_ms(150_000);
/// One server's part of the short period.
const TURN: Micros = Micros::from_ms(1_500);

/// What the guards have done.
#[derive(Default)]
pub(crate) struct Unattended {
    look_at: Micros,
    /// The servers whose guests were replaced in turn.
    replaced: Vec<ServerId>,
    pub(crate) violations: Vec<String>,
}

impl Sim {
    /// Lets the guards of the running guests look, if that is due.
    pub(crate) fn run_guards(&mut self) {
        if self.now < self.unattended.look_at {
            return;
        }
        self.unattended.look_at = self.now.plus(GUARDS_EVERY);
        for server in ServerId::all(self.plan.n) {
            let entry = &mut self.servers[server.index()];
            let files = (entry.read.clone(), entry.write.clone());
            if entry.guest.is_some()
                && let Some(cause) = entry.guard.step(self.now, files)
            {
                self.replace_guest(server, cause);
            }
        }
    }

    fn replace_guest(&mut self, server: ServerId, cause: Cause) {
        if matches!(cause, Cause::Turn | Cause::Forced) {
            self.unattended.replaced.push(server);
            self.servers[server.index()].config.strategies.clear();
        } else if !self.is_byzantine(server) {
            self.violate(format!("correct guest {server} was replaced as {cause:?}"));
        } else if !self.plan.defaults {
            return; // As if it had no guard, so that attacks go on.
        }
        self.stop_guest(server);
        self.start_guest(server);
    }

    fn violate(&mut self, what: String) {
        self.unattended.violations.push(format!("self-repair: {what}"));
    }

    /// Either check may help the other, so each comes first in half of the runs.
    pub(crate) fn check_self_repair(&mut self, correct: &[ServerId]) {
        if self.rng.random_bool(0.5) {
            self.await_votes(correct);
        }
        self.await_replacements(correct);
        self.await_votes(correct);
    }

    fn await_votes(&mut self, correct: &[ServerId]) {
        let (mut missing, end) = (correct.to_vec(), self.now.plus(VOTES_WITHIN));
        loop {
            missing.retain(|id| !self.servers[id.index()].guest.as_ref().is_some_and(Guest::votes));
            let Some(server) = missing.first() else { return };
            if self.now >= end {
                return self.violate(format!("server {server} does not vote again"));
            }
            self.run_until(self.now.plus(GUARDS_EVERY));
        }
    }

    fn await_replacements(&mut self, correct: &[ServerId]) {
        let is_up = |id: &ServerId| self.servers[id.index()].host.is_some();
        let up = Vec::from_iter(ServerId::all(self.plan.n).filter(is_up));
        if up.len() < 2 {
            return; // The last copy stays.
        }
        let period = Micros(TURN.0 * self.plan.n as u64);
        self.history.push(self.now, Event::TurnsBegin);
        self.restart_guards(Some(period));
        // A guard skips the turn in which it starts. A compromised guest can hold up the others
        // until its own turn, and can leave its successor a full ring (U1).
        let mut end = self.now.plus(period).plus(TURN);
        if self.plan.n - up.len() >= self.plan.f {
            end = end.plus(Micros(period.0 * SKIPPED_TURNS));
        }
        if up != correct
            || self.servers.iter().any(|it| it.guest.as_ref().is_some_and(Guest::lacks_room))
        {
            end = end.plus(period).plus(VOTES_WITHIN);
        }
        while let Some(server) = up.iter().find(|id| !self.unattended.replaced.contains(id)) {
            if self.now >= end {
                self.violate(format!("guest {server} was not replaced within its period"));
                break;
            }
            self.run_until(self.now.plus(GUARDS_EVERY));
        }
        self.restart_guards(None);
    }

    fn restart_guards(&mut self, period: Option<Micros>) {
        for server in &mut self.servers {
            server.guard = Guard::new(server.config.geometry, period, self.now);
            server.guard.on_start(self.now, (server.read.clone(), server.write.clone()));
            // A slow start is a fault too, and could outlast such a short turn.
            server.config.start_pause = None;
            server.config.tick_every = server.guard.tick;
            server.guest.iter_mut().for_each(|guest| guest.tick_every(server.guard.tick));
        }
    }
}
