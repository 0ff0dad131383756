//! The wall around each guest, and the limits within it. Status reports and the local guards'
//! reports go in. A [`ServerWall`] for each server comes out.
//!
//! Only a guard knows what it enforces, and only on its own machine. Elsewhere the guest's word is
//! all there is, so it is marked as a claim.

use std::fmt;

use protocol::messages::Status;
use serde::Serialize;
use shared_registers::cluster::{Paths, Wall};
use shared_registers::ids::ServerId;

use crate::health::StatusReport;
use crate::health::counters::Counters;

/// The advice for a server without a wall.
pub(crate) const SET_WALL: &str = "whoever breaks into a guest can read its host's keys; set \
    `wall = \"sandbox\"` in server.toml, and start with `difato server run`, which also takes \
    `--guest`";

/// What separates a guest from its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&str")]
pub(crate) enum WallKind {
    None,
    Sandbox,
    VirtualMachine,
    Emulator,
    Unknown,
}

/// Who says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&str")]
pub(crate) enum Source {
    Guard,
    Guest,
    Nobody,
}

/// The name in JSON and in metrics.
impl From<WallKind> for &str {
    fn from(kind: WallKind) -> Self {
        match kind {
            WallKind::None => "none",
            WallKind::Sandbox => "sandbox",
            WallKind::VirtualMachine => "vm",
            WallKind::Emulator => "emulator",
            WallKind::Unknown => "unknown",
        }
    }
}

/// The name in JSON and in metrics.
impl From<Source> for &str {
    fn from(source: Source) -> Self {
        match source {
            Source::Guard => "guard",
            Source::Guest => "guest",
            Source::Nobody => "nobody",
        }
    }
}

/// What is known of one server's wall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ServerWall {
    pub(crate) kind: WallKind,
    pub(crate) source: Source,
}

impl ServerWall {
    fn new(enforced: Option<Wall>, report: &StatusReport) -> ServerWall {
        let claim = report.as_ref().ok().and_then(|status| status.wall());
        let (kind, source) = match (enforced, claim) {
            (Some(Wall::Sandbox), _) => (WallKind::Sandbox, Source::Guard),
            (Some(Wall::None), _) => (WallKind::None, Source::Guard),
            (Some(Wall::Vm), _) => (WallKind::VirtualMachine, Source::Guard),
            (Some(Wall::Emulator), _) => (WallKind::Emulator, Source::Guard),
            (None, Some(0)) => (WallKind::None, Source::Guest),
            (None, Some(1)) => (WallKind::Sandbox, Source::Guest),
            (None, Some(2)) => (WallKind::VirtualMachine, Source::Guest),
            (None, Some(3)) => (WallKind::Emulator, Source::Guest),
            _ => (WallKind::Unknown, Source::Nobody),
        };
        ServerWall { kind, source }
    }
}

/// For example, "sandbox (claimed)".
impl fmt::Display for ServerWall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.into())?;
        f.write_str(match self.source {
            _ if self.kind == WallKind::Emulator => " (no KVM)",
            Source::Guard if self.kind != WallKind::None => " (enforced)",
            Source::Guest => " (claimed)",
            _ => "",
        })
    }
}

/// What the guards that run in this folder enforce, by server id.
pub(crate) fn enforced(paths: &Paths, n: usize) -> Vec<Option<Wall>> {
    ServerId::all(n).map(|id| guard::report::running_wall(paths, id)).collect()
}

/// Each server's wall, by server id. A guard's report always beats its guest's.
pub(crate) fn find(enforced: &[Option<Wall>], reports: &[StatusReport]) -> Vec<ServerWall> {
    let of = |(id, report)| ServerWall::new(enforced.get(id).copied().flatten(), report);
    reports.iter().enumerate().map(of).collect()
}

/// Whether `vm/run-guest` has started this guest. Unlike one with `wall = "vm"`, it knows no limit.
pub(crate) fn has_script(wall: ServerWall, status: &Status) -> bool {
    matches!(wall.kind, WallKind::VirtualMachine | WallKind::Emulator)
        && status.memory_limit_bytes().unwrap_or(0) == 0
}

/// The servers without a wall, as "server 1 has" or "servers 1, 2 have".
pub(crate) fn without_wall(walls: &[ServerWall]) -> Option<String> {
    let open = walls.iter().enumerate().filter(|(_, wall)| wall.kind == WallKind::None);
    match &Vec::from_iter(open.map(|(id, _)| id.to_string()))[..] {
        [] => None,
        [id] => Some(format!("server {id} has")),
        ids => Some(format!("servers {} have", ids.join(", "))),
    }
}

/// A guest's use of its memory or its disk, as it reports it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resource {
    /// `memory` or `disk`, which is also the setting in `server.toml`.
    pub(crate) name: &'static str,
    pub(crate) used: Option<u64>,
    /// Never 0.
    pub(crate) limit: Option<u64>,
}

impl Resource {
    /// Memory and disk.
    pub(crate) fn reported_by(status: &Status) -> [Resource; 2] {
        let memory = ("memory", status.memory_bytes(), status.memory_limit_bytes());
        let disk = ("disk", status.disk_bytes(), status.disk_limit_bytes());
        [memory, disk].map(|(name, used, limit)| Resource {
            name,
            used,
            limit: limit.filter(|limit| *limit > 0),
        })
    }

    /// The use in percent of the limit, rounded down, and at most 100.
    pub(crate) fn percent(self) -> Option<u64> {
        let (used, limit) = self.used.zip(self.limit)?;
        Some((u128::from(used.min(limit)) * 100 / u128::from(limit)) as u64)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::counters::tests::completed;

    pub(crate) fn reporting(counters: &[(&str, u64)]) -> Status {
        let counters = counters.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        completed(Status { host_up: true, counters, ..Status::default() })
    }

    #[test]
    fn a_claim_is_marked_and_never_beats_the_guard() {
        let claims = [0, 1, 2, u64::MAX].map(|wall| Ok(reporting(&[("wall", wall)])));
        let reports = [&claims[..], &[Ok(reporting(&[])), Err(StatusError::TimedOut)]].concat();
        let shown =
            |enforced| Vec::from_iter(find(&[enforced; 6], &reports).iter().map(|w| w.to_string()));
        assert_eq!(shown(Some(Wall::None)), ["none"; 6]);
        assert_eq!(shown(Some(Wall::Sandbox)), ["sandbox (enforced)"; 6]);
        let claimed = ["none (claimed)", "sandbox (claimed)", "vm (claimed)"];
        assert_eq!(shown(None), [claimed, ["unknown"; 3]].concat());
    }

    #[test]
    fn only_a_machine_without_a_limit_has_the_script() {
        let by_script = |wall, limit| {
            let status = reporting(&[("wall", wall), ("memory_limit_bytes", limit)]);
            has_script(ServerWall::new(None, &Ok(status.clone())), &status)
        };
        assert_eq!([0, 1, 2, 3].map(|wall| by_script(wall, 0)), [false, false, true, true]);
        assert_eq!([0, 1, 2, 3].map(|wall| by_script(wall, 1 << 30)), [false; 4]);
    }

    #[test]
    fn any_use_and_limit_give_a_percentage_or_none() {
        let percent = |used, limit| {
            let status = reporting(&[("disk_bytes", used), ("disk_limit_bytes", limit)]);
            Resource::reported_by(&status).map(Resource::percent)
        };
        assert_eq!(percent(799, 1000), [None, Some(79)]);
        assert_eq!(percent(u64::MAX, 0), [None, None]);
        for limit in [1, u64::MAX] {
            assert_eq!(percent(u64::MAX, limit), [None, Some(100)]);
        }
    }
}
