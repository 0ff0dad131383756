//! The level of the coordination service, and the use of its capacity. Status reports go in, and
//! the figures that `f + 1` servers vouch for come out.

use std::cmp::Reverse;
use std::path::Path;

use cluster_folder::cluster_text::ClusterText;
use cluster_folder::shell::quote_path;
use coordination::LevelInfo;
use coordination::level::{LEVEL, capacity_for_data, data_limit, history_limit};
use coordination::usage::{self, Fill};
use protocol::application::GAUGE_PREFIX;
use protocol::messages::Status;
use serde::Serialize;
use shared_registers::cluster::Paths;

use crate::health::StatusReport;
use crate::health::counters::by_name;
use crate::health::usage::{current, reached};
use crate::health::warnings::Warning;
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
    gauge(status, usage::KNOWN_LEVEL).or(gauge(status, usage::STORED_BYTES).map(|_| 0))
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

/// Names that command, once all servers that answer know a higher level.
pub(crate) fn unfinished(dir: &Path, reports: &[StatusReport]) -> Option<Warning> {
    let known = current(reports).map(known_by).min()??.min(LEVEL.into());
    let level = Level::of(reports)?.level;
    let effect = match level {
        0 => "clients can fill the servers' memory",
        _ => "the limits of the earlier release apply",
    };
    (level < known).then(|| Warning {
        what: "the upgrade is unfinished".to_owned(),
        advice: format!("{effect} until you run `{}`", finish_command(dir)),
    })
}

/// Such guests have not begun with the cluster's first state, even if they agree with each other.
pub(crate) fn ignored_first_settings(dir: &Path, reports: &[StatusReport]) -> Option<Warning> {
    let first = ClusterText::load(&Paths::new(dir)).ok()?.first_settings().ok()??;
    let older = current(reports).filter_map(known_by).filter(|known| *known < first.level.into());
    (older.count() > reports.len() / 2).then(|| Warning {
        what: "the servers run a release that is too old for this cluster".to_owned(),
        advice: "upgrade them before you store data, or see `cluster init --older-servers`"
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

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
