//! Decides which checkpoint is *stable*, so that hosts can discard old records and memory stays
//! bounded (section 6). Hosts do not count the protocol's votes, only these claims.
//!
//! A replica *claims* a checkpoint in an ACCEPT once it has stored the snapshot. The claim's *cut*
//! says how many records of each server's log the snapshot covers. `f + 1` equal claims make a
//! checkpoint stable. At least one claimant is correct, so a snapshot with that digest exists and
//! reflects the records before the cut. Hosts may then discard those records. A guest that needs
//! them starts from the snapshot.
//!
//! The stable cut never moves back in any log. A lying replica can neither evict the claims of
//! others, nor make the count use more than a fixed amount of memory.

use std::collections::VecDeque;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::ids::ServerId;
use crate::limits::CLAIMS_HELD;
use crate::record::{Checkpoint, Stamp};

/// The pending claims and the last stable checkpoint.
pub struct Claims {
    /// How many equal claims make a checkpoint stable: `f + 1`.
    needed: usize,
    stable: Option<Checkpoint>,
    /// Per writer, its newest claims, oldest first.
    held: Vec<VecDeque<Checkpoint>>,
    /// Per writer, the [height](Checkpoint::height) of its last claim. A claim that is not higher
    /// is ignored. So counting by height, from any starting point, finds all claims of one
    /// checkpoint together, however many others a writer makes. A height cannot exceed what its
    /// writer has seen, so a once-compromised writer's claims soon count again.
    last: Vec<u64>,
}

impl Claims {
    /// Starts counting for `n` servers from the checkpoint `stable`.
    pub fn new(n: usize, stable: Option<Checkpoint>) -> Claims {
        Claims { needed: n / 2 + 1, stable, held: vec![VecDeque::new(); n], last: vec![0; n] }
    }

    /// The last stable checkpoint.
    pub fn stable(&self) -> Option<&Checkpoint> {
        self.stable.as_ref()
    }

    /// Counts the claim of a record. Returns the checkpoint if this claim has made it stable.
    pub fn count(&mut self, stamp: &Stamp, claim: &Checkpoint) -> Option<&Checkpoint> {
        if !self.says_something(stamp, claim) {
            return None;
        }
        // Note the height even if the claim is outdated here, so that which of a writer's claims
        // count does not depend on this host's stable checkpoint.
        self.last[stamp.writer.index()] = claim.height();
        if !self.is_newer(claim) {
            return None;
        }
        let held = &mut self.held[stamp.writer.index()];
        if held.len() == CLAIMS_HELD {
            held.pop_front();
        }
        held.push_back(claim.clone());
        let claimants = self.held.iter().filter(|held| held.contains(claim)).count();
        if claimants + usize::from(broken(Canary::S6Quorum)) < self.needed {
            return None;
        }
        self.adopt(claim);
        self.stable()
    }

    /// Counts the lowest claim in `found`, which holds at most one per writer. Returns whether it
    /// became stable, or `None` if there is no claim.
    ///
    /// A writer's newer claims evict its older ones. To count many records, scan each stream up to
    /// its next [valid claim](Self::says_something), call this, and continue in the stream whose
    /// claim was taken.
    pub fn count_lowest(&mut self, found: &mut [Option<(Stamp, Checkpoint)>]) -> Option<bool> {
        let claims = found.iter_mut().filter(|found| found.is_some());
        let lowest = claims.min_by_key(|found| found.as_ref().map(|(_, claim)| claim.height()));
        let (stamp, claim) = lowest.and_then(Option::take)?;
        Some(self.count(&stamp, &claim).is_some())
    }

    /// Whether a claim covers only what its record has seen, and is higher than its writer's last.
    /// Without the first condition, a liar could claim a cut far in the future, and the server's
    /// later, correct claims would be too low. Without the second, claims that fall and rise again
    /// could evict those that other servers match.
    pub fn says_something(&self, stamp: &Stamp, claim: &Checkpoint) -> bool {
        let seen = claim.cut.iter().zip(&stamp.seen).all(|(cut, seen)| cut <= seen);
        let rises = claim.height() > self.last[stamp.writer.index()];
        (seen || broken(Canary::S6Seen)) && rises
    }

    /// Adopts a stable checkpoint from a trusted source, if it is newer. Returns whether it was.
    pub fn adopt(&mut self, checkpoint: &Checkpoint) -> bool {
        if !self.is_newer(checkpoint) {
            return false;
        }
        self.stable = Some(checkpoint.clone());
        let mut held = std::mem::take(&mut self.held);
        held.iter_mut().for_each(|held| held.retain(|claim| self.is_newer(claim)));
        self.held = held;
        true
    }

    /// How many claims of `writer` wait.
    pub fn waiting(&self, writer: ServerId) -> usize {
        self.held[writer.index()].len()
    }

    /// Whether a claim's cut lies after the stable one.
    fn is_newer(&self, claim: &Checkpoint) -> bool {
        match &self.stable {
            None => true,
            Some(stable) => {
                claim.cut != stable.cut
                    && claim.cut.iter().zip(&stable.cut).all(|(new, old)| new >= old)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::Digest;
    use crate::ids::{Batch, Micros, Seq, Term};

    fn stamp(writer: u16, seq: u64) -> Stamp {
        let mut seen = vec![50; 5];
        seen[usize::from(writer)] = seq - 1;
        let writer = ServerId(writer);
        let seq = Seq(seq);
        Stamp { writer, seq, time: Micros(0), elapsed: 0, incarnation: 0, seen: seen.into() }
    }

    fn claim(batch: u64, digest: u8, cut: [u64; 5]) -> Checkpoint {
        let term = Term(0);
        let batch = Batch(batch);
        let digest = Digest([digest; 32]);
        Checkpoint { term, batch, digest, cut: cut.into() }
    }

    #[test]
    fn f_plus_1_equal_claims_of_distinct_writers_are_stable() {
        let mut claims = Claims::new(5, None);
        let a = claim(9, 1, [10; 5]);
        let b = claim(9, 2, [10; 5]);
        assert!(claims.count(&stamp(0, 20), &a).is_none());
        assert!(claims.count(&stamp(0, 21), &a).is_none(), "its own again");
        assert!(claims.count(&stamp(1, 20), &a).is_none());
        assert!(claims.count(&stamp(2, 20), &b).is_none(), "another digest");
        assert!(claims.count(&stamp(2, 21), &a).is_none(), "it does not rise");
        assert_eq!(claims.count(&stamp(3, 20), &a), Some(&a));
        assert!(claims.count(&stamp(4, 20), &a).is_none(), "stable already");
        assert_eq!(claims.stable(), Some(&a));
        assert!(ServerId::all(5).all(|writer| claims.waiting(writer) == 0));
    }

    #[test]
    fn a_claim_past_its_own_seen_or_not_after_the_stable_cut_says_nothing() {
        let mut claims = Claims::new(5, Some(claim(9, 1, [10; 5])));
        let unseen = claim(20, 1, [20, 20, 20, 20, 51]);
        let own = claim(20, 1, [20; 5]);
        let aside = claim(20, 1, [20, 20, 20, 9, 20]);
        for writer in 0..5 {
            assert!(claims.count(&stamp(writer, 30), &unseen).is_none());
            assert!(claims.count(&stamp(writer, 20), &own).is_none(), "itself or later");
            assert!(claims.count(&stamp(writer, 30), &aside).is_none());
            assert_eq!(claims.waiting(ServerId(writer)), 0);
        }
    }

    #[test]
    fn a_stable_checkpoint_is_adopted_if_it_is_news() {
        let mut claims = Claims::new(5, None);
        let old = claim(9, 1, [10; 5]);
        let new = claim(20, 1, [20; 5]);
        for claim in [&old, &new] {
            claims.count(&stamp(0, 40), claim);
        }
        assert!(claims.adopt(&old) && !claims.adopt(&old));
        assert_eq!(claims.waiting(ServerId(0)), 1, "what lies after it waits on");
        assert!(claims.adopt(&new) && !claims.adopt(&old));
        assert_eq!((claims.stable(), claims.waiting(ServerId(0))), (Some(&new), 0));
    }

    #[test]
    fn claims_of_one_writer_push_out_only_its_own() {
        let mut claims = Claims::new(5, None);
        let good = claim(9, 1, [10; 5]);
        claims.count(&stamp(0, 20), &good);
        for batch in 0..40 {
            claims.count(&stamp(1, 30 + batch), &claim(batch, 7, [10 + batch; 5]));
            assert_eq!(claims.waiting(ServerId(1)), CLAIMS_HELD.min(batch as usize + 1));
        }
        claims.count(&stamp(2, 20), &good);
        assert!(claims.count(&stamp(3, 20), &good).is_some());
    }
}
