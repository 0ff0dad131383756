//! The last lines of a run. Its result and what the probe has seen go in (O11).

use anyhow::{Error, anyhow};
use cluster_tools::error::{BadInput, Exit};

use super::UNFINISHED;
use super::order::{Direction, Failure};
use super::record::Side;
use super::types::Seen;

/// What a take-over changes for monitoring.
pub(super) const MONITORING: [&str; 4] = [
    "Change your monitoring (docs/tasks/monitoring.md):",
    "  Scrape the front ends in etcd's place. The alerts on disks and peers no longer fire.",
    "  Add DifATo's own alerts for the servers, and watch the unit difato-etcd in place of etcd's.",
    "  Each front end lists one member, and says that it leads. All ids are new.",
];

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

/// The error of a run that has no step left, unless its goal serves everywhere.
pub(super) fn unless_served(probe: &Probe, direction: Direction) -> Option<Error> {
    let is_served = probe.iter().all(|(_, seen)| *seen == Seen::Healthy(direction.goal()));
    let unit = if direction == Direction::TakeOver { "difato-etcd" } else { "etcd" };
    let text = format!("no step is left, but {}; see the log of {unit} there", describe(probe));
    (!is_served).then(|| Exit::with(UNFINISHED, text))
}

/// Adds who serves now, and what to do. `probe` runs only if this run has changed something.
pub(super) fn explain(
    failure: Failure,
    direction: Direction,
    probe: impl FnOnce() -> Probe,
) -> Error {
    let command = if direction == Direction::TakeOver { "take-over" } else { "hand-back" };
    let (code, why, state) = match failure {
        Failure::Refused(why) => return why,
        Failure::Unread(why) if why.is::<BadInput>() => return why,
        Failure::Unread(why) => return anyhow!("{why:#}; this run has changed nothing"),
        Failure::Undone(why) => (1, why, format!("the {command} was undone")),
        Failure::Overtaken(why) => (1, why, "another run has overtaken this one".into()),
        Failure::Unsettled(side, why) => {
            let state = match side {
                Some(Side::FrontEnds) => "the space has the data, but steps are left",
                Some(Side::Etcd) => "etcd has the data, but steps are left",
                None => "this run has not learnt the outcome",
            };
            (UNFINISHED, why, state.into())
        }
    };
    let again =
        if code == UNFINISHED { "; remove the cause, and run this command again" } else { "" };
    Exit::with(code, format!("{why:#}; {state}; {}{again}", describe(&probe())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o11_a_run_reports_only_what_its_probe_has_seen() {
        let probe = |last| {
            let healthy = Seen::Healthy(Side::Etcd);
            Vec::from([("a", healthy), ("b", last), ("c", healthy)].map(|(at, it)| (at.into(), it)))
        };
        let error =
            |last| unless_served(&probe(last), Direction::HandBack).map(|it| it.to_string());
        assert_eq!(error(Seen::Healthy(Side::Etcd)), None);
        assert!(error(Seen::Nobody).unwrap().contains("serves on a, c, and nothing serves on b;"));
        assert!(error(Seen::Healthy(Side::FrontEnds)).unwrap().contains("front ends serve on b"));
        let undone = Failure::Undone(anyhow!("why"));
        let text = explain(undone, Direction::HandBack, || probe(Seen::Unreached)).to_string();
        assert!(
            text.ends_with("undone; etcd serves on a, c, and no probe has reached b"),
            "{text}"
        );
    }
}
