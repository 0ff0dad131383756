//! Unfinished take-overs and hand-backs (O8). Status reports go in, and a warning comes out for
//! each move that `f + 1` servers report.

use std::collections::BTreeMap;

use coordination::usage::{Awaited, Unfinished};

use crate::health::warnings::Warning;
use crate::health::{StatusReport, usage};

pub(super) fn warnings(reports: &[StatusReport]) -> Vec<Warning> {
    let mut votes = BTreeMap::<_, usize>::new();
    for said in usage::current(reports).flat_map(|it| Unfinished::from_gauges(usage::gauges(it))) {
        *votes.entry(said).or_default() += 1;
    }
    votes.retain(|_, count| *count > reports.len() / 2);
    votes.into_keys().map(|(space, state)| warning(space, state)).collect()
}

fn warning(space: &str, Unfinished { is_inward, awaits }: Unfinished) -> Warning {
    let command = if is_inward { "take-over" } else { "hand-back" };
    let advice = match awaits {
        Awaited::Decision => {
            "it is not decided yet; if its command has ended and this lasts for over a minute, run \
             it again"
        }
        Awaited::Members => {
            "not all of etcd's machines have followed its outcome; `journalctl -u \
             difato-etcd-settle` there says why, and the next run tries again"
        }
        Awaited::Operator => {
            "etcd's machines have completed it; run it once more, to update the list of machines"
        }
    };
    Warning {
        what: format!("`difato etcd {command}` is unfinished in the space {space}"),
        advice: advice.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use protocol::application::GAUGE_PREFIX;
    use protocol::messages::Status;

    use super::*;

    #[test]
    fn o8_a_move_needs_f_plus_1_reports() {
        let report = |space| {
            let (name, value) =
                Unfinished { is_inward: false, awaits: Awaited::Members }.to_gauge(space);
            Ok(Status {
                counters: vec![(format!("{GAUGE_PREFIX}{name}"), value)],
                ..Status::default()
            })
        };
        let found = warnings(&["a", "invented", "a"].map(report));
        let texts = Vec::from_iter(found.iter().map(|it| it.what.as_str()));
        assert_eq!(texts, ["`difato etcd hand-back` is unfinished in the space a"]);
    }
}
