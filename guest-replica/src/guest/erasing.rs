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

/// What an erasure needs of its server.
trait Server {
    /// The stable checkpoint, if it covers this order number.
    fn stable_covering(&self, order: OrderNumber) -> Option<Checkpoint>;
    /// Whether the store was told to delete the snapshots before this checkpoint.
    fn has_settled(&self, stable: &Checkpoint) -> bool;
    /// Zeroes the consumed frames, and begins a round of the store, whose number it returns.
    fn erase_files(&mut self) -> u64;
    fn has_erased(&self, round: u64) -> bool;
    /// Whether the host has reclaimed all records before this checkpoint's cut.
    fn has_reclaimed(&self, stable: &Checkpoint) -> bool;
}

impl Erasure {
    pub(super) fn done_through(&self) -> OrderNumber {
        self.done_through
    }

    /// Goes as far as it can. `asked` and `fetched` are the guest's present values of the fields
    /// `through` and `fetched`.
    fn advance(&mut self, asked: OrderNumber, fetched: u64, server: &mut impl Server) {
        let has_fetched = fetched != self.fetched && !is_broken(Canary::IgnoresTransfers);
        if asked > self.through || has_fetched {
            self.through = self.through.max(asked);
            self.fetched = fetched;
            self.stage = Stage::Checkpoint;
        }
        if let Stage::Checkpoint = self.stage
            && let Some(stable) = server.stable_covering(self.through)
        {
            self.stage = Stage::Settling(stable);
        }
        if let Stage::Settling(stable) = &self.stage
            && (server.has_settled(stable) || is_broken(Canary::BeforeDeleting))
        {
            self.stage = Stage::Erasing(stable.clone(), server.erase_files());
        }
        if let Stage::Erasing(stable, round) = &self.stage
            && (server.has_erased(*round) || is_broken(Canary::ReportsBeforeStore))
            && (server.has_reclaimed(stable) || is_broken(Canary::ReportsBeforeHost))
        {
            self.done_through = self.through;
            self.stage = Stage::Done;
        }
    }
}

impl Server for Guest<'_> {
    fn stable_covering(&self, order: OrderNumber) -> Option<Checkpoint> {
        self.core.replica()?.stable_covering(order).cloned()
    }

    fn has_settled(&self, stable: &Checkpoint) -> bool {
        self.core.settled() >= Some((stable.term, stable.batch))
    }

    fn erase_files(&mut self) -> u64 {
        self.registers.files.erase_consumed_frames();
        self.store.erase_deleted()
    }

    fn has_erased(&self, round: u64) -> bool {
        self.store.has_erased(round)
    }

    fn has_reclaimed(&self, stable: &Checkpoint) -> bool {
        let mut streams = ServerId::all(stable.cut.len()).zip(&stable.cut);
        streams.all(|(writer, cut)| self.registers.files.first(writer).0 >= *cut)
    }
}

impl Guest<'_> {
    /// Takes an erasure as far as it can go now. Call this periodically.
    pub(super) fn erase_old_data(&mut self) {
        let Some(replica) = self.core.replica().filter(|_| self.core.is_active()) else { return };
        let asked = replica.erases_through();
        let fetched = self.core.counters().snapshot_bytes_fetched;
        let mut erasure = std::mem::take(&mut self.erasure);
        erasure.advance(asked, fetched, self);
        self.erasure = erasure;
    }
}

/// A way to break the rule. The simulator has no files, so the unit test catches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    IgnoresTransfers,
    BeforeDeleting,
    ReportsBeforeStore,
    ReportsBeforeHost,
}

#[cfg(not(test))]
const fn is_broken(_: Canary) -> bool {
    false
}

#[cfg(test)]
fn is_broken(canary: Canary) -> bool {
    tests::BROKEN.get() == Some(canary)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use shared_registers::crypto::Digest;
    use shared_registers::ids::{Batch, Term};

    use super::*;

    thread_local! {
        pub(super) static BROKEN: Cell<Option<Canary>> = const { Cell::new(None) };
    }

    #[derive(Default)]
    struct Fake {
        stable_through: u64,
        has_settled: bool,
        rounds_begun: u64,
        rounds_ended: u64,
        has_reclaimed: bool,
    }

    impl Server for Fake {
        fn stable_covering(&self, order: OrderNumber) -> Option<Checkpoint> {
            let digest = Digest::default();
            let stable = Checkpoint { term: Term(0), batch: Batch(1), digest, cut: Vec::new() };
            (self.stable_through >= order.0).then_some(stable)
        }

        fn has_settled(&self, _: &Checkpoint) -> bool {
            self.has_settled
        }

        fn erase_files(&mut self) -> u64 {
            assert!(self.has_settled, "the old snapshots would outlive the erasure");
            self.rounds_begun += 1;
            self.rounds_begun
        }

        fn has_erased(&self, round: u64) -> bool {
            self.rounds_ended >= round
        }

        fn has_reclaimed(&self, _: &Checkpoint) -> bool {
            self.has_reclaimed
        }
    }

    #[test]
    fn s16_a_guest_reports_only_what_its_store_and_its_host_have_done() {
        fn check() {
            let mut events: [fn(&mut Fake); 4] = [
                |server| server.stable_through = 7,
                |server| server.has_settled = true,
                |server| server.rounds_ended = 1,
                |server| server.has_reclaimed = true,
            ];
            // Each event comes last once.
            for _ in 0..events.len() {
                let (mut erasure, mut server) = (Erasure::default(), Fake::default());
                for event in events {
                    erasure.advance(OrderNumber(7), 0, &mut server);
                    assert_eq!(erasure.done_through(), OrderNumber(0));
                    event(&mut server);
                }
                erasure.advance(OrderNumber(7), 0, &mut server);
                assert_eq!(erasure.done_through(), OrderNumber(7));
                erasure.advance(OrderNumber(0), 1, &mut server);
                assert_eq!(server.rounds_begun, 2);
                events.rotate_left(1);
            }
        }
        check();
        for canary in [
            Canary::IgnoresTransfers,
            Canary::BeforeDeleting,
            Canary::ReportsBeforeStore,
            Canary::ReportsBeforeHost,
        ] {
            BROKEN.set(Some(canary));
            assert!(std::panic::catch_unwind(check).is_err(), "{canary:?} survived");
        }
    }
}
