//! Delays the claim of a checkpoint until its snapshot and its records are on this server's disk.
//!
//! Stored snapshots and the host's synced counts come in. Sync requests go to the host, and the
//! replica learns which checkpoints it may claim (section 6).
//!
//! A host that jumps to a checkpoint counts the records before the cut without having them. After a
//! power failure the other hosts wait for those records, so a claimant's disk must have them.

use shared_registers::ids::ServerId;
use shared_registers::limits::CLAIMS_HELD;
use shared_registers::record::Checkpoint;

use super::Action;
use super::held::HeldAnswers;
use crate::canary::{Canary, broken};
use crate::replica::Replica;

/// The checkpoints that wait for a sync.
#[derive(Default)]
pub(super) struct PendingClaims {
    /// Checkpoints whose snapshots are stored, oldest first. At most [`CLAIMS_HELD`].
    stored: Vec<Checkpoint>,
    /// The cut of the last snapshot that went to the store, until a sync is requested for it.
    to_sync: Option<Vec<u64>>,
}

impl PendingClaims {
    /// Hands the replica's next snapshot to the store, if there is one.
    pub(super) fn store_next(&mut self, replica: &mut Replica, out: &mut Vec<Action>) {
        if let Some(snapshot) = replica.next_to_store() {
            self.to_sync = Some(snapshot.checkpoint().cut.clone());
            out.push(Action::Store(snapshot));
        }
    }

    /// Returns whether the host should sync the records while the store writes the snapshot.
    pub(super) fn request_sync(&mut self, disk: &HeldAnswers) -> bool {
        self.to_sync.take().is_some_and(|cut| !disk.has_synced(&cut))
    }

    /// The snapshot of this checkpoint is in the store.
    pub(super) fn on_stored(&mut self, checkpoint: Checkpoint) {
        if self.stored.len() == CLAIMS_HELD {
            self.stored.remove(0);
        }
        self.stored.push(checkpoint);
    }

    /// Lets the replica claim the stored checkpoints whose cuts are synced.
    pub(super) fn release(&mut self, replica: &mut Replica, disk: &HeldAnswers) {
        // G4: otherwise a power failure could revive a generation whose successor runs.
        let is_sealed = replica.successor().is_some() && !broken(Canary::G4Unsynced);
        let committed = is_sealed.then(|| disk.committed(replica.reader())).flatten();
        let is_synced = |claim: &mut Checkpoint| {
            disk.has_synced(&claim.cut) && committed.is_none_or(|upto| upto >= claim.batch)
        };
        self.stored.extract_if(.., is_synced).for_each(|claim| replica.on_stored(&claim));
        if is_sealed && !self.stored.is_empty() {
            let read = |writer| replica.reader().read_count(writer).0;
            self.to_sync = Some(ServerId::all(self.stored[0].cut.len()).map(read).collect());
        }
    }
}
