//! Explores every state of three replicas, with and without the mistakes of the published ReD
//! algorithms.
//!
//! | module | purpose |
//! |---|---|
//! | `world`, `node` | replicas, watchdogs and faults around the real step function |
//! | `service` | runs the real batches on the real service |
//! | `promises`, `search` | what must hold, and the search for a state in which it does not |
//! | `steps` | single steps: times, limits and bad lines |

mod node;
mod promises;
mod search;
mod service;
mod steps;
mod world;

use self::promises::Promise;
use self::search::explore;
use self::world::{Fault, Scope};
use crate::canary::{ACTIVE, Canary};

/// The faults of one machine that need no fence.
const ORDINARY: &[Fault] = &[Fault::Crash, Fault::Silence, Fault::Repeat];

fn scope(faults: u8, kinds: &'static [Fault]) -> Scope {
    Scope { faults, kinds, fence: false, shared_storage: false, empty_disks: false }
}

/// How many faults each history of the large searches has.
fn depth() -> u8 {
    std::env::var("COORDINATOR_FAULTS").map_or(2, |faults| faults.parse().unwrap())
}

#[track_caller]
fn assert_holds(scope: Scope) {
    match explore(scope, None) {
        Ok(states) => println!("{states} states in {scope:?}"),
        Err(history) => panic!("{history}"),
    }
}

/// All promises hold. With any one of the mistakes, the promise beside it is broken.
#[track_caller]
fn assert_corrected(scope: Scope, mistakes: &[(Canary, Promise)]) {
    assert_holds(scope);
    for &(canary, promise) in mistakes {
        ACTIVE.set(Some(canary));
        let found = explore(scope, Some(promise));
        ACTIVE.set(None);
        println!("with {canary:?}: {}", found.expect_err("the mistake went unnoticed"));
    }
}

#[test]
fn the_promises_hold_with_crashes_restarts_pauses_and_lost_leases() {
    assert_holds(scope(depth(), ORDINARY));
}

#[test]
fn no_row_is_lost_if_all_die_and_a_stale_or_empty_replica_returns_first() {
    let scope = Scope { empty_disks: true, ..scope(depth() - 1, &[Fault::Crash, Fault::Blackout]) };
    assert_corrected(scope, &[(Canary::ForgetFailures, Promise::NoRowLost)]);
}

#[test]
fn a_paused_machine_is_covered_only_with_a_fence() {
    let paused = scope(depth(), &[Fault::PauseMachine]);
    explore(paused, Some(Promise::S1)).unwrap_err();
    assert_holds(Scope { fence: true, shared_storage: true, ..paused });
}

#[test]
fn fault_1_checking_for_a_writer_and_acting_later() {
    assert_corrected(scope(0, &[]), &[(Canary::CheckThenAct, Promise::S2)]);
}

#[test]
fn fault_2_a_failure_admits_all_who_await_an_ack() {
    assert_corrected(scope(1, &[Fault::Crash]), &[(Canary::FailureAdmitsAll, Promise::S2)]);
}

#[test]
fn fault_3_ignoring_a_failed_renewal_and_blocking_on_an_ack() {
    let mistakes = [(Canary::IgnoreFailedRenewal, Promise::S1), (Canary::BlockOnAck, Promise::L3)];
    assert_corrected(scope(1, &[Fault::Silence]), &mistakes);
}

#[test]
fn fault_4_a_failure_and_a_boot_cancel_out() {
    assert_corrected(scope(1, &[Fault::Crash]), &[(Canary::CompareSizes, Promise::L3)]);
}

#[test]
fn fault_5_the_entry_of_the_previous_run_admits_the_new_one() {
    assert_corrected(scope(1, &[Fault::Crash]), &[(Canary::AdoptEarlierRun, Promise::S2)]);
}

#[test]
fn fault_6_a_copier_that_was_declared_failed_becomes_the_writer() {
    let scope = Scope { fence: true, ..scope(2, &[Fault::PauseMachine]) };
    assert_corrected(scope, &[(Canary::ElectWithoutEntry, Promise::NoRowLost)]);
}

#[test]
fn fault_7_the_policy_forbids_reads_and_lets_a_replica_admit_itself() {
    let mistakes = [(Canary::ForbidReads, Promise::L1), (Canary::AdmitItself, Promise::S2)];
    assert_corrected(scope(0, &[]), &mistakes);
}
