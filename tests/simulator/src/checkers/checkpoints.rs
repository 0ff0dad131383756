//! Checks the claims, stable checkpoints and reclaimed records of a history (section 6).
//!
//! * A stable checkpoint has `f + 1` claims, and each claim had seen the whole cut.
//! * A server treats a checkpoint as stable only after its host exposed that many claims.
//! * The cut equals `seen` of the record that proposed the batch or opened the term.
//! * There is at most one stable checkpoint per term and batch.
//! * Cuts are ordered like their terms and batches.
//! * Servers that were never Byzantine make identical claims.
//! * A host reclaims only records that a stable cut covers.

use std::collections::{BTreeMap, BTreeSet};

use shared_registers::ids::{Batch, Seq, ServerId, Term};
use shared_registers::record::Checkpoint;

use super::{Events, Facts};
use crate::history::{Event, Statement};

/// An admitted PROPOSE.
struct Proposed {
    term: Term,
    batch: Batch,
    opens: bool,
    seen: Vec<u64>,
}

#[derive(Default)]
struct State {
    n: usize,
    quorum: usize,
    broken_in: BTreeSet<ServerId>,
    /// Hosts that are down. A host that crashed during an admission may have exposed the record.
    /// The history shows that record only after the host restarts.
    down: BTreeSet<ServerId>,
    proposed: BTreeMap<(ServerId, Seq), Proposed>,
    /// Claims that had seen their cut, with the position of each writer's first such claim.
    claims: BTreeMap<Checkpoint, BTreeMap<ServerId, Seq>>,
    /// By host, how many records of each stream its guest may see.
    exposed: BTreeMap<ServerId, Vec<u64>>,
    stable: BTreeMap<(Term, Batch), Checkpoint>,
    /// What correct servers have claimed.
    correct: BTreeMap<(Term, Batch), (ServerId, Checkpoint)>,
    /// Per stream, the largest stable cut.
    covered: Vec<u64>,
}

fn within(cut: &[u64], other: &[u64]) -> bool {
    cut.len() == other.len() && cut.iter().zip(other).all(|(cut, other)| cut <= other)
}

impl State {
    fn claim(
        &mut self,
        host: ServerId,
        seq: Seq,
        seen: &[u64],
        claim: &Checkpoint,
    ) -> Result<(), String> {
        let at = (claim.term, claim.batch);
        let fits = within(&claim.cut, seen);
        if !self.broken_in.contains(&host) {
            if !fits {
                return Err(format!("server {host} claims {claim:?}, but had seen only {seen:?}"));
            }
            let (other, first) = self.correct.entry(at).or_insert((host, claim.clone()));
            if first != claim {
                return Err(format!("servers {other} and {host} claim {first:?} and {claim:?}"));
            }
        }
        if !fits {
            return Ok(());
        }
        let claimants = self.claims.entry(claim.clone()).or_default();
        if claimants.contains_key(&host) {
            return Ok(());
        }
        claimants.insert(host, seq);
        if claimants.len() != self.quorum {
            return Ok(());
        }
        self.becomes_stable(claim)
    }

    fn becomes_stable(&mut self, claim: &Checkpoint) -> Result<(), String> {
        let at = (claim.term, claim.batch);
        if let Some(known) = self.stable.insert(at, claim.clone()) {
            return Err(format!("conflicting checkpoints are stable: {known:?} and {claim:?}"));
        }
        let before = self.stable.range(..at).next_back();
        let after = self.stable.range(at..).nth(1);
        let ordered = |low: &Checkpoint, high: &Checkpoint| within(&low.cut, &high.cut);
        if before.is_some_and(|(_, before)| !ordered(before, claim))
            || after.is_some_and(|(_, after)| !ordered(claim, after))
        {
            return Err(format!(
                "the cut of {claim:?} is not ordered between {before:?} and {after:?}"
            ));
        }
        let sequencer = claim.term.sequencer(self.n);
        let next = Seq(claim.cut[sequencer.index()]).next();
        let proposed = self.proposed.get(&(sequencer, next)).is_some_and(|record| {
            let its = record.opens || record.batch == claim.batch;
            record.term == claim.term && its && record.seen == claim.cut
        });
        if !proposed {
            return Err(format!("the cut of {claim:?} is not what its record had seen"));
        }
        self.covered.resize(self.n, 0);
        self.covered.iter_mut().zip(&claim.cut).for_each(|(most, cut)| *most = (*most).max(*cut));
        Ok(())
    }

    fn check_stable(&self, server: ServerId, checkpoint: &Checkpoint) -> Result<(), String> {
        if self.down.contains(&server) {
            return Ok(());
        }
        let shown = self.exposed.get(&server);
        let upto = |writer: &ServerId| shown.map_or(0, |shown| shown[writer.index()]);
        let claims = self.claims.get(checkpoint).into_iter().flatten();
        let claims = claims.filter(|(writer, seq)| seq.0 <= upto(writer)).count();
        if claims >= self.quorum {
            return Ok(());
        }
        Err(format!("server {server} treats {checkpoint:?} as stable with only {claims} claims"))
    }

    fn reclaimed(&self, host: ServerId, first: &[u64]) -> Result<(), String> {
        let none = vec![0; first.len()];
        let covered = if self.covered.is_empty() { &none } else { &self.covered };
        match within(first, covered) {
            true => Ok(()),
            false => Err(format!(
                "host {host} has reclaimed {first:?}, but stable checkpoints cover only \
                 {covered:?}"
            )),
        }
    }
}

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    let (n, quorum) = (facts.n, facts.f + 1);
    let mut seen = State { n, quorum, ..State::default() };
    for (_, event) in events {
        match event {
            Event::GuestStarted { server, correct: false } => {
                seen.broken_in.insert(*server);
            }
            Event::HostCrashed { host } => {
                seen.down.insert(*host);
            }
            Event::HostStarted { host, exposed, .. } => {
                seen.down.remove(host);
                seen.exposed.insert(*host, exposed.clone());
            }
            Event::Admitted {
                host,
                seq,
                seen: past,
                says: Statement::Propose { term, batch, opens, .. },
            } => {
                let (term, batch, opens, past) = (*term, *batch, *opens, past.clone());
                let proposed = Proposed { term, batch, opens, seen: past };
                seen.proposed.insert((*host, *seq), proposed);
            }
            Event::Claimed { host, seq, seen: past, claim } => {
                seen.claim(*host, *seq, past, claim)?;
            }
            Event::Exposed { host, upto } => {
                seen.exposed.insert(*host, upto.clone());
            }
            Event::Stable { server, checkpoint } | Event::Restored { server, checkpoint, .. } => {
                seen.check_stable(*server, checkpoint)?;
            }
            Event::Reclaimed { host, first } => seen.reclaimed(*host, first)?,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::made_up::{admitted, checkpoint, judge, rejected, restored};
    use shared_registers::crypto::Digest;

    /// Server 0's `seq`-th record proposes this batch, having seen its own past and one record of
    /// each other.
    fn proposed(seq: u64, batch: u64) -> Event {
        let (term, batch, content) = (Term(0), Batch(batch), Digest::default());
        admitted(0, seq, [seq - 1, 1, 1], Statement::Propose { term, batch, opens: false, content })
    }

    fn claimed(host: u16, seen: [u64; 3], claim: &Checkpoint) -> Event {
        let (host, seq) = (ServerId(host), Seq(1));
        Event::Claimed { host, seq, seen: seen.to_vec(), claim: claim.clone() }
    }

    fn stable(checkpoint: &Checkpoint) -> Event {
        Event::Stable { server: ServerId(2), checkpoint: checkpoint.clone() }
    }

    fn reclaimed(first: [u64; 3]) -> Event {
        Event::Reclaimed { host: ServerId(2), first: first.to_vec() }
    }

    /// Server 2 is shown all claims there are.
    fn shown() -> Event {
        Event::Exposed { host: ServerId(2), upto: vec![9; 3] }
    }

    const PAST: [u64; 3] = [9; 3];

    #[test]
    fn what_fewer_than_f_plus_1_claim_is_not_stable() {
        let one = checkpoint(3, [2, 1, 1]);
        let all = [proposed(3, 3), claimed(1, PAST, &one), claimed(2, PAST, &one), shown()];
        let good = [&all[..], &[stable(&one), reclaimed([2, 1, 0])]].concat();
        assert_eq!(judge(check, &good), Ok(()));
        let again = [&good[..], &[claimed(1, PAST, &one)]].concat();
        assert_eq!(judge(check, &again), Ok(()), "whoever repeats itself says nothing new");
        rejected(check, &[&all[..2], &[shown(), stable(&one)]].concat(), "with only 1 claims");
        rejected(check, &[&all[..3], &[stable(&one)]].concat(), "with only 0 claims");
        rejected(check, &[&all[..2], &[restored(2, 3, 1, Digest::default())]].concat(), "0 claim");
        // One claim had not seen the cut. That is a violation for a correct server. From a
        // Byzantine server, it does not count.
        let blind = claimed(1, [9, 0, 9], &one);
        rejected(check, &[&all[..2], std::slice::from_ref(&blind)].concat(), "had seen");
        let liar = Event::GuestStarted { server: ServerId(1), correct: false };
        let blind = [liar, proposed(3, 3), blind, claimed(2, PAST, &one), shown(), stable(&one)];
        rejected(check, &blind, "with only 1 claims");
    }

    #[test]
    fn records_that_no_stable_cut_covers_must_stay() {
        let one = checkpoint(3, [2, 1, 1]);
        let all = [proposed(3, 3), claimed(1, PAST, &one), claimed(2, PAST, &one)];
        rejected(check, &[&all[..2], &[reclaimed([1, 0, 0])]].concat(), "has reclaimed");
        rejected(check, &[&all[..], &[reclaimed([3, 0, 0])]].concat(), "has reclaimed");
    }

    #[test]
    fn correct_servers_that_differ_and_cuts_of_other_records_are_rejected() {
        let one = checkpoint(3, [2, 1, 1]);
        let other = Checkpoint { digest: Digest([9; 32]), ..one.clone() };
        let differ = [proposed(3, 3), claimed(1, PAST, &one), claimed(2, PAST, &other)];
        rejected(check, &differ, "servers 1 and 2 claim");
        let both = |claim: &Checkpoint| [claimed(1, PAST, claim), claimed(2, PAST, claim)];
        let elsewhere = checkpoint(3, [2, 1, 0]);
        let cut = [&[proposed(3, 3)][..], &both(&elsewhere)].concat();
        rejected(check, &cut, "not what its record had seen");
        // The same batch twice, and a later one with a cut that goes back.
        let twice = [
            &[proposed(3, 3), Event::GuestStarted { server: ServerId(1), correct: false }][..],
            &both(&one),
            &[claimed(0, PAST, &one), claimed(1, PAST, &other)],
        ];
        assert_eq!(judge(check, &twice.concat()), Ok(()));
        let back = checkpoint(4, [1, 1, 1]);
        let back = [&[proposed(2, 4), proposed(3, 3)][..], &both(&one), &both(&back)].concat();
        rejected(check, &back, "not ordered");
    }
}
