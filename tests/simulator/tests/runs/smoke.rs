//! Runs a few dozen seeds, and checks that a seed always gives the same run.

use std::collections::BTreeSet;

use simulator::checkers::service::ServiceCounts;
use simulator::defaults::Defaults;
use simulator::plan::{Durability, Overrides};
use simulator::{Mode, Options, Report, Section6, break_ins, encryption, run};

/// Runs a seed. On a violation, panics with the command that reproduces it.
fn checked(seed: u64, options: &Options) -> Report {
    let report = run(seed, options);
    let again = options.command(seed);
    assert!(report.failures.is_empty(), "{}\nto reproduce: {again}", report.failures.join("\n"));
    report
}

#[test]
fn p1_renewals_pass_heavy_requests() {
    for seed in 1..=5 {
        let failures = simulator::renewals::run(seed, &Options::default()).failures;
        assert!(failures.is_empty(), "seed {seed}: {failures:?}");
    }
}

#[test]
fn seeds_pass_and_something_happened_in_them() {
    let reports: Vec<_> = (1..=40).map(|seed| checked(seed, &Options::default())).collect();
    for report in &reports {
        assert!(report.delivered > 0, "seed {} delivered nothing", report.seed);
        assert!(report.recovered.is_some(), "seed {} reports no recovery time", report.seed);
    }
    assert!(reports.iter().any(|report| report.sequencer_changes > 0));
    assert!(reports.iter().any(|report| !report.faults.is_empty()));
    let all = reports.iter().fold(Section6::default(), |all, report| all.plus(report.section6));
    assert!(all.stable > 100 && all.reclaimed > 500 && all.restored > 0, "{all:?}");
    assert!(all.behind >= all.restored, "{all:?}");
    let with_defaults = Vec::from_iter(reports.iter().filter(|report| report.defaults));
    assert!((reports.len() / 2..reports.len()).contains(&with_defaults.len()));
    assert_all_defaults_were_used(&with_defaults);
}

fn assert_all_defaults_were_used(reports: &[&Report]) {
    let runs_with = |kinds: &[&str]| {
        let has = |report: &Report, kind: &str| report.service.get(kind) > Some(&0);
        reports.iter().filter(|report| kinds.iter().all(|kind| has(report, kind))).count()
    };
    for kind in [
        "lanes opened and used",
        "connections opened with a ticket",
        "runs with tags on all hosts",
        "runs with durability disk",
    ] {
        assert_eq!(runs_with(&[kind]), reports.len(), "{kind}");
    }
    let together = [
        "locks granted",
        "changes watched",
        "queries checked: current",
        "connections renewed with a ticket",
    ];
    assert!(runs_with(&together) > 0, "no run has all of {together:?}");
    for kind in [
        "replies that need the large limits",
        "connections expired",
        "leases expired",
        "previews believed",
        "queries checked: in order",
        "queries checked: of any age",
    ] {
        assert!(runs_with(&[kind]) > 0, "{kind}");
    }
    for fault in ["power failure everywhere", "broken-in guest", "lying client", "host crash"] {
        let mut faults = reports.iter().flat_map(|report| report.faults.keys());
        assert!(faults.any(|kind| kind.starts_with(fault)), "{fault}");
    }
}

#[test]
fn at_least_half_of_the_first_seeds_have_the_defaults_however_many_run() {
    let (share, mut count) = (Options::default().overrides.defaults, 0);
    for seed in 1..=1_000 {
        count += u64::from(share.for_seed(seed) == Defaults::Always);
        assert!(2 * count >= seed, "{count} of {seed}");
    }
}

#[test]
fn clusters_of_every_size_pass() {
    for f in 1..=3 {
        let overrides = Overrides { f: Some(f), ..Overrides::default() };
        let options = Options { overrides, ..Options::default() };
        (1000..1004).for_each(|seed| drop(checked(seed, &options)));
    }
}

#[test]
fn without_faults_nobody_is_suspected() {
    let overrides = Overrides { calm: true, ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    for seed in 1..=5 {
        let report = checked(seed, &options);
        assert!(report.faults.is_empty() && report.sequencer_changes == 0, "seed {seed}");
    }
}

#[test]
fn clusters_pass_while_keys_change() {
    let overrides = Overrides { f: Some(1), key_changes: true, ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    let reports = Vec::from_iter((1..=10).map(|seed| checked(seed, &options)));
    for change in
        ["client added", "client revoked", "client rotated", "payload: renewed connection"]
    {
        assert!(reports.iter().any(|report| report.faults.contains_key(change)), "{change}");
    }
}

#[test]
fn an_attacker_who_moves_from_guest_to_guest_deceives_nobody() {
    for seed in 1..=5 {
        let report = break_ins::run(seed, &Options::default());
        assert!(report.failures.is_empty(), "seed {seed}: {:?}", report.failures);
        assert!(report.faults["guest broken into"] > 2 && report.delivered > 0, "seed {seed}");
        assert!(report.faults["lie of an earlier guest repeated"] > 0, "seed {seed}");
    }
}

#[test]
fn processes_that_share_keys_pass_and_everything_happened_to_them() {
    let mut kinds = BTreeSet::new();
    for seed in 1..=100 {
        let report = simulator::sharing::run(seed, &Options::default());
        assert!(report.failures.is_empty(), "seed {seed}: {:?}", report.failures);
        kinds.extend(report.faults.into_keys());
        if kinds.len() == 13 {
            return;
        }
    }
    panic!("something never happened: {kinds:#?}");
}

#[test]
fn changes_of_generation_pass_and_everything_happened_in_them() {
    let mut kinds = BTreeSet::new();
    for seed in 1..=100 {
        let report = simulator::generations::run(seed, &Options::default());
        assert!(report.failures.is_empty(), "seed {seed}: {:?}", report.failures);
        kinds.extend(report.faults.into_keys());
        if kinds.len() == 30 {
            return;
        }
    }
    panic!("something never happened: {kinds:#?}");
}

#[test]
fn sharing_and_generations_run_the_oldest_level_and_the_newest() {
    for mode in [Mode::Sharing, Mode::Generations] {
        for (seed, level) in [(1, "runs at the newest level"), (2, "runs at the oldest level")] {
            let report = mode.run(seed, &Options::default());
            assert!(report.failures.is_empty(), "{mode:?}, seed {seed}: {:?}", report.failures);
            assert!(report.service.contains_key(level), "{mode:?}, seed {seed}");
        }
    }
}

#[test]
fn four_hosts_recover_from_the_only_one_that_has_the_state() {
    for seed in [137, 179, 279, 350] {
        let report = simulator::generations::run(seed, &Options::default());
        assert!(report.failures.is_empty(), "seed {seed}: {:?}", report.failures);
    }
}

#[test]
fn the_only_host_with_the_state_may_lose_power_right_after_its_switch() {
    let report = simulator::generations::run(4_011_394, &Options::default());
    assert!(report.failures.is_empty(), "{:?}", report.failures);
}

fn coordination(blackouts: Option<Durability>) -> Options {
    let overrides = Overrides { f: Some(1), coordination: true, blackouts, ..Overrides::default() };
    Options { overrides, ..Options::default() }
}

#[test]
fn the_coordination_service_passes_and_everything_happened_in_it() {
    let faults = [
        "slewed clocks",
        "host stall after reading its clock",
        "quick restart of a host agent",
        "news: false number",
        "news: false preview",
        "power failure everywhere",
    ];
    let mut counts = ServiceCounts::new();
    // Any change to the service changes the runs, so the number of seeds is not fixed.
    for seed in 1..=100 {
        let blackouts = match seed {
            1 | 2 => Some(Durability::Disk),
            3 | 4 => Some(Durability::Process),
            _ => None,
        };
        let report = checked(seed, &coordination(blackouts));
        assert!(report.service.contains_key("previews believed"), "seed {seed} was not counted");
        let faults = faults.map(|kind| (kind, report.faults.get(kind).copied().unwrap_or(0)));
        let restores = [("restores", report.section6.restored)];
        for (kind, count) in report.service.into_iter().chain(faults).chain(restores) {
            *counts.entry(kind).or_default() += count;
        }
        if seed >= 10 && counts.values().all(|count| *count > 0) {
            return;
        }
    }
    panic!("something never happened: {counts:#?}");
}

#[test]
fn n5_feeds_pass_with_every_lie_and_with_compactions() {
    let mut seen = BTreeSet::new();
    for seed in 1..=9 {
        let report = simulator::feeds::run(seed, &Options::default());
        assert!(report.failures.is_empty(), "seed {seed}: {:?}", report.failures);
        assert!(report.service["events of feeds"] > 0, "seed {seed} has no event");
        seen.extend(report.faults.into_keys());
    }
    assert_eq!(seen.iter().filter(|fault| fault.starts_with("liar")).count(), 10, "{seen:?}");
    assert!(seen.contains("compaction"), "{seen:?}");
}

#[test]
fn q13_no_liar_passes_off_stale_reads() {
    for seed in 0..simulator::queries::vouchers::SEEDS {
        let failures = simulator::queries::vouchers::run(seed, &Options::default()).failures;
        assert!(failures.is_empty(), "seed {seed}: {failures:?}");
    }
}

#[test]
fn reads_without_ordering_pass_and_everything_happened_to_them() {
    let mut has_vouched = false;
    let (mut kinds, mut lies) = (BTreeSet::new(), BTreeSet::new());
    for seed in 1..=300 {
        let (f, coordination) = (Some(1), seed % 10 == 0);
        let overrides = Overrides { f, queries: true, coordination, ..Overrides::default() };
        let report = checked(seed, &Options { overrides, ..Options::default() });
        kinds.extend(report.service.into_iter().filter(|it| it.1 > 0).map(|(kind, _)| kind));
        has_vouched |= report.faults.contains_key("answers with a voucher");
        lies.extend(report.faults.into_keys().filter(|kind| kind.starts_with("answer: ")));
        if seed >= 20 && has_vouched && kinds.len() == 6 && lies.len() == 7 {
            return;
        }
    }
    panic!("something never happened: {kinds:#?} {lies:#?}");
}

#[test]
fn a_seed_of_the_coordination_service_is_a_run_bit_for_bit() {
    let options = Options { steps: 5_000, ..coordination(None) };
    assert_eq!(checked(1, &options).hash, checked(1, &options).hash);
}

#[test]
fn a_seed_is_a_run_bit_for_bit() {
    for seed in 50..55 {
        let (one, two) = (checked(seed, &Options::default()), checked(seed, &Options::default()));
        assert_eq!((one.hash, one.steps, one.time), (two.hash, two.steps, two.time));
    }
    assert_ne!(checked(50, &Options::default()).hash, checked(51, &Options::default()).hash);
}

#[test]
fn encrypted_spaces_pass_and_meet_each_rare_event() {
    let mut events = BTreeSet::new();
    for seed in 1..=20 {
        let report = encryption::run(seed, &Options::default());
        assert!(report.failures.is_empty(), "--encryption --seed {seed}: {:?}", report.failures);
        events.extend(report.faults.into_keys());
    }
    // Nine lies, a stale verdict, a grant, two things that hold up a conversion, and two of a hold.
    assert_eq!(events.len(), 15, "{events:?}");
}

#[test]
fn hosts_notice_disks_that_were_put_back() {
    simulator::put_back::SCENES.iter().for_each(|(scene, _)| scene());
}
