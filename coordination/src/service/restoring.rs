//! Adapts the state of a backup to its new cluster: all leases end, and all revisions jump.
//!
//! The old cluster may have run on after the backup, and the backup may have been restored before.
//! No fixed jump is safe then. So revisions continue at the reading of a clock that runs faster
//! than they grow. `difato restore` chooses the clock, so that guests of all releases agree:
//!
//! * The *short* clock counts 10 microseconds since 2026. It stays below 10^14 until 2057, and
//!   Lua's JSON writes such numbers exactly.
//! * The *long* clock counts microseconds since 1970. Revisions that have followed it keep to it.

use protocol::application::Micros;

use super::{Lanes, Receipts, Service};
use crate::{LeaseId, Revision};

/// The start of 2026, in microseconds since 1970.
const SHORT_CLOCK_START_US: u64 = 1_767_225_600_000_000;
const SHORT_CLOCK_TICK_US: u64 = 10;
/// Only the long clock has given revisions from here on.
const LONG_REVISIONS: Revision = 10u64.pow(15);

impl Service {
    /// The `time` for `on_cluster_restored` that gives this state the shortest safe revisions.
    /// `now` is the time since 1970. Pass `now` itself if the backup may have been restored with
    /// that before.
    pub fn restore_clock(&self, now: Micros) -> Micros {
        match now.0.checked_sub(SHORT_CLOCK_START_US) {
            Some(us) if self.highest_revision() < LONG_REVISIONS => {
                Micros(us / SHORT_CLOCK_TICK_US)
            }
            _ => now,
        }
    }

    fn highest_revision(&self) -> Revision {
        self.spaces.heads().iter().map(|head| head.revision).fold(self.revision_floor, u64::max)
    }

    pub(super) fn begin_restored(&mut self, time: Micros) {
        let importing = self.spaces.all().filter(|space| space.import().is_some());
        for id in Vec::from_iter(importing.map(|space| space.head.id)) {
            self.abandon(id);
        }
        let living = self.spaces.all().filter(|space| !space.is_deleted());
        let ids = Vec::from_iter(living.map(|space| space.head.id));
        self.revision_floor = time.0.max(self.highest_revision() + 1);
        // A program that still renews an old lease must not hit a new one.
        self.head.last_lease = self.head.last_lease.max(LeaseId::try_from(time.0).unwrap_or(0));
        self.skip_numbers_to(i64::try_from(time.0).unwrap_or(0));
        for id in ids {
            self.spaces.get_mut(id).head.revision = self.revision_floor;
            for (number, _) in Vec::from_iter(self.leases.of_space(id, None)) {
                self.end_lease(id, number);
            }
            // A watcher may have seen changes that the backup lacks, so it must read afresh.
            let space = self.spaces.get_mut(id);
            space.forget(&mut self.store, space.head.revision);
            self.spaces.note_upkeep(id);
        }
        self.forget_moves();
        self.head.news.clear();
        self.lanes = Lanes::default();
        self.announced.clear();
        self.unannounced.clear();
        self.receipts = Receipts::default();
    }
}
