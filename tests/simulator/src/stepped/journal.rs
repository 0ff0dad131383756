//! Collects what happens in a world. Faults and violations go in, and a [`Report`] comes out.

use std::hash::{DefaultHasher, Hash, Hasher};

use protocol::messages::Status;
use shared_registers::ids::Micros;

use super::Level;
use crate::Report;

pub(crate) struct Journal {
    /// The world's name, with which a failure begins.
    world: &'static str,
    pub(crate) report: Report,
    hasher: DefaultHasher,
}

impl Journal {
    pub(crate) fn new(world: &'static str, seed: u64) -> Journal {
        let report = Report { seed, ..Report::default() };
        Journal { world, report, hasher: DefaultHasher::new() }
    }

    /// Shows the level of the world's service in the summary.
    pub(crate) fn at_level(mut self, level: Level) -> Journal {
        let what = match level {
            Level::Oldest => "runs at the oldest level",
            Level::Newest => "runs at the newest level",
        };
        self.report.service.insert(what, 1);
        self
    }

    pub(crate) fn count(&mut self, now: Micros, what: &str) {
        (now, what).hash(&mut self.hasher);
        *self.report.faults.entry(what.to_owned().into()).or_default() += 1;
    }

    /// Records the first violation.
    pub(crate) fn fail(&mut self, now: Micros, why: &str) {
        if !self.has_failed() {
            self.report.failures.push(format!("{}: at {} ms, {why}", self.world, now.0 / 1000));
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.report.failures.is_empty()
    }

    /// Ends the run. `ends` has the last status of each of its clusters, oldest first.
    pub(crate) fn finish(mut self, now: Micros, ends: impl IntoIterator<Item = Status>) -> Report {
        for status in ends {
            status.chain.0.hash(&mut self.hasher);
            self.report.delivered = status.delivered.0;
            self.report.sequencer_changes = status.term.0;
        }
        Report { hash: self.hasher.finish(), time: now, ..self.report }
    }
}
