//! Which release each server runs. Reports go in, and versions in words come out.

use std::collections::BTreeMap;

use guest_replica::release;
use protocol::messages::Status;

use super::counters::{Counters, unnumbered_release};
use super::{StatusReport, is_verified};

/// Such as `0.4.0`. The releases before that one report no version, but have other counters.
pub(crate) fn reported_by(status: &Status) -> String {
    status.version().map_or_else(|| format!("0.{}", unnumbered_release(status)), release::to_text)
}

/// One line about the servers that have answered, or nothing if none has.
pub(crate) fn describe(reports: &[StatusReport]) -> Option<String> {
    let mut servers = BTreeMap::<String, Vec<String>>::new();
    for (id, report) in reports.iter().enumerate() {
        if let Some(status) = report.as_ref().ok().filter(|status| is_verified(status)) {
            servers.entry(reported_by(status)).or_default().push(id.to_string());
        }
    }
    let each = servers.iter().rev().map(|(version, ids)| {
        let plural = if ids.len() == 1 { "" } else { "s" };
        format!("version {version} on server{plural} {}", ids.join(", "))
    });
    (!servers.is_empty()).then(|| Vec::from_iter(each).join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_known_by_its_number_or_by_its_counters() {
        let said = [
            ("version", 4_000),
            ("not_voting", 0),
            ("version", 4_000),
            ("stalled_ms", 0),
            ("host_recovers", 0),
            ("unverified", 1),
        ];
        let reports = said.map(|(name, value)| {
            Ok(Status { counters: vec![(name.to_owned(), value)], ..Status::default() })
        });
        assert_eq!(
            describe(&reports).unwrap(),
            "version 0.4.0 on servers 0, 2; version 0.3 on server 1; version 0.2 on server 3; \
             version 0.1 on server 4"
        );
        assert_eq!(describe(&reports[5..]), None);
    }
}
