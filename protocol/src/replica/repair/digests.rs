//! Notices that this replica's state differs from the others' (U7). Batches and the other servers'
//! beats go in. Digests for the own beats come out, and possibly a [`StateFault`].
//!
//! A replica that replays old records takes and reads no digests. They may be from another version
//! of the application, and its successor would only meet them again.

use std::collections::VecDeque;
use std::sync::Arc;

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, ServerId};

use crate::beat::StateDigest;
use crate::canary::{Canary, broken};
use crate::ledger::Ledger;
use crate::limits::{DIGEST_EVERY, DIGEST_PAUSE_FACTOR, DIGESTS_KEPT, GUEST_REMEMBERED};
use crate::replica::StateFault;
use crate::snapshot::Part;

/// A server's state after a batch.
#[derive(Clone, Copy)]
struct Kept {
    batch: Batch,
    digest: StateDigest,
    /// When it was read or taken.
    at: Micros,
}

pub(super) struct Digests {
    /// By server, this one included: its last digests, oldest first, one for each batch.
    kept: Vec<VecDeque<Kept>>,
    /// The time stamp of the last batch that was executed.
    batch_time: Option<Micros>,
    /// When the last digest began.
    began: Micros,
    /// How long it took. `None` until the clock has moved on.
    cost: Option<Micros>,
}

impl Digests {
    pub(super) fn new(n: usize) -> Digests {
        let kept = vec![VecDeque::new(); n];
        Digests { kept, batch_time: None, began: Micros(0), cost: Some(Micros(0)) }
    }

    pub(super) fn newest_of(&self, server: ServerId) -> Option<(Batch, StateDigest)> {
        self.kept[server.index()].back().map(|kept| (kept.batch, kept.digest))
    }

    /// The replica reads no clock, so a digest lasts until the next time that it is given.
    pub(super) fn on_time(&mut self, now: Micros) {
        if self.cost.is_none() && now > self.began {
            self.cost = Some(now.since(self.began));
        }
    }

    /// The time between two digests that keeps them within their share.
    fn pause(&self) -> Micros {
        Micros(self.cost.unwrap_or_default().0.saturating_mul(DIGEST_PAUSE_FACTOR))
    }

    /// Whether a batch with this stamp is the first of its period. Costly digests double the
    /// period, so that slow and quick servers still have batches in common.
    pub(super) fn begins_period(&mut self, time: Micros) -> bool {
        let periods = self.pause().0.div_ceil(DIGEST_EVERY.0).next_power_of_two();
        let period_of = |time: Micros| time.0 / DIGEST_EVERY.0 / periods;
        self.batch_time.replace(time).is_some_and(|last| period_of(last) != period_of(time))
    }

    fn keep(&mut self, at: Micros, server: ServerId, batch: Batch, digest: StateDigest) {
        let kept = &mut self.kept[server.index()];
        kept.retain(|known| known.batch != batch);
        if kept.len() == DIGESTS_KEPT {
            kept.pop_front();
        }
        kept.push_back(Kept { batch, digest, at });
    }

    /// Otherwise one intruder's false digest could wait until the next intruder tells the same.
    fn forget_old_beats(&mut self, now: Micros, me: ServerId) {
        for (server, kept) in self.kept.iter_mut().enumerate() {
            if server != me.index() && !broken(Canary::U7Remembers) {
                kept.retain(|kept| now.since(kept.at) < GUEST_REMEMBERED);
            }
        }
    }

    fn digest_at(&self, server: ServerId, batch: Batch) -> Option<StateDigest> {
        let mut kept = self.kept[server.index()].iter().rev();
        kept.find(|it| it.batch == batch || broken(Canary::U7OtherBatch)).map(|it| it.digest)
    }

    /// Whether `f + 1` servers agree on another digest for this batch than `me` has.
    fn is_outvoted(&self, me: ServerId, batch: Batch) -> bool {
        let Some(own) = self.digest_at(me, batch) else { return false };
        let n = self.kept.len();
        let needed = n / 2 + usize::from(!broken(Canary::U7OnF));
        let all = || ServerId::all(n).filter_map(|server| self.digest_at(server, batch));
        all().any(|other| other != own && all().filter(|it| *it == other).count() >= needed)
    }

    /// Whether a further digest would keep them within their share.
    pub(super) fn has_rested(&self, now: Micros) -> bool {
        now.since(self.began) >= self.pause()
    }

    /// The digest of the state with these parts. The retained messages are left out, because their
    /// number is each server's own setting.
    pub(super) fn take(
        &mut self,
        now: Micros,
        ledger: &Ledger,
        parts: &[Arc<Part>],
    ) -> StateDigest {
        self.began = now;
        self.cost = None;
        let parts = Vec::from_iter(parts.iter().flat_map(|part| part.entry().digest.0));
        let numbers = [ledger.delivered().0, ledger.time().0, ledger.skipped()];
        let numbers = numbers.map(u64::to_le_bytes);
        let digest = Digest::of(&[b"difato state\0", numbers.as_flattened(), &parts]);
        std::array::from_fn(|i| digest.0[i])
    }

    /// Keeps a server's digest, which may be that of `me`. Fails if `me` is then outvoted.
    pub(super) fn compare(
        &mut self,
        now: Micros,
        me: ServerId,
        server: ServerId,
        batch: Batch,
        digest: StateDigest,
    ) -> Result<(), StateFault> {
        self.forget_old_beats(now, me);
        self.keep(now, server, batch, digest);
        if self.is_outvoted(me, batch) && !broken(Canary::U7Stays) {
            return Err(StateFault::Differs(batch));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds, of 320 with a batch each, before which a digest is taken.
    fn digested_seconds(cost_ms: u64) -> Vec<u64> {
        let mut digests = Digests { cost: None, ..Digests::new(3) };
        digests.on_time(Micros::from_ms(cost_ms));
        (0..=320).filter(|second| digests.begins_period(Micros::from_ms(1000 * second))).collect()
    }

    #[test]
    fn u7_costly_digests_are_taken_less_often_but_at_batches_that_all_have_in_common() {
        assert_eq!(digested_seconds(200), Vec::from_iter((1..=16).map(|period| 20 * period)));
        assert_eq!(digested_seconds(500), [80, 160, 240, 320]);
        assert_eq!(digested_seconds(1000), [160, 320]);
    }

    #[test]
    fn u7_a_flood_of_beats_counts_once_and_takes_no_memory() {
        let mut digests = Digests::new(3);
        digests.keep(Micros(0), ServerId(0), Batch(99), [1; 16]);
        (0..200).for_each(|beat| digests.keep(Micros(0), ServerId(1), Batch(beat / 2), [2; 16]));
        assert_eq!(digests.kept[1].len(), DIGESTS_KEPT);
        digests.keep(Micros(0), ServerId(2), Batch(99), [3; 16]);
        assert!(!digests.is_outvoted(ServerId(0), Batch(99)));
        digests.keep(Micros(0), ServerId(2), Batch(99), [2; 16]);
        assert!(digests.is_outvoted(ServerId(0), Batch(99)));
    }
}
