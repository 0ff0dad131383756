//! The counters that a status needs for a verdict. [`lacking`] finds one that a guest has left out.
//!
//! `protocol::counters` declares all counters. `tests/cluster/counters.rs` checks that a real guest
//! reports them.

pub(crate) use protocol::counters::{StatusCounters as Counters, by_name};
use protocol::messages::Status;

/// The counters that can show a server as unhealthy. Every active guest reports all of them.
const NEEDED: [&str; 10] = [
    "host_recovers",
    "host_stream_full",
    "host_connected_to",
    "host_still_ms",
    "stalled_ms",
    "snapshots_fail",
    "host_sync_hangs",
    "snapshot_write_hangs",
    "answers_wait_for_disk",
    "not_voting",
];

/// A counter without which the health of this active server cannot be judged.
pub(super) fn lacking(status: &Status) -> Option<&'static str> {
    NEEDED.into_iter().find(|name| by_name(status, name).is_none())
}

#[cfg(test)]
pub(crate) mod tests {
    use protocol::counters::DECLARED;

    use super::*;
    use crate::health::not_serving;
    use crate::health::versions::OLDEST_SUPPORTED;

    /// Adds the version and the needed counters of a healthy server, where a status lacks them.
    pub(crate) fn completed(mut status: Status) -> Status {
        for name in NEEDED.into_iter().chain(["version"]) {
            if by_name(&status, name).is_none() {
                let value = match name {
                    "host_connected_to" => u64::MAX,
                    "version" => OLDEST_SUPPORTED,
                    _ => 0,
                };
                status.counters.push((name.to_owned(), value));
            }
        }
        status
    }

    #[test]
    fn each_needed_counter_is_declared() {
        for name in NEEDED {
            assert!(DECLARED.iter().any(|counter| counter.name == name), "{name}");
        }
    }

    #[test]
    fn a_server_that_leaves_out_a_needed_counter_is_not_healthy() {
        let whole = completed(Status { host_up: true, ..Status::default() });
        assert!(not_serving(&[Ok(whole.clone())]).is_empty());
        for name in NEEDED {
            let mut status = whole.clone();
            status.counters.retain(|(found, _)| found != name);
            let said = not_serving(&[Ok(status)]).remove(0).why.to_string();
            assert_eq!(said, format!("the status of server 0 lacks `{name}`"));
        }
    }
}
