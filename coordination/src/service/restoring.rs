//! Adapts the state of a backup to its new cluster: all leases end, and all revisions jump.
//!
//! The old cluster may have run on after the backup, and the backup may have been restored before.
//! No fixed jump is safe then. So revisions continue at the time of the restore, in microseconds.
//! No cluster makes a revision per microsecond, and the numbers stay exact in JSON (below 2^53).

use protocol::application::Micros;

use super::Service;
use crate::LeaseId;

impl Service {
    pub(super) fn begin_restored(&mut self, time: Micros) {
        let heads = self.spaces.heads();
        let highest = heads.iter().map(|head| head.revision).fold(self.revision_floor, u64::max);
        self.revision_floor = time.0.max(highest + 1);
        // A program that still renews an old lease must not hit a new one.
        self.head.last_lease = self.head.last_lease.max(LeaseId::try_from(time.0).unwrap_or(0));
        for id in heads.iter().map(|head| head.id) {
            self.spaces.get_mut(id).head.revision = self.revision_floor;
            for (number, _) in Vec::from_iter(self.leases.of_space(id, None)) {
                self.end_lease(id, number);
            }
            // A watcher may have seen changes that the backup lacks, so it must read afresh.
            let space = self.spaces.get_mut(id);
            space.forget(&mut self.store, space.head.revision);
        }
        self.head.news.clear();
        self.announced.clear();
    }
}
