//! Regression seeds. Each one fails if the defect that it describes returns.
//!
//! A seed loses this property when the random draws change. The crate that had the defect therefore
//! also has a minimal test for it. To find new seeds, reintroduce the defect in a copy and run
//! `--f 1 --seeds 20000`.

use simulator::plan::{Durability, Overrides};
use simulator::{Options, run};

/// The options of `--no-marks`.
fn without_marks() -> Options {
    let mut options = Options::default();
    options.overrides.marks = false;
    options
}

/// The options of `--no-defaults --no-marks`.
fn without_defaults() -> Options {
    Options { overrides: Overrides::default(), ..Options::default() }
}

fn passes(seed: u64, options: &Options) {
    let report = run(seed, options);
    let again = options.command(seed);
    assert!(report.failures.is_empty(), "{}\nto reproduce: {again}", report.failures.join("\n"));
}

/// R1: a restarted host ignored the CHANGEs in its file until a new record arrived. With the
/// sequencer's host down, none arrived, and the guest could not leave the term. `bounds` detects
/// any host that forgets a CHANGE at restart, so these four seeds should survive changes to the
/// draws. The direct test is `a_host_that_restarts_knows_the_changes_before_anything_new_comes` in
/// `host-agent/tests/stories/admission.rs`.
#[test]
fn a_host_that_starts_again_lets_its_guest_leave_the_term() {
    let overrides = Overrides { f: Some(1), large_rings: true, ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    [2828, 6778, 8444, 9865].into_iter().for_each(|seed| passes(seed, &options));
}

/// Section 3: a client whose clock went back twice chose the session after the newest both times.
/// It used one id for two messages and accepted the first reply for the second message. These are
/// three seeds out of 3,000. The direct test is
/// `a_client_whose_clock_went_back_takes_the_next_session` in
/// `protocol/src/client_session/tests.rs`. The canary `P1Leap` reintroduces the defect.
#[test]
fn a_client_whose_clock_went_back_twice_gets_its_own_answers() {
    let overrides = Overrides { f: Some(1), large_rings: true, ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    [1411, 1914, 2493].into_iter().for_each(|seed| passes(seed, &options));
}

/// Section 6: a restarted guest searched for claims one stream at a time. A Byzantine guest's later
/// claims evicted its earlier claim before the matching claim of another guest was read. No guest
/// found the stable checkpoint, so none recovered after all had crashed. The direct test is
/// `a_writers_later_claims_do_not_hide_what_is_stable` in `protocol/src/guest/wanted.rs`.
#[test]
fn guests_that_all_come_back_find_what_is_stable() {
    passes(583, &without_defaults());
    // Claims of two Byzantine guests that fall and rise, between those that are right.
    passes(2_111_330_402, &without_defaults());
}

/// R6: the only disk with the records before a checkpoint was destroyed in a power failure, after
/// another host had jumped to that checkpoint. The direct test is
/// `s6_a_checkpoint_is_claimed_only_after_its_cut_is_synced`.
#[test]
fn hosts_recover_after_a_power_failure_that_destroys_a_disk() {
    let overrides = Overrides { blackouts: Some(Durability::Process), ..Overrides::default() };
    passes(70_923, &Options { overrides, ..Options::default() });
}

/// R9: a checkpoint of the next term became stable during a sync, and the guests pruned the votes
/// that this sync covered. Replies and news then waited for the periodic sync, a second later. The
/// direct test is in `protocol/tests/replica/syncs.rs`.
#[test]
fn answers_leave_promptly_after_their_votes_are_pruned() {
    let overrides = Overrides { f: Some(1), coordination: true, ..Overrides::default() };
    passes(3042, &Options { overrides, ..Options::default() });
}

/// These runs are correct, although a host is killed while it writes a claim, is killed in the last
/// step of its recovery, or loses an unexposed record to a flipped bit.
#[test]
fn rare_crashes_raise_no_false_alarm() {
    [1_007_677, 1_040_671, 1_060_234]
        .into_iter()
        .for_each(|seed| passes(seed, &without_defaults()));
}

/// A frame that was delayed just before the faults ended keeps the news behind it waiting.
#[test]
fn news_behind_a_delayed_frame_is_not_late() {
    let overrides = Overrides { coordination: true, ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    for seed in [642_171_356, 642_171_441] {
        passes(seed, &options);
    }
}

/// The run ended while a server held the last news for its slow disk.
#[test]
fn news_is_not_due_after_the_run_has_stopped_the_guests() {
    let overrides = Overrides { coordination: true, ..Overrides::default() };
    passes(2_036_878_143, &Options { overrides, ..Options::default() });
}

/// A retired host was returning, and had a record that its writer then lost. The writer recovered
/// without asking the retired host, and wrote another record in that place. The direct test is
/// `a_retired_host_takes_no_record_before_f_hosts_know_of_its_return`.
#[test]
fn a_returning_host_keeps_no_record_that_a_recovery_gave_up() {
    passes(2_026_593, &without_defaults());
}

/// A batch without a request dropped history, which took one watch out of a preview. All servers
/// sent the shorter preview, and the checker knew only the longer one.
#[test]
fn a_preview_may_change_between_two_requests() {
    passes(771_373, &without_marks());
}

/// The network lost the frame that names a lane, and left its connection open. That server then
/// sent no news.
#[test]
fn a_lost_name_of_a_lane_ends_its_connection() {
    passes(7_201_507, &without_marks());
}

/// T4: one loss damaged both a stream's first record and its count of reclaimed records. The
/// checker blamed the host for giving up that record.
#[test]
fn a_damaged_first_record_cannot_correct_a_count() {
    passes(7_204_608, &without_marks());
}

/// L8: a tick ended a lease, and the history dropped that change before the checker had read it.
#[test]
fn the_replay_reads_the_changes_of_a_tick() {
    passes(2_701_271_301, &without_marks());
}

/// L8: one tick served a wait, and another ended its lease, before the next request.
#[test]
fn the_replay_knows_that_a_tick_served_a_wait_in_time() {
    passes(1_704_070_875, &without_marks());
}

/// A client learned of a tick's grant before the next request.
#[test]
fn the_replay_knows_that_a_preview_shows_a_ticks_grant() {
    [1_862_508_648, 1_862_508_868].into_iter().for_each(|seed| passes(seed, &without_marks()));
}

/// A lying client copied a wait, and the checker took its grant for that of the original.
#[test]
fn the_replay_tells_a_copied_wait_from_its_original() {
    passes(1_862_508_602, &without_marks());
}

/// All servers answer, the power fails, and the sequencer loses its disk. Only ECHOs have the batch.
#[test]
fn an_answered_batch_outlives_its_proposal() {
    passes(418, &Options::default());
}

/// A power failure was still armed when the faults ended, and its server never returned. The direct
/// test is `no_armed_fault_strikes_after_the_faults_have_ended`.
#[test]
fn no_server_loses_its_power_after_the_faults() {
    passes(91_232_408, &Options::default());
}

/// A lying client's copy of a wait took a tuple, and the checker called the tuple lost. The direct
/// test is `a_liars_copies_of_waits_are_held_to_the_same_rules_as_the_originals`.
#[test]
fn a_lying_client_may_take_a_tuple() {
    passes(91_237_088, &Options::default());
}

/// A lying client's copy of a wait got a lock under the lease of the original, whose owner then
/// waited for that lock for ever. The direct tests are in `src/service/copying.rs`.
#[test]
fn a_lying_clients_lock_does_not_outlast_the_faults() {
    passes(55_505_443, &Options::default());
}

/// J9: a true claim arrived after a later checkpoint, and stayed open. With a liar's claim, that
/// made a guest report that the snapshots differ. The scene is the direct test.
#[test]
fn j9_a_true_claim_that_comes_late_shows_no_other_state() {
    simulator::leftovers::late_claim::a_late_claim_and_a_lie_cause_no_report();
    passes(710_501_947, &Options::default());
}

/// T4: one loss damaged both the count of reclaimed records and a record within that count. No host
/// can correct both, but the simulator expected it.
#[test]
fn a_raised_count_is_only_tried_on_intact_records() {
    passes(830_001_932, &Options::default());
}

/// A host admitted nothing for three terms, and its guest queued a CHANGE for each. The direct test
/// is `p4_a_replica_whose_host_admits_nothing_queues_few_changes`.
#[test]
fn p4_changes_do_not_pile_up_behind_a_stalled_host() {
    passes(850_013_835, &Options::default());
}

/// The simulator looked for a record to tear with a damaged length, and read past the file.
#[test]
fn a_damaged_length_does_not_stop_the_simulator() {
    passes(850_016_579, &Options::default());
}

/// T4: a flipped bit turned `CONSUMED` into its previous value, as a kill can leave it. The host
/// was right to go on, but the simulator expected it to recover.
#[test]
fn t4_the_previous_position_in_the_write_file_is_no_damage() {
    passes(860_001_379, &Options::default());
}
