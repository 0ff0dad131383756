//! Unfinished take-overs and hand-backs (O8). Status reports go in, and a warning comes out for
//! each move that `f + 1` servers report.

use std::collections::BTreeMap;
use std::path::Path;

use cluster_folder::machines::{FrontEnd, Machine, Machines};
use cluster_folder::shell::{quote, quote_path};
use coordination::usage::{Awaited, Unfinished};

use crate::health::warnings::Warning;
use crate::health::{StatusReport, usage};

pub(super) fn warnings(reports: &[StatusReport]) -> Vec<Warning> {
    unfinished(reports).map(|(space, state)| warning(space, state)).collect()
}

/// Gives those warnings their commands for the operator's folder in `dir`.
pub(super) fn add_commands(
    warnings: &mut [Warning],
    dir: &Path,
    machines: &Machines,
    reports: &[StatusReport],
) {
    for (space, state) in unfinished(reports) {
        // A take-over lists etcd's machines as held before it begins, and until its last step.
        let is_member = |machine: &&Machine| {
            machine.front_end == Some(FrontEnd::Held) && machine.front_end_spaces == [space]
        };
        let members: Vec<&str> =
            machines.active().filter(is_member).map(|machine| machine.name.as_str()).collect();
        let words = match (state.is_inward, &members[..]) {
            (false, _) => "hand-back".to_owned(),
            (true, []) => "take-over --machines A,B,C".to_owned(),
            (true, _) => format!("take-over --machines {}", quote(members.join(","))),
        };
        let what = warning(space, state).what;
        if let Some(warning) = warnings.iter_mut().find(|warning| warning.what == what) {
            warning.advice += &format!(": `difato etcd {words} --dir {}`", quote_path(dir));
        }
    }
}

fn unfinished(reports: &[StatusReport]) -> impl Iterator<Item = (&str, Unfinished)> {
    let mut votes = BTreeMap::<_, usize>::new();
    for said in usage::current(reports).flat_map(|it| Unfinished::from_gauges(usage::gauges(it))) {
        *votes.entry(said).or_default() += 1;
    }
    votes.retain(|_, count| *count > reports.len() / 2);
    votes.into_keys()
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

        let mut found = warnings(&["a"; 3].map(report));
        add_commands(&mut found, Path::new("my c"), &Machines::default(), &["a"; 3].map(report));
        assert!(found[0].advice.ends_with(": `difato etcd hand-back --dir 'my c'`"), "{found:?}");
    }
}
