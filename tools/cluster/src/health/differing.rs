//! Tells the operator that the guests' snapshots differ, so that no checkpoint can become stable
//! (J9). The cluster still serves then, and stops only when its rings are full.
//!
//! The same signs would otherwise point to a break-in: each guest finds the others' checkpoint
//! claims false. One report is a guest's word about itself, and only `f + 1` describe the cluster.

use shared_registers::ids::ServerId;

use crate::health::counters::Counters;
use crate::health::finding::{self, Finding, inflect};
use crate::health::warnings::Warning;
use crate::health::{StatusReport, answers};

/// What [`snapshots_differ`] means, as a clause.
pub(crate) const SNAPSHOTS_DIFFER: &str =
    "the guests' snapshots differ, so no checkpoint becomes stable";
/// What to do about it. `packaging/monitoring/alerts.yml` has the same.
pub(crate) const REMEDY: &str = "equal states must give equal snapshots, which the order of a hash \
    table prevents; `application::check` finds such faults; correct the program, take a backup, \
    and restore it with `--guest FIXED --replay`; if instead the servers' `retain_` settings \
    differ, make them equal; see \"The snapshots differ\" in docs/tasks/troubleshooting.md";

fn reporters(reports: &[StatusReport]) -> Vec<ServerId> {
    let reporting = answers(reports).filter(|(_, status)| status.snapshots_differ());
    reporting.map(|(id, _)| id).collect()
}

/// Whether `f + 1` guests report it, so that at least one of them is correct.
pub(crate) fn snapshots_differ(reports: &[StatusReport]) -> bool {
    reporters(reports).len() > reports.len() / 2
}

/// The warning about the cluster, or else one about the few guests that report.
pub(crate) fn warning(reports: &[StatusReport], still_orders: bool) -> Option<Warning> {
    let reporters = reporters(reports);
    if reporters.len() > reports.len() / 2 {
        let outlook = if still_orders { ", and the cluster will stop" } else { "" };
        let what = format!("{SNAPSHOTS_DIFFER}{outlook}");
        let advice = inflect("<servers> report this; ", &reporters) + REMEDY;
        return Some(Warning { what, advice });
    }
    let what = "<servers> <says|say> that <its|their> snapshots differ from those of most others";
    let advice = "if most servers say so, the cluster will stop; see \"The snapshots differ\" in \
                  docs/tasks/troubleshooting.md";
    let found = reporters.into_iter().map(|id| Finding::new(id, what).advice(advice));
    finding::warnings(&found.collect::<Vec<_>>()).pop()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use guard::notice::Cause;
    use shared_registers::cluster::ServerAddresses;

    use crate::health::attention;
    use crate::health::snapshot::Snapshot;
    use crate::health::snapshot::tests::of;

    const DIFFERS: (&str, u64) = ("snapshots_differ", 1);

    fn reporting(counters: [&[(&str, u64)]; 3]) -> Snapshot {
        let usual = [("wall", 1), ("active_ms", 0), ("taken_over", 1)];
        let counters = counters.map(|own| [own, &usual, &[("open_claims", 0)]].concat());
        of(counters.each_ref().map(Vec::as_slice))
    }

    /// All that a terminal shows below the table.
    fn shown(now: &Snapshot) -> String {
        let address = "10.0.0.1:7000".parse().unwrap();
        let servers =
            [0, 1, 2].map(|id| ServerAddresses { id, trusted: address, payload: address });
        format!("{} {:?}", now.margin(), attention::find(now, &[], Path::new("c"), &servers))
    }

    #[test]
    fn j9_f_plus_1_reports_announce_the_stop_and_one_advises_no_restore() {
        let most = reporting([&[DIFFERS], &[], &[DIFFERS]]);
        assert_eq!(most.orders, Ok(()));
        assert!(most.verdict().contains("snapshots differ"), "{}", most.verdict());
        assert!(most.margin().ends_with("will stop"), "{}", most.margin());
        assert!(shown(&most).contains("`--guest FIXED --replay`"));

        let one = shown(&reporting([&[], &[DIFFERS, ("open_claims", u64::MAX)], &[]]));
        assert!(one.contains("server 1 says that") && !one.contains("--replay"), "{one}");
        assert!(one.starts_with("3 of 3 servers are healthy; 1 may fail"), "{one}");
    }

    #[test]
    fn j9_a_cluster_that_has_stopped_blames_neither_an_intruder_nor_its_disks() {
        let outvoted = [("replaced_for", Cause::StateDiffers as u64), ("uptime_ms", 0)];
        let stopped =
            [&outvoted[..], &[DIFFERS, ("open_claims", 0b111), ("host_stream_full", 1)]].concat();
        let now = reporting([&stopped; 3].map(Vec::as_slice));
        let said = now.verdict() + &shown(&now);
        assert!(said.contains("cannot order requests") && said.contains("--replay"), "{said}");
        for wrong in ["break-in", "broken into", "snapshot_store_failures", "restart", "will stop"]
        {
            assert!(!said.contains(wrong), "{said}");
        }
    }

    #[test]
    fn j9_a_liar_cannot_hide_its_false_claim_behind_a_report() {
        let accusing = [("open_claims", 0b100)];
        let said = shown(&reporting([&accusing, &accusing, &[DIFFERS]]));
        assert!(said.contains("server 2 has claimed a false checkpoint"), "{said}");
    }
}
