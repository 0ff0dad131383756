//! How full the coordination service is, and who waits for its locks. Status reports go in, and the
//! figures that `f + 1` servers vouch for come out. So `f` liars can invent neither a space nor a
//! waiter, and cannot make a space look fuller than it is.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use coordination::limits::LARGE_TOTAL_BYTES;
use coordination::usage::{Fill, STORED_BYTES, Usage};
use coordination::waiters;
use coordination::waiters::Waits;
use protocol::application::GAUGE_PREFIX;
use protocol::messages::Status;

use crate::health::StatusReport;
use crate::health::counters::by_name;
use crate::health::level::Level;

/// The spaces in one server's report, by name.
pub(crate) fn reported_by(status: &Status) -> BTreeMap<&str, Usage> {
    Usage::from_gauges(gauges(status))
}

/// The spaces with their names, the most urgent first. Empty for other applications.
pub(crate) fn spaces(reports: &[StatusReport]) -> Vec<(String, Usage)> {
    let mut said = BTreeMap::<&str, Vec<Usage>>::new();
    for (name, usage) in current(reports).flat_map(reported_by) {
        said.entry(name).or_default().push(usage);
    }
    let f = reports.len() / 2;
    let believe = |(name, all): (&str, Vec<Usage>)| {
        let fill = |of: fn(&Usage) -> Fill| {
            let used = reached(f, all.iter().map(|usage| of(usage).used))?;
            let Reverse(limit) = reached(f, all.iter().map(|usage| Reverse(of(usage).limit)))?;
            Some(Fill { used, limit })
        };
        let (space, share) = (fill(|usage| usage.space)?, fill(|usage| usage.share)?);
        let drops_oldest = !reached(f, all.iter().map(|usage| !usage.drops_oldest))?;
        Some((name.to_owned(), Usage { space, share, drops_oldest }))
    };
    let mut spaces = Vec::from_iter(said.into_iter().filter_map(believe));
    spaces.sort_by_key(|(_, usage)| Reverse(usage.urgency()));
    spaces
}

/// What the service stores, against the limit at which it first refuses writes. `None` at level 0,
/// where the limits depend on the release that made the cluster.
pub(crate) fn service(reports: &[StatusReport]) -> Option<Fill> {
    let data = Level::of(reports)?.data()?;
    stored(reports).into_iter().chain([data]).max_by_key(|fill| fill.percent())
}

fn stored(reports: &[StatusReport]) -> Option<Fill> {
    let name = format!("{GAUGE_PREFIX}{STORED_BYTES}");
    let said = current(reports).filter_map(|status| by_name(status, &name));
    Some(Fill { used: reached(reports.len() / 2, said)?, limit: LARGE_TOTAL_BYTES })
}

/// The waits for locks.
pub(crate) fn waits(reports: &[StatusReport]) -> Waits {
    let mut said = BTreeMap::<_, Vec<u64>>::new();
    for (wait, count) in current(reports).flat_map(|status| waiters::from_gauges(gauges(status))) {
        said.entry(wait).or_default().push(count);
    }
    let believe =
        |(wait, counts): (_, Vec<_>)| Some((wait, reached(reports.len() / 2, counts.into_iter())?));
    said.into_iter().filter_map(believe).collect()
}

pub(super) fn gauges(status: &Status) -> impl Iterator<Item = (&str, u64)> {
    let counters = status.counters.iter();
    counters.filter_map(|(name, value)| Some((name.strip_prefix(GAUGE_PREFIX)?, *value)))
}

pub(super) fn current(reports: &[StatusReport]) -> impl Iterator<Item = &Status> {
    reports.iter().flatten().filter(|status| status.catching_up.is_none())
}

/// The highest value that `f + 1` of the values reach.
pub(crate) fn reached<T: Ord>(f: usize, values: impl Iterator<Item = T>) -> Option<T> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.into_iter().nth_back(f)
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;
    use coordination::limits::REPORTED_SPACES;

    use super::*;

    fn report<'a>(spaces: impl IntoIterator<Item = (&'a str, u64, u64)>) -> Status {
        let gauges = spaces.into_iter().flat_map(|(name, used, limit)| {
            let fill = Fill { used, limit };
            Usage { space: fill, share: fill, drops_oldest: false }.to_gauges(name)
        });
        let counters = gauges.map(|(name, value)| (format!("{GAUGE_PREFIX}{name}"), value));
        Status { counters: counters.collect(), ..Status::default() }
    }

    #[test]
    fn a_liar_invents_no_space_and_fills_none() {
        let correct = || Ok(report([("jobs", 10, 100)]));
        let lies = [("jobs", u64::MAX, 0), ("lie", 1, 1), ("lie", 1, 1)];
        for second in [correct(), Err(StatusError::TimedOut)] {
            let believed = spaces(&[correct(), second, Ok(report(lies))]);
            let [(name, usage)] = &believed[..] else { panic!("{believed:?}") };
            assert_eq!((name.as_str(), usage.space), ("jobs", Fill { used: 10, limit: 100 }));
        }
        let believed = spaces(&[correct(), correct(), Ok(report([("jobs", 0, u64::MAX)]))]);
        assert_eq!(believed[0].1.urgency(), 10);
    }

    #[test]
    fn a_liar_invents_no_waiter() {
        let waiting = |gauges: &[(&str, u64)]| Ok(crate::health::walls::tests::reporting(gauges));
        let correct = || waiting(&[("application_waits:7:3", 2)]);
        let lies = [
            ("application_waits:7:3", 9),
            ("application_waits:7:4", 1),
            ("application_waits:7:4", 1),
        ];
        let believed = waits(&[correct(), correct(), waiting(&lies)]);
        assert_eq!(
            Vec::from_iter(believed.iter().map(|((_, client), count)| (*client, *count))),
            [(3, 2)]
        );
    }

    #[test]
    fn one_report_has_only_valid_names_and_not_too_many() {
        let names = Vec::from_iter((0..2 * REPORTED_SPACES).map(|i| format!("s{i}")));
        let names = ["\x1b[2J", "a\"} 1\n", ""].into_iter().chain(names.iter().map(String::as_str));
        let status = report(names.map(|name| (name, 1, 2)));
        let spaces = reported_by(&status);
        assert_eq!(spaces.len(), REPORTED_SPACES);
        assert!(spaces.keys().all(|name| name.starts_with('s')));
    }
}
