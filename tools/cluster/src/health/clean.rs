//! Whether a server is *clean*: nothing counts any more that its earlier guests have written or
//! stolen (U17, E3). One round of reports goes in.
//!
//! This says nothing about the present guest, which can also misreport its age.

use std::fmt;

use guest_replica::OR_MAJORITY_LIES;
use protocol::leftovers::Leftovers;
use shared_registers::ids::ServerId;

use crate::health::counters::Counters;
use crate::health::finding::Finding;
use crate::health::snapshot::Snapshot;
use crate::health::{StatusReport, differing, is_verified, versions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clean {
    Yes,
    /// What is left expires within so many seconds.
    In(u64),
    No,
    Unknown,
}

impl Clean {
    pub(crate) fn of(id: ServerId, now: &Snapshot) -> Clean {
        // Q9: a server that is cut off may not have executed all that its last guest confirmed.
        let can_be = now.problem(id).is_none()
            && now.reports[id.index()]
                .as_ref()
                .is_ok_and(|status| !versions::has_fixed_keys(status));
        match leftovers(id, &now.reports) {
            Leftovers::Gone if can_be => Clean::Yes,
            Leftovers::Expiring(left) if can_be => Clean::In(left.0.div_ceil(1_000_000)),
            Leftovers::Unknown => Clean::Unknown,
            _ => Clean::No,
        }
    }

    /// For `status --json`.
    pub(crate) fn known(self) -> Option<bool> {
        (self != Clean::Unknown).then_some(self == Clean::Yes)
    }
}

impl fmt::Display for Clean {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Clean::Yes => f.write_str("yes"),
            Clean::In(seconds) => write!(f, "in {seconds} s"),
            Clean::No => f.write_str("no"),
            Clean::Unknown => f.write_str("-"),
        }
    }
}

fn leftovers(id: ServerId, reports: &[StatusReport]) -> Leftovers {
    let verified = reports.iter().map(|report| report.as_ref().ok().filter(|it| is_verified(it)));
    Leftovers::of(id, &Vec::from_iter(verified))
}

/// One for each server whose stream holds an open claim.
pub(crate) fn findings(reports: &[StatusReport]) -> impl Iterator<Item = Finding> {
    // J9: a guest whose snapshots differ from most others takes every claim for false.
    let (n, all_differ) = (reports.len(), differing::snapshots_differ(reports));
    let witness = |id: ServerId| {
        let status = reports[id.index()].as_ref().ok().filter(|it| is_verified(it));
        status.filter(|it| !all_differ && !it.snapshots_differ())
    };
    let witnesses: Vec<_> = ServerId::all(n).map(witness).collect();
    let is_open = move |id: &ServerId| Leftovers::of(*id, &witnesses) == Leftovers::OpenClaim;
    ServerId::all(reports.len()).filter(is_open).map(|id| {
        let what = "<a guest|guests> of <servers> <has|have> claimed a false checkpoint";
        Finding::new(id, what).advice(format!(
            "suspect a break-in; restart <the server|each server in turn>, unless its guest has \
             been replaced since; the server counts as faulty until its new guest has ended the \
             claim, which can take 10 minutes; {OR_MAJORITY_LIES}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::snapshot::tests::of;

    /// The column for server 0, and its warnings, if all report this in place of the usual value.
    fn shown(counter: (&str, u64)) -> (String, usize) {
        let usual = [("open_claims", 0), ("taken_over", 1)];
        let counters = [&[counter, ("active_ms", 90_000)][..], &usual].concat();
        let now = of([&counters; 3].map(Vec::as_slice));
        (Clean::of(ServerId(0), &now).to_string(), findings(&now.reports).count())
    }

    #[test]
    fn u17_a_server_is_clean_once_claims_and_keys_have_ended() {
        assert_eq!(shown(("active_ms", u64::MAX)), ("yes".into(), 0));
        assert_eq!(shown(("active_ms", 89_999)), ("in 1 s".into(), 0));
        assert_eq!(shown(("open_claims", 1)), ("no".into(), 1));
        assert_eq!(shown(("open_claims", 2)), ("yes".into(), 1));
        for counter in [("taken_over", 0), ("accepts_fixed_keys", 1), ("host_recovers", 1)] {
            assert_eq!(shown(counter), ("no".into(), 0), "{counter:?}");
        }
        assert_eq!(Clean::of(ServerId(0), &of([&[]; 3])).known(), None);
    }
}
