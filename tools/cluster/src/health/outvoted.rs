//! Warns of a server whose guest has exited because of its state (U7, U8). A status goes in.
//!
//! Nothing shows whether that guest was wrong, or the majority. It is the guest's own word, and the
//! advice only makes copies, so a liar gains nothing by it.

use std::time::Duration;

use guard::notice::Cause;
use guest_replica::OR_MAJORITY_LIES;
use protocol::messages::Status;
use shared_registers::ids::ServerId;

use crate::health::counters::Counters;
use crate::health::finding::Finding;

/// How long the warning lasts, unless the guest is replaced again.
const SHOWN_FOR: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) fn finding(id: ServerId, status: &Status) -> Option<Finding> {
    let is_recent = Duration::from_millis(status.uptime_ms()?) < SHOWN_FOR;
    (is_recent && status.replaced_for()? == Cause::StateDiffers as u64).then(|| {
        Finding::new(id, "the state of <servers> has differed from that of the others").advice(
            format!(
                "<its|their> memory may be faulty, or the application not deterministic; \
                 {OR_MAJORITY_LIES}"
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use shared_registers::cluster::ServerAddresses;

    use super::*;
    use crate::health::snapshot::tests::of;
    use crate::health::{attention, liars};

    /// The advice about server 2, if it reports `own`, and the two others report `theirs`.
    fn advice(theirs: &[(&str, u64)], own: &[(&str, u64)]) -> Vec<String> {
        let usual = [("wall", 1), ("active_ms", 0), ("taken_over", 1)];
        let [theirs, own] = [theirs, own].map(|it| [it, &usual, &[("open_claims", 0)]].concat());
        let now = of([&theirs, &theirs, &own].map(Vec::as_slice));
        let address = "10.0.0.1:7000".parse().unwrap();
        let servers =
            [0, 1, 2].map(|id| ServerAddresses { id, trusted: address, payload: address });
        let items = attention::find(&now, &liars::find(&now), Path::new("c"), &servers);
        items.into_iter().filter(|it| it.what.contains("server 2")).map(|it| it.advice).collect()
    }

    #[test]
    fn each_accusation_by_a_majority_says_that_the_majority_may_lie() {
        let differs = |ms| [("replaced_for", Cause::StateDiffers as u64), ("uptime_ms", ms)];
        for said in [
            advice(&[], &differs(0)),
            advice(&[("open_claims", 0b100)], &[]),
            advice(&[("invalid_proposal_ms:2", 1)], &[]),
            advice(&[("host_differs_from", 0b100)], &[]),
        ] {
            assert!(said.len() == 1 && said[0].ends_with(OR_MAJORITY_LIES), "{said:?}");
        }
        assert_eq!(advice(&[], &differs(u64::MAX)), [""; 0]);
    }
}
