//! Runs some seeds of each rival. With the feature `canaries`, it also breaks each of five rules
//! and requires that the right checker notices.

use clap::ValueEnum;
use simulator::plan::Overrides;
use simulator::rivals::{Rival, run};
use simulator::{Options, Report};

fn checked(rival: Rival, seed: u64, options: &Options) -> Report {
    let (report, again) = (run(rival, seed, options), rival.command(seed, options));
    assert!(report.failures.is_empty(), "{}\nto reproduce: {again}", report.failures.join("\n"));
    report
}

#[test]
fn seeds_pass_and_only_too_many_liars_fork_a_history() {
    let overrides = Overrides { f: Some(1), ..Overrides::default() };
    let options = Options { overrides, ..Options::default() };
    for &rival in Rival::value_variants() {
        let all: Vec<_> = (1..=12).map(|seed| checked(rival, seed, &options)).collect();
        let forked = all.iter().any(|report| report.faults.contains_key("forked history"));
        assert_eq!(forked, rival == Rival::Bft2fForks);
        assert_eq!(forked, all.iter().any(|one| one.faults.contains_key("fork with a proof")));
        assert!(forked || all.iter().all(|report| report.delivered > 0));
        assert_eq!(all[0].hash, run(rival, 1, &options).hash);
        if rival == Rival::Bft2f {
            assert!(all.iter().any(|one| one.sequencer_changes > 0 && one.section6.restored > 0));
        }
    }
}

#[test]
fn without_faults_no_view_changes() {
    for f in 1..=3 {
        let overrides = Overrides { calm: true, f: Some(f), ..Overrides::default() };
        let report = checked(Rival::Bft2f, 1, &Options { overrides, ..Options::default() });
        assert!(report.faults.is_empty() && report.sequencer_changes == 0 && report.delivered > 0);
    }
}

#[cfg(feature = "rival-canaries")]
mod canaries {
    use rivals::canary::{self, RivalCanary};

    use super::*;

    /// Seeds that a canary may survive.
    const SEEDS: u64 = 1500;

    /// Some seed must fail with `complaint`, and pass when the rule is intact.
    fn catch(broken: RivalCanary, rival: Rival, complaint: &str) {
        let overrides = Overrides { f: Some(1), ..Overrides::default() };
        let options = Options { overrides, ..Options::default() };
        canary::set(Some(broken));
        let seed = (1..=SEEDS).find(|seed| {
            run(rival, *seed, &options).failures.iter().any(|why| why.contains(complaint))
        });
        canary::set(None);
        let seed = seed.unwrap_or_else(|| panic!("{broken:?} survived {SEEDS} seeds"));
        println!("{broken:?} was caught in seed {seed}");
        checked(rival, seed, &options);
    }

    #[test]
    fn finality_after_two_blocks() {
        catch(RivalCanary::FinalAfterTwo, Rival::Streamlet, "different chains");
    }

    #[test]
    fn finality_without_consecutive_epochs() {
        catch(RivalCanary::FinalWithGaps, Rival::Streamlet, "different chains");
    }

    #[test]
    fn a_restarted_server_that_forgot_its_vote() {
        catch(RivalCanary::ForgottenVote, Rival::Streamlet, "votes: ");
    }

    #[test]
    fn a_server_that_does_not_compare_the_digest() {
        catch(RivalCanary::DigestUnchecked, Rival::Bft2fForks, "entered both histories");
    }

    #[test]
    fn a_client_that_is_content_with_f_plus_1_replies() {
        catch(RivalCanary::FewReplies, Rival::Bft2fForks, "no history has all the results");
    }
}
