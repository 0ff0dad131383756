//! Erases old data from this guest's files, and reports when the whole server has done so (S16).
//!
//! Frames stay in the write file until its ring wraps, and deleted snapshots stay on a raw disk
//! until their blocks are used again. A guest zeroes both when client 0 asks for it. It also does so
//! after a state transfer, because the requests that it has skipped may have asked.

use shared_registers::ids::{OrderNumber, ServerId};
use shared_registers::record::Checkpoint;

use super::Guest;

/// What an erasure waits for.
#[derive(Default)]
enum Stage {
    #[default]
    Done,
    /// A stable checkpoint must cover the requested order number.
    Checkpoint,
    /// The store must have been told to delete the snapshots before this checkpoint.
    Settling(Checkpoint),
    /// The store must finish this round, and the host must reclaim the records before the cut.
    Erasing(Checkpoint, u64),
}

#[derive(Default)]
pub(super) struct Erasure {
    stage: Stage,
    /// The highest order number that a request has named.
    through: OrderNumber,
    /// The value of `through` when an erasure last ended.
    done_through: OrderNumber,
    /// The bytes of snapshots that this guest had fetched when the last erasure began.
    fetched: u64,
}

impl Erasure {
    pub(super) fn done_through(&self) -> OrderNumber {
        self.done_through
    }
}

impl Guest<'_> {
    /// Takes an erasure as far as it can go now. Call this periodically.
    pub(super) fn erase_old_data(&mut self) {
        let Some(replica) = self.core.replica().filter(|_| self.core.is_active()) else { return };
        let erasure = &mut self.erasure;
        let fetched = self.core.counters().snapshot_bytes_fetched;
        if replica.erases_through() > erasure.through || fetched != erasure.fetched {
            erasure.through = erasure.through.max(replica.erases_through());
            erasure.fetched = fetched;
            erasure.stage = Stage::Checkpoint;
        }
        if let Stage::Checkpoint = erasure.stage
            && let Some(stable) = replica.stable_covering(erasure.through)
        {
            erasure.stage = Stage::Settling(stable.clone());
        }
        if let Stage::Settling(stable) = &erasure.stage
            && self.core.settled() >= Some((stable.term, stable.batch))
        {
            self.registers.files.erase_consumed_frames();
            erasure.stage = Stage::Erasing(stable.clone(), self.store.erase_deleted());
        }
        if let Stage::Erasing(stable, round) = &erasure.stage {
            let mut streams = ServerId::all(stable.cut.len()).zip(&stable.cut);
            let is_reclaimed =
                streams.all(|(writer, cut)| self.registers.files.first(writer).0 >= *cut);
            if is_reclaimed && self.store.has_erased(*round) {
                erasure.done_through = erasure.through;
                erasure.stage = Stage::Done;
            }
        }
    }
}
