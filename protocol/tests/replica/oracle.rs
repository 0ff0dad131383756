//! Random streams, as any guests might write them and hosts would stamp them; every snapshot that
//! could be taken of them must lead to what a full reading leads to (section 6).

use std::sync::Arc;

use protocol::oracle::{ClaimsAre, Difference, FullReading};
use protocol::reader::Start;
use protocol::replica::Replica;
use protocol::snapshot::{Content, Manifest, Part, Snapshot};
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;
use testing::keys::CLUSTER;
use testing::streams::{Random, application, config, random_streams};

/// What was seen in a run of many worlds.
#[derive(Debug, Default)]
struct Tally {
    comparisons: usize,
    verdicts: usize,
    checkpoints: usize,
    snapshots: usize,
    terms: u64,
    deepest: u64,
    kept: usize,
    next_dead: usize,
    bases: usize,
}

fn starts(full: &FullReading<'_>) -> Vec<(Arc<Snapshot>, Start)> {
    let start = |s: &Arc<Snapshot>| Manifest::decode(s.manifest(), s.checkpoint()).unwrap().start;
    full.snapshots().map(|snapshot| (snapshot.clone(), start(snapshot))).collect()
}

fn examine(f: usize, seed: u64, tally: &mut Tally) -> Result<(), Difference> {
    let streams = random_streams(f, seed, 60 * (f + 1));
    let mut random = Random(!seed);
    let mut choose = |among: usize| random.below(among);
    let mut full = FullReading::new(config(2 * f + 1), &application, &streams, &mut choose);
    full.compare(None, ClaimsAre::Read, &mut choose)?;
    for (snapshot, start) in starts(&full) {
        for claims in [ClaimsAre::LeftOut, ClaimsAre::Read] {
            let compared = full.compare(Some(&snapshot), claims, &mut choose)?;
            tally.comparisons += 1;
            tally.verdicts += compared.verdicts;
            tally.checkpoints += compared.checkpoints;
        }
        tally.snapshots += 1;
        tally.terms = tally.terms.max(start.term.0);
        tally.deepest = tally.deepest.max(start.batch.0.0);
        tally.kept += usize::from(!start.kept.is_empty());
        tally.next_dead += usize::from(start.next_dead);
        tally.bases += usize::from(start.batch.0 == start.base.batch);
    }
    Ok(())
}

#[test]
fn s6_whoever_starts_from_a_snapshot_concludes_what_all_conclude() {
    let (from, worlds) = match std::env::var("ORACLE_SEED") {
        Ok(seed) => (seed.parse().expect("ORACLE_SEED is a number"), 1),
        Err(_) => (0, testing::setting("ORACLE_WORLDS", 500)),
    };
    let mut tally = Tally::default();
    for seed in from..from + worlds {
        for f in 1..=2 {
            if let Err(difference) = examine(f, seed, &mut tally) {
                panic!(
                    "f = {f}: {difference}\nagain: ORACLE_SEED={seed} cargo test -p protocol s6_"
                );
            }
        }
    }
    println!("{tally:?}");
    if worlds > 1 {
        assert!(tally.comparisons > 1000 && tally.checkpoints > 1000, "{tally:?}");
        assert!(tally.kept > 50 && tally.next_dead > 5 && tally.bases > 50, "{tally:?}");
        assert!(tally.terms > 5, "{tally:?}");
    }
}

/// The same snapshot with another start, as if a rule of section 6 were left out.
fn altered(snapshot: &Snapshot, start: &Start) -> Snapshot {
    let manifest = Manifest::decode(snapshot.manifest(), snapshot.checkpoint()).unwrap();
    let Manifest { delivered, time, skipped, first, .. } = manifest;
    let parts = snapshot.parts().to_vec();
    Snapshot::new(start, &Content { delivered, time, skipped, first, parts })
}

/// Whether some random run detects the change that `alter` makes to a start. `alter` returns
/// whether it changed anything.
fn is_told(alter: impl Fn(&mut Start) -> bool) -> bool {
    for seed in 0..200 {
        let streams = random_streams(1, seed, 120);
        let mut random = Random(seed);
        let mut choose = |among: usize| random.below(among);
        let mut full = FullReading::new(config(3), &application, &streams, &mut choose);
        for (snapshot, mut start) in starts(&full) {
            if alter(&mut start) {
                let altered = altered(&snapshot, &start);
                let right = snapshot.checkpoint().digest;
                assert_ne!(altered.checkpoint().digest, right, "the digest covers it");
                if full.compare(Some(&altered), ClaimsAre::LeftOut, &mut choose).is_err() {
                    return true;
                }
            }
        }
    }
    false
}

fn clear<T>(values: impl Iterator<Item = T>, clear: impl Fn(T) -> bool) -> bool {
    values.map(clear).fold(false, |any, one| any | one)
}

#[test]
fn s6_each_part_of_a_start_is_needed() {
    let without_changes =
        |s: &mut Start| clear(s.writers.iter_mut(), |writer| writer.change.take().is_some());
    assert!(is_told(without_changes), "the last CHANGEs");
    let without_votes =
        |s: &mut Start| clear(s.writers.iter_mut(), |writer| writer.vote.take().is_some());
    assert!(is_told(without_votes), "the votes at the cut");
    assert!(is_told(|s| std::mem::take(&mut s.next_dead)), "the next term's death");
    let without_chain = |s: &mut Start| {
        // As if votes below the checkpoint did not matter.
        let last = s.kept.pop();
        s.kept.clear();
        s.floor = last.map_or(s.floor, |mark| (Batch(s.batch.0.0 - 1), mark));
        last.is_some()
    };
    assert!(is_told(without_chain), "the chain that votes after the cut are judged by");
    let with_another_cut = |s: &mut Start| {
        // As if it were the cut of the record before: the last one that the proposer had seen.
        let n = s.writers.len();
        let proposer = s.term.sequencer(n).index();
        s.writers[(proposer + 1) % n].read.0 += 1;
        true
    };
    assert!(is_told(with_another_cut), "the cut");
    let with_another_weight = |s: &mut Start| {
        let last = s.kept.last_mut().unwrap_or(&mut s.floor.1);
        last.history += 700;
        true
    };
    assert!(is_told(with_another_weight), "the history's weight");
    let with_another_base = |s: &mut Start| {
        s.base.parent = s.base.parent.map(|term| Term(term.0 + 1));
        s.base.parent.is_some()
    };
    assert!(is_told(with_another_base), "the base");
    let with_another_opening = |s: &mut Start| {
        s.opening.0 += 3;
        true
    };
    assert!(is_told(with_another_opening), "the opening");
}

#[test]
fn s6_no_altered_snapshot_makes_anything_panic() {
    let streams = random_streams(1, 3, 120);
    let mut random = Random(9);
    let mut full =
        FullReading::new(config(3), &application, &streams, &mut |among| random.below(among));
    let (snapshot, _) = starts(&full).pop().expect("there are some");
    full.compare(Some(&snapshot), ClaimsAre::LeftOut, &mut |_| 0).unwrap();
    let (mut decoded, mut started) = (0, 0);
    for _ in 0..5000 {
        let mut bytes = snapshot.manifest().to_vec();
        let at = random.below(bytes.len());
        match random.below(3) {
            0 => bytes[at] ^= 1 << random.below(8),
            1 => bytes[at] = [0, 1, 255][random.below(3)],
            _ => bytes.truncate(at),
        }
        // As if f + 1 had claimed it.
        let digest = Manifest::digest(&bytes);
        let checkpoint = Checkpoint { digest, ..snapshot.checkpoint().clone() };
        decoded += usize::from(Manifest::decode(&bytes, &checkpoint).is_ok());
        let parts = snapshot.parts().to_vec();
        let Ok(altered) = Snapshot::assemble(checkpoint, bytes.into(), parts) else { continue };
        started += usize::from(Replica::from_snapshot(config(3), application(), altered).is_ok());
    }
    assert!(decoded > 100 && started > 50, "{decoded}, {started}: nothing was tried");

    for part in snapshot.parts() {
        let whole = part.read_at(0, usize::MAX);
        assert!(Part::verified(part.entry(), whole.clone().into(), &CLUSTER).is_ok());
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << random.below(8);
            assert!(Part::verified(part.entry(), bytes.into(), &CLUSTER).is_err(), "byte {at}");
            let short = whole[..at].to_vec().into();
            assert!(Part::verified(part.entry(), short, &CLUSTER).is_err());
        }
    }
}
