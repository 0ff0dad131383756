//! The level of the coordination service, and the use of its capacity. Status reports go in, and
//! the figures that `f + 1` servers vouch for come out.

use std::cmp::Reverse;
use std::path::Path;

use cluster_folder::shell::quote_path;
use coordination::LevelInfo;
use coordination::level::{
    LEVEL, OLDEST_SERVED_LEVEL, capacity_for_data, data_limit, history_limit,
};
use coordination::limits::LARGE_MESSAGE_BYTES;
use coordination::usage::{self, Fill};
use protocol::application::GAUGE_PREFIX;
use protocol::messages::Status;
use serde::Serialize;

use crate::health::counters::{Counters, by_name};
use crate::health::usage::{current, reached};
use crate::health::warnings::Warning;
use crate::health::{StatusReport, is_verified, versions};
use crate::units::mebibytes;

/// As [`LevelInfo`], with the names of `--json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Level {
    pub(crate) level: u64,
    pub(crate) capacity_bytes: u64,
    pub(crate) footprint_bytes: u64,
    pub(crate) data_bytes: u64,
}

impl From<LevelInfo> for Level {
    fn from(LevelInfo { level, capacity, footprint, data_bytes, .. }: LevelInfo) -> Level {
        Level {
            level: level.into(),
            capacity_bytes: capacity,
            footprint_bytes: footprint,
            data_bytes,
        }
    }
}

fn gauge(status: &Status, name: &str) -> Option<u64> {
    by_name(status, &format!("{GAUGE_PREFIX}{name}"))
}

/// The highest level that a server knows, if it reports on the coordination service.
pub(crate) fn known_by(status: &Status) -> Option<u64> {
    gauge(status, usage::KNOWN_LEVEL)
}

/// Whether no server that answers says that it lacks this release's level.
pub(crate) fn is_known_to_all(reports: &[StatusReport]) -> bool {
    reports.iter().flatten().filter_map(known_by).all(|known| known >= LEVEL.into())
}

impl Level {
    pub(crate) fn reported_by(status: &Status) -> Option<Level> {
        Some(Level {
            level: gauge(status, usage::LEVEL)?,
            capacity_bytes: gauge(status, usage::CAPACITY_BYTES)?,
            footprint_bytes: gauge(status, usage::FOOTPRINT_BYTES)?,
            data_bytes: gauge(status, usage::DATA_BYTES)?,
        })
    }

    /// `f` liars cannot make the service look fuller than it is.
    pub(crate) fn of(reports: &[StatusReport]) -> Option<Level> {
        let said = || current(reports).filter_map(Level::reported_by);
        let f = reports.len() / 2;
        Some(Level {
            level: reached(f, said().map(|it| it.level))?,
            capacity_bytes: reached(f, said().map(|it| Reverse(it.capacity_bytes)))?.0,
            footprint_bytes: reached(f, said().map(|it| it.footprint_bytes))?,
            data_bytes: reached(f, said().map(|it| it.data_bytes))?,
        })
    }

    /// Whether clients can use the service. Below that level, they refuse to.
    pub(crate) fn is_served(self) -> bool {
        self.level >= OLDEST_SERVED_LEVEL.into()
    }

    /// `None` at level 0, which `status` and `finish-upgrade` can still meet.
    pub(crate) fn capacity(self) -> Option<u64> {
        (self.level > 0).then_some(self.capacity_bytes)
    }

    /// The data, and the size at which writes are refused.
    pub(crate) fn data(self) -> Option<Fill> {
        Some(Fill { used: self.data_bytes, limit: data_limit(self.capacity()?) })
    }

    /// One line on the use of the capacity.
    pub(crate) fn describe(self) -> Option<String> {
        let [all, used, data] =
            [self.capacity()?, self.footprint_bytes, self.data_bytes].map(mebibytes);
        let most = mebibytes(self.data()?.limit);
        Some(format!("capacity {all}: data takes {data} of at most {most}; with history, {used}"))
    }

    /// Fails if the data does not fit this capacity. Otherwise says how much history would go.
    pub(crate) fn check(self, capacity: u64) -> Result<Option<String>, String> {
        let least = capacity_for_data(self.data_bytes);
        if capacity < least {
            let [data, least] = [self.data_bytes, least].map(mebibytes);
            return Err(format!(
                "nothing was changed, because {data} of data need a capacity of at least {least}"
            ));
        }
        let excess = self.footprint_bytes.saturating_sub(history_limit(capacity));
        Ok((excess > 0)
            .then(|| format!("up to {} of the oldest history will go", mebibytes(excess))))
    }
}

/// The command that raises the level.
pub(crate) fn finish_command(dir: &Path) -> String {
    format!("difato cluster finish-upgrade --dir {}", quote_path(dir))
}

/// Names that command if the service's level is low, or if processes cannot share a key yet (M1).
/// The command would refuse servers that are too old, so their upgrade comes first.
pub(crate) fn unfinished(dir: &Path, reports: &[StatusReport]) -> Option<Warning> {
    if current(reports).any(versions::is_too_old) {
        return None;
    }
    let verified = current(reports).filter(|status| is_verified(status));
    let without_sharing = verified.filter(|status| status.shares_keys() == Some(0)).count();
    let effect = if Level::of(reports).is_some_and(|level| !level.is_served()) {
        "the commands, libraries and front ends of this release refuse to use the service"
    } else if without_sharing > reports.len() / 2 {
        "a second process with the same key stops the first"
    } else if Level::of(reports).is_some_and(|now| now.level < LEVEL.into())
        && is_known_to_all(reports)
    {
        "a write can make a secret readable, and a space that is made again reuses its revisions,"
    } else {
        return None;
    };
    Some(Warning {
        what: "the upgrade is unfinished".to_owned(),
        advice: format!("{effect} until you run `{}`", finish_command(dir)),
    })
}

/// A process of this server whose `max_payload_bytes` is too low for the service's largest entries,
/// with that value.
pub(crate) fn too_low_payload(status: &Status) -> Option<(&'static str, u64)> {
    let processes =
        [("guest", status.max_payload_bytes()), ("host agent", status.host_max_payload_bytes())];
    let limit = |(process, bytes): (_, Option<u64>)| Some((process, bytes?));
    processes.into_iter().filter_map(limit).find(|(_, bytes)| *bytes < LARGE_MESSAGE_BYTES as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    fn server(version: u64, level: u64, shares_keys: u64) -> StatusReport {
        Ok(reporting(&[
            ("version", version),
            ("shares_keys", shares_keys),
            ("application_level", level),
            ("application_capacity_bytes", 0),
            ("application_footprint_bytes", 0),
            ("application_data_bytes", 0),
        ]))
    }

    #[test]
    fn an_unfinished_upgrade_needs_f_plus_1_reports_and_no_server_that_is_too_old() {
        let advice = |servers: [(u64, u64, u64); 3]| {
            let reports = servers.map(|(version, level, shares)| server(version, level, shares));
            unfinished(Path::new("c"), &reports).map(|warning| warning.advice)
        };
        let (finished, low, unshared) = ((7_000, 6, 1), (7_000, 4, 0), (7_000, 6, 0));
        assert_eq!(advice([finished, low, finished]), None);
        assert_eq!(advice([low, low, (6_000, 4, 0)]), None);
        for (server, effect) in
            [(low, "refuse"), (unshared, "stops the first"), ((7_000, 5, 1), "a secret")]
        {
            let said = advice([server, server, finished]).unwrap();
            assert!(said.contains(effect), "{said}");
            assert!(said.ends_with("`difato cluster finish-upgrade --dir c`"), "{said}");
        }
    }

    #[test]
    fn one_liar_changes_no_figure() {
        let names = ["level", "capacity_bytes", "footprint_bytes", "data_bytes"];
        let names = names.map(|name| format!("{GAUGE_PREFIX}{name}"));
        let saying = |value| reporting(&names.each_ref().map(|name| (name.as_str(), value)));
        for lie in [0, u64::MAX] {
            let believed = Level::of(&[8, lie, 8].map(|value| Ok(saying(value))));
            assert_eq!(believed.unwrap().data(), Some(Fill { used: 8, limit: 6 }));
            assert_eq!(believed, Level::reported_by(&saying(8)));
        }
    }
}
