//! The last lines of a run. They say only what a probe has seen (O11).
//!
//! An operator reads a failure while production is down. So it has short lines in a fixed order:
//! what happened, who serves now, and what to do.

use std::fmt;

use anyhow::{Error, Result};
use cluster_tools::error::{BadInput, Exit};
use cluster_tools::output;

use super::UNFINISHED;
use super::order::{Direction, Failure};
use super::record::Side;
use super::types::Seen;

const AGAIN: &str = "remove the cause, and run this command again";

/// What a take-over changes for monitoring.
pub(super) const MONITORING: [&str; 4] = [
    "Change your monitoring (docs/tasks/monitoring.md):",
    "  Scrape the front ends in etcd's place. The alerts on disks and peers no longer fire.",
    "  Add DifATo's own alerts for the servers, and watch the unit difato-etcd in place of etcd's.",
    "  Each front end lists one member, and says that it leads. All ids are new.",
];

/// The error of a run whose pause has lasted too long (O14).
#[derive(Clone, Debug)]
pub(super) struct Overrun {
    pub(super) text: String,
    /// Otherwise a machine has fallen silent.
    pub(super) is_deadline: bool,
}

impl fmt::Display for Overrun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Overrun {}

/// Each machine, with what was seen there.
pub(super) type Probe = Vec<(String, Seen)>;

/// Such as "etcd serves on a, b, and nothing serves on c".
pub(super) fn describe(probe: &[(String, Seen)]) -> String {
    let kinds = [
        (Seen::Healthy(Side::Etcd), "etcd serves on"),
        (Seen::Healthy(Side::FrontEnds), "the front ends serve on"),
        (Seen::Unhealthy(Side::Etcd), "etcd runs but takes no writes on"),
        (Seen::Unhealthy(Side::FrontEnds), "the front ends run but take no writes on"),
        (Seen::Nobody, "nothing serves on"),
        (Seen::Unreached, "no probe has reached"),
    ];
    let clauses = kinds.into_iter().filter_map(|(kind, words)| {
        let machines = probe.iter().filter(|(_, seen)| *seen == kind).map(|(name, _)| &name[..]);
        let machines = Vec::from_iter(machines).join(", ");
        (!machines.is_empty()).then(|| format!("{words} {machines}"))
    });
    Vec::from_iter(clauses).join(", and ")
}

/// Prints all lines but the last, and returns that as the error. An error is always one line.
pub(super) fn in_lines(code: u8, text: &str) -> Error {
    let (first_lines, last) = text.rsplit_once('\n').unwrap_or(("", text));
    first_lines.lines().for_each(output::eprint);
    Exit::with(code, last.to_owned())
}

/// Fails unless the goal of a run that has no step left serves everywhere. `go_back` is the command
/// that takes the machines over.
pub(super) fn check_served(probe: &Probe, direction: Direction, go_back: &str) -> Result<()> {
    match unserved(probe, direction, go_back) {
        Some(text) => Err(in_lines(UNFINISHED, &text)),
        None => Ok(()),
    }
}

fn unserved(probe: &Probe, direction: Direction, go_back: &str) -> Option<String> {
    if probe.iter().all(|(_, seen)| *seen == Seen::Healthy(direction.goal())) {
        return None;
    }
    let unit = if direction == Direction::TakeOver { "difato-etcd" } else { "etcd" };
    let mut text = format!(
        "no step is left, but not every machine serves\nnow: {}\n\
         to do: see the log of {unit} there",
        describe(probe)
    );
    if direction == Direction::HandBack && probe.iter().all(|(_, seen)| has_failed(*seen)) {
        text += &format!("\nor go back to the front ends: {go_back}");
    }
    Some(text)
}

fn has_failed(seen: Seen) -> bool {
    matches!(seen, Seen::Nobody | Seen::Unhealthy(Side::Etcd))
}

/// Adds who serves now, and what to do. `probe` runs only if this run has changed something.
pub(super) fn explain(
    failure: Failure,
    direction: Direction,
    go_back: &str,
    probe: impl FnOnce() -> Probe,
) -> Error {
    let code_of = |why: &Error| if why.is::<BadInput>() { 2 } else { 1 };
    let (code, text) = match failure {
        // The lines of a log must not be joined into one.
        Failure::Refused(why) if format!("{why:#}").contains('\n') => {
            (code_of(&why), format!("{why:#}\nnothing was moved\nto do: {AGAIN}"))
        }
        Failure::Refused(why) => return why,
        Failure::Unread(why) if why.is::<BadInput>() => return why,
        Failure::Unread(why) => (1, format!("{why:#}\nthis run has changed nothing")),
        failure => after_changes(failure, direction, go_back, &probe()),
    };
    in_lines(code, &text)
}

fn after_changes(
    failure: Failure,
    direction: Direction,
    go_back: &str,
    probe: &Probe,
) -> (u8, String) {
    let command = if direction == Direction::TakeOver { "take-over" } else { "hand-back" };
    let mut to_do = AGAIN.to_owned();
    if let Some((machine, _)) = probe.iter().find(|(_, seen)| *seen == Seen::Unreached) {
        to_do = format!("see why {machine} cannot be reached, {AGAIN}");
    }
    let (code, why, state) = match failure {
        Failure::Overtaken(why) => {
            to_do = "nothing; `difato status` shows whether that run has left steps".into();
            (1, why, "another run has overtaken this one".into())
        }
        Failure::Unsettled(side, why) => {
            let is_any_down = probe.iter().any(|(_, seen)| has_failed(*seen));
            let are_all_reached = probe.iter().all(|(_, seen)| *seen != Seen::Unreached);
            let is_handed_back = direction == Direction::HandBack && side == Some(Side::Etcd);
            if is_handed_back && is_any_down && are_all_reached {
                to_do += &format!("\nor go back to the front ends: {go_back}");
            }
            let state = match side {
                Some(Side::FrontEnds) => "the space has the data, but steps are left",
                Some(Side::Etcd) => "etcd has the data, but steps are left",
                None => "this run has not learnt the outcome",
            };
            (UNFINISHED, why, state.into())
        }
        Failure::Undone(why) | Failure::Refused(why) | Failure::Unread(why) => {
            if why.downcast_ref().is_some_and(|overrun: &Overrun| overrun.is_deadline) {
                to_do += "; --pause-deadline allows more time";
            }
            (1, why, format!("the {command} was undone"))
        }
    };
    (code, format!("{why:#}\n{state}\nnow: {}\nto do: {to_do}", describe(probe)))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    fn probe(last: Seen) -> Probe {
        let healthy = Seen::Healthy(Side::Etcd);
        [("a", healthy), ("b", last), ("c", healthy)].map(|(at, seen)| (at.into(), seen)).into()
    }

    #[test]
    fn o11_a_run_reports_only_what_its_probe_has_seen() {
        let error = |last| unserved(&probe(last), Direction::HandBack, "BACK");
        assert_eq!(error(Seen::Healthy(Side::Etcd)), None);
        assert!(error(Seen::Nobody).unwrap().contains("serves on a, c, and nothing serves on b\n"));
        assert!(error(Seen::Healthy(Side::FrontEnds)).unwrap().contains("front ends serve on b"));
    }

    #[test]
    fn a_failure_says_what_happened_who_serves_and_what_to_do() {
        let said =
            |failure, last| after_changes(failure, Direction::HandBack, "BACK", &probe(last));
        let lines = "why\nthe hand-back was undone\n\
                     now: etcd serves on a, c, and no probe has reached b\n\
                     to do: see why b cannot be reached, remove the cause, and run this command again";
        assert_eq!(said(Failure::Undone(anyhow!("why")), Seen::Unreached), (1, lines.into()));
        let failed = || Failure::Unsettled(Some(Side::Etcd), anyhow!("why"));
        let (code, text) = said(failed(), Seen::Nobody);
        assert!(code == UNFINISHED && text.ends_with("\nor go back to the front ends: BACK"));
        assert!(!said(failed(), Seen::Unreached).1.contains("BACK"), "that needs all machines");
    }
}
