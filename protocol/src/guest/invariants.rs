//! The entry to the invariants of all parts of a guest, for tests, the simulator and the fuzzers.

use super::Guest;
use crate::replica::Replica;

impl Guest<'_> {
    /// Panics if an invariant of the replica or of the held answers is broken. Production code must
    /// not call this.
    pub fn check_invariants(&self) {
        let replica = self.replica();
        if let Some(replica) = replica {
            replica.check_invariants();
        }
        let progress = |replica: &Replica| (replica.reader().taken().0, replica.last_delivered());
        self.held.check_invariants(replica.map(progress));
    }
}
