//! The counters that a status needs for a verdict. [`lacking`] finds one that a guest has left out.
//!
//! `protocol::counters` declares all counters. `tests/cluster/counters.rs` checks that a real guest
//! reports them.

pub(crate) use protocol::counters::{StatusCounters as Counters, by_name};
use protocol::messages::Status;

/// The counters that can show a server as unhealthy, by the release that brought them: 0.1,
/// 0.2 and 0.3. An active guest that has one of a row has all up to that row.
const NEEDED: [&[&str]; 3] = [
    &["host_recovers", "host_stream_full"],
    &["host_connected_to", "host_still_ms", "stalled_ms", "snapshots_fail"],
    &["host_sync_hangs", "snapshot_write_hangs", "answers_wait_for_disk", "not_voting"],
];

/// A counter without which the health of this active server cannot be judged.
pub(super) fn lacking(status: &Status) -> Option<&'static str> {
    let needed = NEEDED[..unnumbered_release(status)].iter().copied().flatten();
    needed.copied().find(|name| by_name(status, name).is_none())
}

/// The last of the releases 0.1 to 0.3 of which the status has a counter: 1, 2 or 3.
pub(super) fn unnumbered_release(status: &Status) -> usize {
    let has = |name: &&str| by_name(status, name).is_some();
    1 + NEEDED.iter().rposition(|names| names.iter().any(has)).unwrap_or(0)
}

#[cfg(test)]
pub(crate) mod tests {
    use protocol::counters::DECLARED;

    use super::*;
    use crate::health::not_serving;

    /// Adds what a healthy server reports of the needed counters that a status lacks.
    pub(crate) fn completed(mut status: Status) -> Status {
        for name in NEEDED.concat() {
            if by_name(&status, name).is_none() {
                let value = if name == "host_connected_to" { u64::MAX } else { 0 };
                status.counters.push((name.to_owned(), value));
            }
        }
        status
    }

    #[test]
    fn each_needed_counter_is_declared_with_its_release() {
        for (names, release) in NEEDED.into_iter().zip(["0.1", "0.2", "0.3"]) {
            for name in names {
                let declared = DECLARED.iter().find(|counter| counter.name == *name);
                assert_eq!(declared.map(|counter| counter.since), Some(release), "{name}");
            }
        }
    }

    #[test]
    fn a_missing_counter_is_healthy_only_in_a_release_that_never_had_it() {
        let without = |names: &[&str]| {
            let mut status = completed(Status { host_up: true, ..Status::default() });
            status.counters.retain(|(name, _)| !names.contains(&name.as_str()));
            not_serving(&[Ok(status)]).pop().map(|problem| problem.why)
        };
        for name in NEEDED.concat() {
            let said = without(&[name]).unwrap().to_string();
            assert_eq!(said, format!("the status of server 0 lacks `{name}`"));
        }
        assert!(without(&NEEDED.concat()).is_some());
        assert!((1..=3).all(|releases| without(&NEEDED[releases..].concat()).is_none()));
    }
}
