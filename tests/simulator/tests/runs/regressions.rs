//! Seeds that fail again if their defect is put back.
//!
//! A seed repeats its run only until the random draws or the protocol's timing change. From then on
//! it passes with or without the defect. So each defect also has a canary, a scripted scene or a
//! direct test. Remove a seed once it passes with its defect put back.

use simulator::{Options, run};

fn passes(seed: u64) {
    let options = Options::default();
    let report = run(seed, &options);
    let again = options.command(seed);
    assert!(report.failures.is_empty(), "{}\nto reproduce: {again}", report.failures.join("\n"));
}

/// J9: a true claim arrived after a later checkpoint, and stayed open. With a liar's claim, that
/// made a guest report that the snapshots differ. This scene needs no seed.
#[test]
fn j9_a_true_claim_that_comes_late_shows_no_other_state() {
    simulator::leftovers::late_claim::a_late_claim_and_a_lie_cause_no_report();
}

/// T4: one loss damaged both the count of reclaimed records and a record within that count. No host
/// can correct both, but the simulator expected it. The direct test is in `src/tampering.rs`.
#[test]
fn a_raised_count_is_only_tried_on_intact_records() {
    passes(830_001_932);
}

/// A host admitted nothing for three terms, and its guest queued a CHANGE for each. The direct test
/// is `p4_a_replica_whose_host_admits_nothing_queues_few_changes`.
#[test]
fn p4_changes_do_not_pile_up_behind_a_stalled_host() {
    passes(850_013_835);
}

/// The simulator looked for a record to tear with a damaged length, and read past the file. The
/// direct test is in `src/tampering.rs`.
#[test]
fn a_damaged_length_does_not_stop_the_simulator() {
    passes(850_016_579);
}

/// T4: a flipped bit turned `CONSUMED` into its previous value, as a kill can leave it. The host
/// was right to go on, but the simulator expected it to recover. The direct test is in
/// `src/tampering.rs`.
#[test]
fn t4_the_previous_position_in_the_write_file_is_no_damage() {
    passes(860_001_379);
}
