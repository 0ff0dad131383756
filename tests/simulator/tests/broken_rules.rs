//! Tests the mechanism with which `canaries.rs` breaks one rule at a time, and that runs with a new
//! cluster's defaults notice broken rules too.

use simulator::canary::{Canary, broken, with};
use simulator::defaults::Defaults;
use simulator::marks::scenes;
use simulator::plan::Overrides;
use simulator::{Options, leftovers, run, self_repair};

#[test]
fn one_rule_is_broken_and_mended_again_even_by_a_panic() {
    let is_broken = || Canary::BY_SEED.iter().filter(|c| broken(**c)).count();
    assert_eq!(is_broken(), 0);
    let panicked = std::panic::catch_unwind(|| {
        with(Canary::C1Quorum, || {
            assert!(broken(Canary::C1Quorum) && is_broken() == 1);
            panic!("as code with a broken rule may");
        })
    });
    assert!(panicked.is_err() && is_broken() == 0);
}

#[test]
fn runs_with_the_defaults_notice_broken_tickets_leases_news_and_reads() {
    let overrides = Overrides { f: Some(1), defaults: Defaults::Always, ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    for (canary, checker) in [
        (Canary::E2NoCheck, "panicked: a host's ticket fits"),
        (Canary::WaitWithoutLease, "grants:"),
        (Canary::NewsFromOne, "believed news:"),
        (Canary::Q6PassesWrite, "reads:"),
    ] {
        let notices = |seed| {
            let report = with(canary, || run(seed, &options));
            report.failures.iter().any(|failure| failure.starts_with(checker))
        };
        assert!((1..=300).any(notices), "{canary:?} survived");
    }
}

#[test]
fn ordinary_runs_notice_a_server_that_never_votes_again_and_a_guest_that_stays() {
    let overrides = Overrides { f: Some(1), defaults: Defaults::Always, ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    for (canary, complaint) in [
        (Canary::U1Never, "does not vote again"),
        (Canary::U4OnlyVoters, "was not replaced within its period"),
    ] {
        let notices = |seed: &u64| {
            let report = with(canary, || run(*seed, &options));
            report.failures.iter().any(|failure| failure.ends_with(complaint))
        };
        let seed = (1..=300).find(notices).unwrap_or_else(|| panic!("{canary:?} survived"));
        println!("seed {seed} notices {canary:?}");
        assert_eq!(run(seed, &options).failures, [""; 0]);
    }
}

#[test]
fn the_scenes_of_hosts_notice_their_canaries() {
    for (scene, canary) in simulator::put_back::SCENES.into_iter().chain(scenes::OF_HOSTS) {
        scene();
        let result = with(canary, || std::panic::catch_unwind(scene));
        assert!(result.is_err(), "{canary:?} survived");
    }
}

#[test]
fn the_scenes_of_guests_notice_their_canaries() {
    let late_claim: fn() = leftovers::late_claim::a_late_claim_and_a_lie_cause_no_report;
    let all = scenes::OF_GUESTS.into_iter().chain(simulator::pace::scenes::ALL);
    let all = all.chain(simulator::slow_requests::SCENES).chain(simulator::log_end::SCENES);
    for (scene, canary) in all.chain([(late_claim, Canary::J9AnyOpenClaim)]) {
        scene();
        let result = with(canary, || std::panic::catch_unwind(scene));
        assert!(result.is_err(), "{canary:?} survived");
    }
}

#[test]
fn ordinary_runs_notice_a_forged_echo_and_a_missing_fence() {
    for canary in [Canary::Y3GuestsContent, Canary::Y2AfterStart] {
        let seed = with(canary, || {
            (1..=1000).find(|seed| !run(*seed, &Options::default()).failures.is_empty())
        });
        let seed = seed.unwrap_or_else(|| panic!("{canary:?} survived"));
        println!("seed {seed} notices {canary:?}");
        assert_eq!(run(seed, &Options::default()).failures, [""; 0]);
    }
}

#[test]
fn j9_runs_notice_a_report_that_liars_cause_and_one_that_is_missing_or_stays() {
    let false_report = "reports that the snapshots differ";
    let (with_mishaps, with_intruders) = (self_repair::run as fn(_, &_) -> _, leftovers::run);
    for (canary, mode, complaint) in [
        (Canary::J9OnF, with_mishaps, false_report),
        (Canary::J9OnFClaims, with_intruders, false_report),
        (Canary::J9OnFClaims, run, false_report),
        (Canary::J9IgnoresBeats, with_mishaps, "all guests report"),
        (Canary::J9IgnoresClaims, with_mishaps, "the new guests report"),
        (Canary::J9NeverEnds, with_mishaps, "the reports end"),
    ] {
        let failures = |seed| mode(seed, &Options::default()).failures;
        let seed = with(canary, || {
            (1..=300).find(|seed| failures(*seed).iter().any(|it| it.contains(complaint)))
        });
        let seed = seed.unwrap_or_else(|| panic!("{canary:?} survived"));
        println!("seed {seed} notices {canary:?}");
        assert_eq!(failures(seed), [""; 0]);
    }
}
