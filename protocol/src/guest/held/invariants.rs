//! What holds for the answers that wait for the disk, between two events (R9).
//!
//! Only tests, the simulator and the fuzzers check this list.

use shared_registers::ids::{Batch, OrderNumber};

use super::{HeldAnswers, MAX_ADDED_PATIENCE, follows_from_a_delivery, size};
use crate::limits::{ANSWER_BYTES_HELD, ANSWERS_HELD, DELIVERIES_MARKED};

impl HeldAnswers {
    /// Panics if an invariant is broken. `progress` is the replica's last batch and last delivery,
    /// or `None` while the guest fetches a snapshot.
    pub(in crate::guest) fn check_invariants(&self, progress: Option<(Batch, OrderNumber)>) {
        let answers = || self.answers.iter().map(|(_, answer)| answer);
        let batches = || self.answers.iter().map(|(batch, _)| *batch);

        // Only what a power failure could take back has to wait. A refusal or a status never does.
        assert!(answers().all(follows_from_a_delivery), "an answer is held without a reason");

        // Answers wait in the order of their batches. So a sync releases a prefix of the queue, and
        // a client gets its replies in order.
        assert!(batches().is_sorted(), "the held answers are out of order");

        // An answer leaves as soon as its batch is synced, because there may be no further event.
        assert!(batches().all(|batch| batch > self.synced), "a synced answer is still held");

        // A disk that hangs costs answers, which clients ask for again, and never unbounded memory.
        let bytes: usize = answers().map(size).sum();
        assert_eq!(self.bytes, bytes, "the sum of held bytes has drifted");
        let is_bounded = self.answers.len() <= ANSWERS_HELD
            && self.bytes <= ANSWER_BYTES_HELD
            && self.marks.len() <= DELIVERIES_MARKED;
        assert!(is_bounded, "the held answers exceed their bounds");

        // Subscribers' deliveries are not queued. The marks translate each unsynced batch into the
        // last order number that its sync will make visible, so they rise from what is visible now.
        let mut last = (self.synced, self.delivered);
        for &(batch, delivered) in &self.marks {
            assert!(batch > self.synced, "a synced delivery is still hidden");
            assert!(batch >= last.0 && delivered >= last.1, "the marks are out of order");
            last = (batch, delivered);
        }

        // Nothing is visible or held that the replica has not executed. This also holds after a
        // snapshot has replaced the replica, because a guest fetches only a later state.
        if let Some((taken, delivered)) = progress {
            let is_executed = last.0 <= taken && last.1 <= delivered;
            assert!(is_executed && batches().max() <= Some(taken), "an answer precedes its batch");
        }

        // One slow sync must not make a sequencer put off all later ones for long.
        assert!(self.sync_time <= MAX_ADDED_PATIENCE, "the patience exceeds its bound");
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::{ClientId, Micros};

    use super::*;
    use crate::corruption::assert_caught;
    use crate::guest::Action;
    use crate::messages::ToClient;

    /// The disk has batch 1. An answer waits for each of batches 2 and 3.
    fn held() -> HeldAnswers {
        let answer = || {
            Action::ToClient(
                ClientId(0),
                ToClient::TooOld { from: OrderNumber(1), first: OrderNumber(2) },
            )
        };
        HeldAnswers {
            waits: true,
            synced: Batch(1),
            delivered: OrderNumber(10),
            marks: [(Batch(2), OrderNumber(20)), (Batch(3), OrderNumber(30))].into(),
            answers: [(Batch(2), answer()), (Batch(3), answer())].into(),
            ..HeldAnswers::default()
        }
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        let caught = |message, corrupt: fn(&mut HeldAnswers)| {
            let check =
                |held: &HeldAnswers| held.check_invariants(Some((Batch(3), OrderNumber(30))));
            assert_caught(held(), check, corrupt, message);
        };
        caught("without a reason", |held| {
            held.answers[0].1 = Action::ToClient(ClientId(0), ToClient::Sign);
        });
        caught("answers are out of order", |held| held.answers.swap(0, 1));
        caught("still held", |held| held.synced = Batch(2));
        caught("has drifted", |held| held.bytes = 1);
        caught("still hidden", |held| held.marks[0].0 = Batch(1));
        caught("marks are out of order", |held| held.delivered = OrderNumber(21));
        caught("precedes its batch", |held| held.answers[1].0 = Batch(4));
        caught("patience", |held| held.sync_time = Micros(u64::MAX));
    }
}
