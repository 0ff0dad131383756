//! Warns that a power failure may have lost data. Status reports go in, and a warning comes out.
//!
//! With durability `process`, the last seconds can be lost if more than `f` servers lose power at
//! once.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::admin::StatusError;
use humantime::format_rfc3339_seconds;
use protocol::messages::Status;

use crate::health::counters::Counters;

/// Only four-digit years are accepted, because a compromised guest can report any time.
const YEAR_10000_MS: u64 = 253_402_300_800_000;

/// Returns a warning if any server reports that it resumed from such a loss at `after` or later.
/// The reports are in the order of the server ids.
pub(crate) fn warning_since(
    after: SystemTime,
    reports: &[Result<Status, StatusError>],
) -> Option<String> {
    let resumed_at = |status: &Status| {
        let at = status.host_lost_at_ms().filter(|ms| (1..YEAR_10000_MS).contains(ms))?;
        UNIX_EPOCH.checked_add(Duration::from_millis(at)).filter(|at| *at >= after)
    };
    // A compromised guest can report any id, so the report's position names the server.
    let times = reports.iter().map(|report| report.as_ref().ok().and_then(resumed_at));
    let all: Vec<_> = times.enumerate().filter_map(|(id, at)| Some((id, at?))).collect();
    let at = all.iter().map(|(_, at)| *at).min()?;
    let servers: Vec<String> = all.iter().map(|(id, _)| id.to_string()).collect();
    Some(format!(
        "these servers lost data that was not yet on disk: {}. They resumed at {}; requests that \
         were answered in the last seconds before the power failure may be missing",
        servers.join(", "),
        format_rfc3339_seconds(at)
    ))
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::ServerId;

    use super::*;

    #[test]
    fn who_lost_its_memory_is_named_for_a_while() {
        let says = |id, ms| {
            let counters = vec![("host_lost_at_ms".to_owned(), ms)];
            Ok(Status { id: ServerId(id), counters, ..Status::default() })
        };
        let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
        let reports = [says(0, 0), says(1, 61_000), says(2, 62_000)];
        let told = warning_since(at(60_000), &reports).unwrap();
        assert!(told.contains("disk: 1, 2."), "{told}");
        assert!(told.contains("resumed at 1970-01-01T00:01:01Z"), "{told}");
        assert!(warning_since(at(61_500), &reports).unwrap().contains("disk: 2."));
        assert_eq!(warning_since(at(63_000), &reports), None);
        let lying = [Err(StatusError::TimedOut), says(2, 61_000)];
        assert!(warning_since(at(0), &lying).unwrap().contains("disk: 1."));
        assert_eq!(
            warning_since(at(0), &[says(0, 0), Err(StatusError::TimedOut), says(1, u64::MAX)]),
            None
        );
    }
}
