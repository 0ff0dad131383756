//! Warns of take-overs and hand-backs that are unfinished (O8), or whose machines go against the
//! outcome (O13). A guest can invent a move, so only what `f + 1` servers report counts.

use std::collections::BTreeMap;
use std::path::Path;

use cluster_folder::machines::{FrontEnd, Machine, Machines};
use cluster_folder::shell::{quote, quote_path};
use coordination::usage::{Awaited, Dissent, Unfinished};

use crate::health::warnings::Warning;
use crate::health::{StatusReport, usage};

pub(super) fn warnings(reports: &[StatusReport]) -> Vec<Warning> {
    let dissents = BTreeMap::from_iter(dissents(reports));
    let describe = |(space, state)| match dissents.get(space) {
        Some(Dissent::Split) => split_warning(space),
        Some(_) => overruled_warning(space, state),
        None => warning(space, state),
    };
    unfinished(reports).map(describe).collect()
}

/// The number of spaces for which both etcd and the front ends serve.
pub(crate) fn split_spaces(reports: &[StatusReport]) -> usize {
    dissents(reports).filter(|(_, dissent)| *dissent == Dissent::Split).count()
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
    let claims = usage::current(reports).map(usage::gauges).flat_map(Unfinished::from_gauges);
    confirmed(claims, reports.len())
}

fn dissents(reports: &[StatusReport]) -> impl Iterator<Item = (&str, Dissent)> {
    let claims = usage::current(reports).map(usage::gauges).flat_map(Dissent::from_gauges);
    confirmed(claims, reports.len())
}

/// The claims that a majority of the servers make.
fn confirmed<T: Ord>(claims: impl Iterator<Item = T>, servers: usize) -> impl Iterator<Item = T> {
    let mut votes = BTreeMap::<_, usize>::new();
    for claim in claims {
        *votes.entry(claim).or_default() += 1;
    }
    votes.retain(|_, count| *count > servers / 2);
    votes.into_keys()
}

fn split_warning(space: &str) -> Warning {
    Warning {
        what: format!("etcd and the front ends both serve in the place of the space {space}"),
        advice:
            "their data can differ, so stop the programs that write; `sudo difato etcd settle` \
                 on each of etcd's machines says which side is right, and \
                 docs/tasks/moving-from-etcd.md#if-both-sides-serve has the steps"
                .to_owned(),
    }
}

fn overruled_warning(space: &str, state: Unfinished) -> Warning {
    Warning {
        advice: "a side was chosen by hand against the cluster's outcome; once all of etcd's \
                 machines have that side, run the command again, so that the cluster follows"
            .to_owned(),
        ..warning(space, state)
    }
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

    #[test]
    fn o13_two_sides_that_serve_are_not_called_an_unfinished_move() {
        let report = |dissent: Option<Dissent>| {
            let unfinished = Unfinished { is_inward: true, awaits: Awaited::Members }.to_gauge("a");
            let gauges = [unfinished].into_iter().chain(dissent.map(|kind| kind.to_gauge("a")));
            let counters = gauges.map(|(name, value)| (format!("{GAUGE_PREFIX}{name}"), value));
            Ok(Status { counters: counters.collect(), ..Status::default() })
        };
        let said = |dissents: [Option<Dissent>; 3]| {
            let reports = dissents.map(report);
            let texts: Vec<String> = warnings(&reports).iter().map(Warning::to_string).collect();
            (texts.concat(), split_spaces(&reports))
        };
        let (split, unopposed) = (Some(Dissent::Split), Some(Dissent::Unopposed));
        assert!(matches!(said([split, split, None]), (text, 1) if text.contains("both serve")));
        assert!(matches!(said([split, None, None]), (text, 0) if text.contains("not all")));
        assert!(matches!(said([unopposed; 3]), (text, 0) if text.contains("against")));
    }
}
