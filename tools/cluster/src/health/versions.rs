//! Says which release each server runs, and names the servers that this release does not support.

use std::collections::BTreeMap;

use guest_replica::release;
use protocol::messages::Status;
use shared_registers::ids::ServerId;

use super::counters::Counters;
use super::finding::Finding;
use super::{StatusReport, is_verified};

/// The counter `version` of the oldest release whose servers can work beside those of this one.
pub(super) const OLDEST_SUPPORTED: u64 = 7_000;

/// Such as `0.7.0`.
pub(crate) fn reported_by(status: &Status) -> String {
    status.version().map_or_else(|| "unknown".to_owned(), release::to_text)
}

/// Whether the guest's release is older than [`OLDEST_SUPPORTED`]. The first ones name no version.
pub(crate) fn is_too_old(status: &Status) -> bool {
    is_verified(status) && status.version().is_none_or(|version| version < OLDEST_SUPPORTED)
}

/// Whether the server still runs on a folder that this release would refuse. Its guest then has
/// keys that never expire, although the operator's folder may have been migrated.
pub(super) fn has_fixed_keys(status: &Status) -> bool {
    status.accepts_fixed_keys() == Some(1)
}

/// The one finding about a server that this release does not support.
pub(super) fn finding(id: ServerId, status: &Status) -> Option<Finding> {
    if is_too_old(status) {
        let oldest = release::to_text(OLDEST_SUPPORTED);
        let what = format!("<servers> <runs|run> a release before {oldest}");
        let advice = "this release supports no such server, and may misjudge <it|them>; upgrade \
                      <it|them> as docs/tasks/migrating.md says, and rebuild a guest program of \
                      your own";
        return Some(Finding::new(id, what).advice(advice));
    }
    has_fixed_keys(status).then(|| {
        Finding::new(id, "<servers> <was|were> not migrated").advice(
            "a key that is stolen from <its guest|their guests> stays valid; stop and upgrade \
             <it|each>, and run `difato migrate` on its folder",
        )
    })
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
    use crate::health::snapshot::tests::of;

    fn saying(name: &str, value: u64) -> Status {
        Status { counters: vec![(name.to_owned(), value)], ..Status::default() }
    }

    #[test]
    fn servers_are_listed_by_their_versions() {
        let said = [("version", 7_000), ("version", 8_001), ("version", 7_000), ("unverified", 1)];
        let reports = said.map(|(name, value)| Ok(saying(name, value)));
        assert_eq!(
            describe(&reports).unwrap(),
            "version 0.8.1 on server 1; version 0.7.0 on servers 0, 2"
        );
        assert_eq!(describe(&reports[3..]), None);
    }

    #[test]
    fn a_release_without_a_version_is_too_old_but_an_unverified_guest_is_not() {
        assert!(is_too_old(&saying("not_voting", 0)) && !is_too_old(&saying("unverified", 1)));
    }

    #[test]
    fn each_unsupported_server_gets_one_finding() {
        let old = [("version", 6_999), ("accepts_fixed_keys", 1)];
        let unmigrated = [("version", 7_000), ("accepts_fixed_keys", 1)];
        let now = of([&old, &unmigrated, &[("version", 7_000), ("accepts_fixed_keys", 0)]]);
        assert_eq!(
            now.verdict(),
            "this cluster orders requests, but server 0 runs a release before 0.7.0; server 1 was \
             not migrated"
        );
        assert!(now.warnings[1].advice.contains("`difato migrate`"));
    }
}
