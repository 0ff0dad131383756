//! One server's guard: the production [core](Replacement) on register files in memory. The virtual
//! time goes in, and the reason for a replacement comes out.

use std::sync::atomic::Ordering;
use std::time::Duration;

use guard::notice::Cause;
use guard::replacement::{Replacement, Turns};
use protocol::reader::Reader;
use shared_registers::ids::{Batch, Micros, ServerId};
use shared_registers::layout::{Geometry, write};
use shared_registers::words::Words;
use testing::memory::Memory;

pub(crate) struct Guard {
    core: Replacement<Memory>,
    began: Micros,
    /// How often its guest is to write a record (L3).
    pub(crate) tick: Option<Micros>,
}

fn duration(time: Micros) -> Duration {
    Duration::from_micros(time.0)
}

fn wait_word(write_file: &Memory) -> u64 {
    write_file.load(write::WAITS, Ordering::Relaxed)
}

impl Guard {
    /// With a `period`, the guest is replaced in turn.
    pub(crate) fn new(geometry: Geometry, period: Option<Micros>, now: Micros) -> Guard {
        let turns = period.map(|period| {
            let turns = Turns::new(geometry.server, geometry.n, duration(period), duration(now));
            turns.expect("the period is long enough")
        });
        let tick = turns.as_ref().map(|turns| Micros(turns.tick().as_micros() as u64));
        Guard { core: Replacement::new(geometry, turns), began: now, tick }
    }

    /// A guest is about to start on these files, which may be new.
    pub(crate) fn on_start(&mut self, now: Micros, (read, write): (Memory, Memory)) {
        self.core.watch.attach(Some(read));
        self.core.on_start(duration(now.since(self.began)), wait_word(&write));
    }

    /// The time that it announces for a forced turn (U18).
    pub(crate) fn forced_turn_at(&self, now: Micros) -> Option<Micros> {
        self.core.forced_turn_at(duration(now)).map(|at| Micros(at.as_micros() as u64))
    }

    pub(crate) fn step(&mut self, now: Micros, (read, write): (Memory, Memory)) -> Option<Cause> {
        if !self.core.watch.is_attached() {
            self.core.watch.attach(Some(read));
        }
        let times = (duration(now.since(self.began)), duration(now));
        self.core.step(times, wait_word(&write), &mut |_, _| {}).map(|(cause, _)| cause)
    }
}

/// Whether a server takes part in the present term, and has voted for all of its proposals.
pub(crate) fn votes(reader: &Reader, server: ServerId) -> bool {
    let term = reader.entered();
    let Some(state) = reader.term(term).filter(|state| state.is_open()) else { return false };
    let is_untouched = term.0 == 0 && state.last() == Batch(0);
    let has_voted = is_untouched || reader.vote(server, term) == Some(state.last());
    reader.segment(server) == term && has_voted
}
