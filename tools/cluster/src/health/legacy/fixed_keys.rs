//! Finds the servers that still accept fixed keys, and the clients that use them (E6). Status
//! reports go in, and words for the operator come out.

use std::collections::BTreeSet;
use std::path::Path;

use protocol::tickets::fixed_clients;

use crate::health::counters::Counters;
use crate::health::warnings::Warning;
use crate::health::{StatusReport, is_verified, level};

/// How many runs of consecutive ids are named.
const RANGES_NAMED: usize = 64;

/// The servers that accept fixed keys, such as "servers 0-2".
pub(crate) fn servers(reports: &[StatusReport]) -> Option<String> {
    let accepts = |report: &StatusReport| {
        report.as_ref().is_ok_and(|it| is_verified(it) && it.accepts_fixed_keys() != Some(0))
    };
    name("server", (0..).zip(reports).filter(|(_, it)| accepts(it)).map(|(id, _)| id).collect())
}

/// The clause of the warning, if servers accept fixed keys.
pub(crate) fn are_accepted(reports: &[StatusReport]) -> Option<String> {
    Some(format!("fixed keys are accepted by {}", servers(reports)?))
}

/// Gives that warning the command for the operator's folder in `dir`.
pub(crate) fn add_command(warnings: &mut [Warning], dir: &Path, reports: &[StatusReport]) {
    let what = are_accepted(reports);
    if let Some(warning) = warnings.iter_mut().find(|warning| Some(&warning.what) == what.as_ref())
    {
        let finish = level::finish_command(dir);
        warning.advice += &format!("; once no client uses them, run `{finish} --expire-keys`");
    }
}

/// Whether every server that answers can name its clients with fixed keys.
pub(crate) fn all_can_name_clients(reports: &[StatusReport]) -> bool {
    reports.iter().flatten().all(|it| !is_verified(it) || it.accepts_fixed_keys().is_some())
}

/// The clients that any server names, such as "clients 1, 4-6".
pub(crate) fn clients(reports: &[StatusReport]) -> Option<String> {
    let all = reports.iter().flatten().flat_map(fixed_clients::named_by);
    name("client", all.map(|client| client.0).collect())
}

fn name(what: &str, ids: BTreeSet<u32>) -> Option<String> {
    let ids = Vec::from_iter(ids);
    let ranges = Vec::from_iter(ids.chunk_by(|id, next| id + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    }));
    let (named, plural) = (ranges.len().min(RANGES_NAMED), if ids.len() > 1 { "s" } else { "" });
    let more = if named < ranges.len() { " and more" } else { "" };
    (named > 0).then(|| format!("{what}{plural} {}{more}", ranges[..named].join(", ")))
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::ClientId;

    use super::*;
    use crate::health::walls::tests::reporting;

    const ACCEPTS: &str = "accepts_fixed_keys";

    fn naming(ids: impl IntoIterator<Item = u32>) -> StatusReport {
        let mut status = reporting(&[(ACCEPTS, 1)]);
        status.counters.extend(fixed_clients::to_counters(ids.into_iter().map(ClientId)));
        Ok(status)
    }

    #[test]
    fn the_clients_of_all_servers_are_named_in_ranges() {
        let reports = [naming([1, 63, 4095]), naming([64, 65]), naming([])];
        assert_eq!(clients(&reports).unwrap(), "clients 1, 63-65, 4095");
        assert_eq!(clients(&[naming([7])]).unwrap(), "client 7");
        assert_eq!(clients(&[naming([]), naming([4096, u32::MAX])]), None);
        assert!(clients(&[naming((0..4096).step_by(2))]).unwrap().ends_with(", 126 and more"));
    }

    #[test]
    fn a_server_of_an_earlier_release_accepts_fixed_keys() {
        let said = [&[][..], &[(ACCEPTS, 1)], &[(ACCEPTS, 0)], &[("unverified", 1)]];
        let reports = said.map(|said| Ok(reporting(said)));
        assert_eq!(servers(&reports).unwrap(), "servers 0-1");
        assert!(!all_can_name_clients(&reports) && all_can_name_clients(&reports[1..]));
        assert_eq!(servers(&reports[2..]), None);
    }
}
