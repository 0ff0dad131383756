//! Notices that this replica's state differs from the others', by comparing digests (U7).
//!
//! A bug or bad memory can make a replica diverge. Checkpoints would show that, but may be days
//! apart. So replicas hash their state at batches that all choose alike, and publish the digest in
//! their heartbeat records, the *beats*. A replica gives up only if `f + 1` servers agree on
//! another digest for the same batch. One of them is then correct, so `f` liars cannot make it
//! exit.
//!
//! A replica that replays old records takes and reads no digests. They may be from another version
//! of the application, and its successor would only meet them again.
//!
//! If every replica has a digest of its own, as with a snapshot in the order of a hash table, none
//! is outvoted, and no checkpoint becomes stable. Such a replica is *apart*: it serves on, and
//! reports the problem (J9).
//!
//! `docs/internals/protocol` has the rules that labels such as U7 name, and a glossary.

use std::collections::VecDeque;
use std::sync::Arc;

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, ServerId};

use crate::beat::StateDigest;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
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
    /// When the digest was read or taken.
    at: Micros,
}

pub(super) struct Digests {
    /// By server, this one included: its last digests, oldest first, one for each batch.
    kept: Vec<VecDeque<Kept>>,
    /// The time stamp of the last batch that was executed.
    batch_time: Option<Micros>,
    /// When the last digest began.
    began: Micros,
    /// How long the last digest took. `None` until the clock has moved on.
    cost: Option<Micros>,
    /// The last batch for which more than `f` others had another digest, unless `f` others have
    /// agreed with this replica since. It does not expire, because beats end when the rings are
    /// full, and that is when the operator needs the reason.
    apart_at: Option<Batch>,
}

impl Digests {
    pub(super) fn new(n: usize) -> Digests {
        let kept = vec![VecDeque::new(); n];
        Digests { kept, batch_time: None, began: Micros(0), cost: Some(Micros(0)), apart_at: None }
    }

    pub(super) fn newest_of(&self, server: ServerId) -> Option<(Batch, StateDigest)> {
        self.kept[server.index()].back().map(|kept| (kept.batch, kept.digest))
    }

    /// Finishes timing a digest. The replica reads no clock, so the next `now` that it is given
    /// counts as the digest's end.
    pub(super) fn on_time(&mut self, now: Micros) {
        if self.cost.is_none() && now > self.began {
            self.cost = Some(now.since(self.began));
        }
    }

    /// The least time between two digests, so that they take only a small share of the guest's
    /// time.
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

    /// Lets the other servers' digests expire. Otherwise one intruder's false digest could wait
    /// until a later intruder on another server repeats it, and `f + 1` lies would add up.
    fn forget_old_beats(&mut self, now: Micros, me: ServerId) {
        for (server, kept) in self.kept.iter_mut().enumerate() {
            if server != me.index() && !broken(Canary::U7Remembers) {
                kept.retain(|kept| now.since(kept.at) < GUEST_REMEMBERED);
            }
        }
    }

    fn digest_at(&self, server: ServerId, batch: Batch) -> Option<StateDigest> {
        let mut kept = self.kept[server.index()].iter().rev();
        let found = kept.find(|known| known.batch == batch || broken(Canary::U7OtherBatch));
        found.map(|known| known.digest)
    }

    /// Whether `f + 1` servers agree on another digest for this batch than `me` has.
    fn is_outvoted(&self, me: ServerId, batch: Batch) -> bool {
        let Some(own) = self.digest_at(me, batch) else { return false };
        let n = self.kept.len();
        let needed = n / 2 + usize::from(!broken(Canary::U7OnF));
        let all = || ServerId::all(n).filter_map(|server| self.digest_at(server, batch));
        let votes_for = |wanted: StateDigest| all().filter(|digest| *digest == wanted).count();
        all().any(|other| other != own && votes_for(other) >= needed)
    }

    /// Whether so many others differ from this replica that it can be part of no checkpoint (J9).
    pub(super) fn is_apart(&self) -> bool {
        self.apart_at.is_some()
    }

    /// Updates whether this replica is apart (J9). At most `f` others lie, so one of `f + 1` that
    /// differ is correct. With too few digests to tell either way, the last answer stays.
    fn note_who_differs(&mut self, me: ServerId, batch: Batch) {
        let Some(own) = self.digest_at(me, batch) else { return };
        let (n, f) = (self.kept.len(), self.kept.len() / 2);
        let others = ServerId::all(n).filter(|server| *server != me);
        let digests = others.filter_map(|server| self.digest_at(server, batch));
        let differing = digests.clone().filter(|digest| *digest != own).count();
        let agreeing = digests.count() - differing;
        let most_differ = differing > f || differing == f && broken(Canary::J9OnF);
        if most_differ && !broken(Canary::J9IgnoresBeats) {
            self.apart_at = self.apart_at.max(Some(batch));
        } else if agreeing >= f && !broken(Canary::J9NeverEnds) {
            self.apart_at.take_if(|apart_at| *apart_at <= batch);
        }
    }

    /// Whether enough time has passed since the last digest to afford another.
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
        let parts: Vec<_> = parts.iter().flat_map(|part| part.entry().digest.0).collect();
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
        self.note_who_differs(me, batch);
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

    /// Gives server 0 the digests of the first servers for a batch, its own one first.
    fn tell(digests: &mut Digests, now: Micros, batch: u64, by_server: &[u8]) {
        for (server, digest) in ServerId::all(by_server.len()).zip(by_server) {
            digests.compare(now, ServerId(0), server, Batch(batch), [*digest; 16]).unwrap();
        }
    }

    #[test]
    fn j9_it_takes_more_than_f_others_with_another_digest() {
        let is_apart = |n, by_server: &[u8]| {
            let mut digests = Digests::new(n);
            tell(&mut digests, Micros(0), 7, by_server);
            digests.is_apart()
        };
        assert!(is_apart(3, &[1, 2, 3]) && is_apart(5, &[1, 1, 2, 2, 3]));
        assert!(!is_apart(3, &[1, 2]) && !is_apart(3, &[1, 2, 1]) && !is_apart(1, &[1]));
        assert!(!is_apart(5, &[1, 2, 3]) && !is_apart(5, &[1, 2, 3, 1, 1]));
    }

    #[test]
    fn j9_one_liar_counts_once_and_a_former_one_not_at_all() {
        let (mut digests, me) = (Digests::new(3), ServerId(0));
        (2..9).for_each(|lie| tell(&mut digests, Micros(0), 7, &[1, lie]));
        digests.compare(Micros(0), me, ServerId(2), Batch(8), [9; 16]).unwrap();
        digests.compare(GUEST_REMEMBERED, me, ServerId(2), Batch(7), [9; 16]).unwrap();
        assert!(!digests.is_apart());
    }

    #[test]
    fn j9_the_report_outlasts_the_beats_and_ends_when_f_others_agree_again() {
        let mut digests = Digests::new(3);
        tell(&mut digests, Micros(0), 7, &[1, 2, 3]);
        tell(&mut digests, GUEST_REMEMBERED, 8, &[1, 2]);
        tell(&mut digests, GUEST_REMEMBERED, 6, &[1, 1, 1]);
        assert!(digests.is_apart(), "neither silence nor an earlier batch shows agreement");
        tell(&mut digests, GUEST_REMEMBERED, 9, &[4, 4]);
        assert!(!digests.is_apart());
    }
}
