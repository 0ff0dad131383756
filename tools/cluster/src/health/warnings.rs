//! Finds what needs the operator's attention although every server may take part: slow disks,
//! guests near their limits, full spaces, old releases, and a durability that nobody has chosen.
//! It adds those of [`repairs`]. Status reports go in. [`Warning`]s come out.

use std::fmt;
use std::time::SystemTime;

use coordination::limits::LARGE_MESSAGE_BYTES;
use coordination::usage::Usage;
use guest_replica::SLOW_WRITE_MS;
use protocol::messages::Status;
use shared_registers::ids::ServerId;
use shared_registers::limits::SLOW_SYNC_MS;

use crate::health::counters::Counters;
use crate::health::finding::{self, Finding};
use crate::health::level::Level;
use crate::health::walls::{Resource, ServerWall, has_script};
use crate::health::{
    StatusReport, backups, clean, differing, fit, level, moves, outvoted, repairs, usage, versions,
};
use crate::units::mebibytes;

/// A space, or a guest's memory or disk, is reported from this percentage on.
/// `packaging/monitoring/alerts.yml` has the same.
const NEARLY_FULL: u64 = 80;
/// The same for a guest's memory or disk in a cluster with a capacity.
const BEYOND_CAPACITY: u64 = 95;
/// How many spaces get a warning: the fullest.
const SPACES_NAMED: usize = 8;

/// Something that needs attention.
#[derive(Debug)]
pub(crate) struct Warning {
    /// A clause for the verdict.
    pub(crate) what: String,
    /// The details, and what to do.
    pub(crate) advice: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.advice)
    }
}

/// All warnings.
pub(crate) fn find(reports: &[StatusReport], walls: &[ServerWall]) -> Vec<Warning> {
    let answers = || super::answers(reports);
    let mut found = Vec::from_iter(answers().filter_map(|(id, status)| slow_disk(id, status)));
    found.extend(clean::findings(reports));
    found.extend(answers().filter_map(|(id, status)| backups::finding(id, status)));
    let snapshots_differ = differing::snapshots_differ(reports);
    let level = Level::of(reports);
    let capacity = level.and_then(Level::capacity);
    found.extend(capacity.into_iter().flat_map(|capacity| fit::too_small(reports, capacity)));
    for (id, status) in answers() {
        found.extend(versions::finding(id, status));
        let has_script = has_script(walls[id.index()], status);
        // A full guest that fits its capacity may come close to its limits.
        let from = if capacity.is_some() { BEYOND_CAPACITY } else { NEARLY_FULL };
        let resources = Resource::reported_by(status).into_iter();
        let resources = resources.filter(|it| it.percent() >= Some(from));
        found.extend(resources.filter_map(|resource| near_limit(id, resource, has_script)));
        // J9: while a table is small, two guests can agree by chance, and outvote a third.
        found.extend(outvoted::finding(id, status).filter(|_| !snapshots_differ));
        found.extend(repairs::findings(id, reports.len(), status, SystemTime::now()));
    }
    if level.is_some_and(Level::is_served) {
        found.extend(answers().filter_map(|(id, status)| low_payload_limit(id, status)));
    }
    let mut all = finding::warnings(&found);
    let spaces = usage::spaces(reports);
    all.extend(spaces.iter().filter_map(|(name, usage)| full(name, usage)).take(SPACES_NAMED));
    if let Some(fill) = usage::service(reports).filter(|fill| fill.percent() >= NEARLY_FULL) {
        let what = format!("the coordination service is {}% full", fill.percent());
        let advice = match level.and_then(Level::data) == Some(fill) {
            true => format!(
                "when full, it refuses writes and new locks; delete entries, or run {}",
                fit::command("SIZE")
            ),
            false => "its limit is fixed; delete entries or spaces".to_owned(),
        };
        all.push(Warning { what, advice });
    }
    all.extend(moves::warnings(reports));
    all.extend((reports.len() == 1).then(alone));
    all
}

/// The warning about `f = 0`.
pub(crate) fn alone() -> Warning {
    Warning {
        what: "one server (f = 0) survives no failure and no break-in".to_owned(),
        advice: "use it only for development; `difato cluster change` adds servers".to_owned(),
    }
}

fn low_payload_limit(id: ServerId, status: &Status) -> Option<Finding> {
    let (process, _) = level::too_low_payload(status).filter(|_| status.host_up)?;
    let what = format!("the {process}<|s> of <servers> cannot take the largest entries");
    Some(Finding::new(id, what).advice(format!(
        "set max_payload_bytes = {LARGE_MESSAGE_BYTES} in <that|each> server's cluster.toml, and \
         restart <it|one at a time>"
    )))
}

fn slow_disk(id: ServerId, status: &Status) -> Option<Finding> {
    let operations = [
        (status.host_sync_ms(), SLOW_SYNC_MS, "a sync of <its|the> host"),
        (status.snapshot_write_ms(), SLOW_WRITE_MS, "a write of <its|the> guest's snapshots"),
    ];
    let mut found = Finding::new(id, "the <disk|disks> of <servers> <is|are> slow");
    let mut slow = Vec::new();
    for (ms, limit, operation) in operations {
        if let Some(ms) = ms.filter(|ms| *ms >= limit) {
            slow.push(format!("{operation} has taken <figure>"));
            found = found.figure(format!("{ms} ms"));
        }
    }
    let remedy = "check <the|each> disk, and what else writes to it";
    (!slow.is_empty()).then(|| found.advice(format!("{}; {remedy}", slow.join(", and "))))
}

fn near_limit(id: ServerId, resource: Resource, has_script: bool) -> Option<Finding> {
    let percent = resource.percent()?;
    let name = resource.name;
    let remedy = match has_script {
        true => format!("give <its|each> virtual machine more {name}"),
        false => format!(
            "raise `{name}` in <its|their> server.toml, and restart the \
             <server|servers one at a time>"
        ),
    };
    let what = format!(
        "the <guest|guests> of <servers> <uses {percent}% of its|are close to their> {name} limit"
    );
    let found = Finding::new(id, what).advice(format!("<it uses|they use> <figure>; {remedy}"));
    Some(found.figure(format!("{percent}% of {}", mebibytes(resource.limit?))))
}

fn full(name: &str, usage: &Usage) -> Option<Warning> {
    let percent = Some(usage.urgency()).filter(|percent| *percent >= NEARLY_FULL)?;
    let (what, fill, flag) = if usage.space.percent() == percent {
        let both = usage.share.percent() >= NEARLY_FULL;
        ("the space", usage.space, if both { "--per-client SIZE --bytes" } else { "--bytes" })
    } else {
        ("one client's share of the space", usage.share, "--per-client")
    };
    // A valid name needs no quotes, but may look like a flag.
    let command = if name.starts_with('-') {
        format!("difato space change --client 0 {flag} SIZE -- {name}")
    } else {
        format!("difato space change {name} --client 0 {flag} SIZE")
    };
    Some(Warning {
        what: format!("{what} {name:?} is {percent}% full"),
        advice: format!(
            "it holds {} of {} bytes; delete entries, or enlarge it with `{command}`",
            fill.used, fill.limit
        ),
    })
}

#[cfg(test)]
mod tests {
    use shared_registers::cluster::Wall;

    use super::*;
    use crate::health::walls;
    use crate::health::walls::tests::reporting;

    #[test]
    fn a_guest_near_a_limit_is_named_with_the_setting() {
        let reports = [
            &[("memory_bytes", 79), ("memory_limit_bytes", 100), ("disk_bytes", u64::MAX)][..],
            &[("memory_bytes", 80), ("memory_limit_bytes", 100)],
            &[("disk_bytes", u64::MAX), ("disk_limit_bytes", u64::MAX), ("wall", 2)],
        ];
        let reports = reports.map(|said| Ok(reporting(said)));
        let walls = walls::find(&[Some(Wall::Sandbox); 3], &reports);
        let found = Vec::from_iter(find(&reports, &walls).iter().map(Warning::to_string));
        let [memory, disk] = &found[..] else { panic!("{found:?}") };
        assert!(memory.contains("server 1 uses 80%") && memory.contains("`memory` in"), "{memory}");
        assert!(disk.contains("server 2 uses 100%") && disk.contains("`disk` in"), "{disk}");
    }
}
