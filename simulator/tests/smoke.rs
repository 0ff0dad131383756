//! Runs a few dozen seeds, and checks that a seed always gives the same run.

use simulator::plan::Overrides;
use simulator::{Options, Report, Section6, run};

/// Runs a seed. On a violation, panics with the command that reproduces it.
fn checked(seed: u64, options: &Options) -> Report {
    let report = run(seed, options);
    let again = options.command(seed);
    assert!(report.failures.is_empty(), "{}\nto reproduce: {again}", report.failures.join("\n"));
    report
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
fn a_seed_is_a_run_bit_for_bit() {
    for seed in 50..55 {
        let (one, two) = (checked(seed, &Options::default()), checked(seed, &Options::default()));
        assert_eq!((one.hash, one.steps, one.time), (two.hash, two.steps, two.time));
    }
    assert_ne!(checked(50, &Options::default()).hash, checked(51, &Options::default()).hash);
}
