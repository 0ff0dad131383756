//! Keeps one client's expensive requests from holding up everybody else (P1).
//!
//! Requests are executed one at a time, and a short one can be *heavy*: its *work*, the bytes of
//! state that it goes through, can be large. A lease renewal behind many of them could come too
//! late. So each client has a budget of work per batch, its *turn*. Once that is spent, the batch
//! takes only the client's light requests, whose work counts as 0. A client's first heavy request
//! always fits, so none is too heavy to be proposed.
//!
//! A correct sequencer thus delays a heavy client on purpose. Followers remember who has had a
//! whole turn, so that they do not take that client's wait for a slow sequencer (P7).
//!
//! `docs/internals/protocol` has the rules that labels such as P1 name, and a glossary.

use std::collections::BTreeMap;

use shared_registers::ids::{ClientId, Micros};

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::WORK_PER_CLIENT_TURN;

/// The work of each client in one batch.
#[derive(Default)]
pub(super) struct BatchWork(BTreeMap<ClientId, u64>);

impl BatchWork {
    /// Adds a request's work. Returns false if it is heavy and its client had spent its turn
    /// before.
    pub(super) fn try_add(&mut self, client: ClientId, work: u64) -> bool {
        if work == 0 || broken(Canary::P1AnyWork) {
            return true;
        }
        let sum = self.0.entry(client).or_default();
        let fits = *sum < WORK_PER_CLIENT_TURN;
        *sum = sum.saturating_add(work);
        fits
    }
}

/// When each client last had a whole turn of work.
#[derive(Default)]
pub(super) struct HeavyTurns {
    /// The work so far of the batch that is being executed.
    running: BatchWork,
    last: BTreeMap<ClientId, Micros>,
    /// The work of all clients since the last call of [`Self::take_work`].
    untimed_work: u64,
}

impl HeavyTurns {
    pub(super) fn on_executed(&mut self, client: ClientId, work: u64) {
        self.running.try_add(client, work);
        self.untimed_work = self.untimed_work.saturating_add(work);
    }

    /// The work since the last call. The time of a step with much work is excused (P3).
    pub(super) fn take_work(&mut self) -> u64 {
        std::mem::take(&mut self.untimed_work)
    }

    pub(super) fn on_batch_end(&mut self, now: Micros) {
        while let Some((client, work)) = self.running.0.pop_first() {
            if work >= WORK_PER_CLIENT_TURN {
                self.last.insert(client, now);
            }
        }
    }

    /// Whether a request that was sent `ago` may have waited for its own client's work (P7).
    pub(super) fn explains_wait(&self, client: ClientId, now: Micros, ago: Micros) -> bool {
        self.last.get(&client).is_some_and(|at| now.since(*at) <= ago)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p7_only_a_whole_turn_during_the_wait_excuses_the_sequencer_and_only_for_that_client() {
        let mut turns = HeavyTurns::default();
        for client in [1, 2, 1] {
            turns.on_executed(ClientId(client), WORK_PER_CLIENT_TURN / 2);
        }
        turns.on_batch_end(Micros(100));
        let explains =
            |client, ago| turns.explains_wait(ClientId(client), Micros(150), Micros(ago));
        assert_eq!([explains(1, 60), explains(1, 40), explains(2, 60)], [true, false, false]);
    }
}
