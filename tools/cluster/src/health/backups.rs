//! The daily backups. Status reports go in, and their age and the warnings come out.
//!
//! The cluster's age is one that `f + 1` servers meet. So a correct host has a backup that young.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use cluster_folder::Folder;
use cluster_folder::daily::notice::{Failure, Mode};
use cluster_folder::daily::settings::BackupSettings;
use protocol::messages::Status;
use shared_registers::ids::ServerId;

use crate::addresses;
use crate::health::StatusReport;
use crate::health::counters::Counters;
use crate::health::finding::{Finding, inflect};
use crate::health::usage::reached;
use crate::health::warnings::Warning;
use crate::remote::daily_backups::command;
use crate::units::roughly;

/// An older backup gets a warning. `packaging/monitoring/alerts.yml` has the same.
const OVERDUE: Duration = Duration::from_secs(26 * 3600);
/// A backup from further in the future does not count, because it would look young for too long.
const CLOCK_SKEW: Duration = Duration::from_secs(600);
/// A server that has run for this long has had its timer's first run.
const FIRST_RUN_MS: u64 = 120_000;

/// The age of a backup with this time, if there is one.
fn age_of(at_ms: Option<u64>) -> Option<Duration> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let at = Duration::from_millis(at_ms.filter(|ms| *ms > 0)?);
    (at <= now + CLOCK_SKEW).then(|| now.saturating_sub(at))
}

fn vouched_age(reports: &[StatusReport], time: fn(&Status) -> Option<u64>) -> Option<Duration> {
    let times = reports.iter().flatten().filter_map(time);
    age_of(reached(reports.len() / 2, times.filter(|ms| age_of(Some(*ms)).is_some())))
}

/// Whether this holds for `f + 1` servers.
fn most(reports: &[StatusReport], holds: impl Fn(&Status) -> bool) -> bool {
    reports.iter().flatten().filter(|status| holds(status)).count() > reports.len() / 2
}

fn has_mode(status: &Status, mode: Mode) -> bool {
    status.backup_mode() == Some(mode as u64)
}

fn is_on(status: &Status) -> bool {
    has_mode(status, Mode::Kept) || has_mode(status, Mode::Shipped)
}

/// The metric. It is infinite without a backup, and absent if the operator wants none.
pub(crate) fn age_seconds(reports: &[StatusReport]) -> Option<f64> {
    let age = vouched_age(reports, Status::backup_at_ms);
    let is_off = most(reports, |status| has_mode(status, Mode::Off));
    (!is_off).then(|| age.map_or(f64::INFINITY, |age| age.as_secs() as f64))
}

/// One line on the newest backup, if servers make any.
pub(crate) fn describe(reports: &[StatusReport]) -> Option<String> {
    let Some(age) = vouched_age(reports, Status::backup_at_ms) else {
        return most(reports, is_on).then(|| "newest backup: none yet".to_owned());
    };
    let shipped = match vouched_age(reports, Status::backup_shipped_at_ms) {
        Some(age) => format!("newest shipped one: {} old", roughly(age)),
        None => "none is shipped".to_owned(),
    };
    Some(format!("newest backup: {} old; {shipped}", roughly(age)))
}

/// What a server says is wrong with its own backups.
pub(crate) fn finding(id: ServerId, status: &Status) -> Option<Finding> {
    let log = "`sudo journalctl -t difato-backup` on <its|each> machine says more";
    let retry = format!("<it tries|they try> again every 10 minutes; {log}");
    let has = |failure| status.backup_failure() == Some(failure as u64);
    let (what, advice) = if has(Failure::NoRoom) {
        (
            "<has|have> no room for a backup".to_owned(),
            format!("free space on <its disk|their disks>; {log}"),
        )
    } else if has(Failure::NotShipped) {
        (
            "could not ship <its backup|their backups>".to_owned(),
            format!("a new machine first needs credentials in /var/lib/difato-ship; {retry}"),
        )
    } else if has(Failure::NotMade) {
        ("could not make a backup".to_owned(), retry)
    } else {
        let at_ms = status.backup_at_ms().filter(|ms| *ms > 0 && is_on(status))?;
        let found = match age_of(Some(at_ms)) {
            Some(age) if age <= OVERDUE => return None,
            Some(age) => Finding::new(id, "<servers> <has|have> made no backup for <figure>")
                .figure(roughly(age)),
            None => Finding::new(id, "<servers> <has|have> a backup from the future"),
        };
        let advice = "run `systemctl status difato-backup.timer` on <its|each> machine, and \
                      compare its clock with yours";
        return Some(found.advice(advice));
    };
    Some(Finding::new(id, format!("<servers> {what}")).advice(advice))
}

/// Tells the operator of a cluster on machines how to switch the backups on, or to finish that.
pub(crate) fn not_applied(dir: &Path, reports: &[StatusReport]) -> Option<Warning> {
    let folder = Folder::open(dir).ok()?;
    let run = format!("run `{}`", command(dir));
    let settings = match BackupSettings::load(&folder.paths) {
        Ok(settings) => settings,
        Err(why) => {
            let what = "the settings of the backups have a mistake".to_owned();
            return Some(Warning { what, advice: format!("{why:#}") });
        }
    };
    // Trials and containers have no timer.
    if folder.servers().next().is_some() {
        return None;
    }
    let Some(settings) = settings else {
        let has_machines =
            folder.cluster.servers.iter().any(|it| !addresses::is_local(&it.trusted));
        return (has_machines && most(reports, |it| it.backup_mode() == Some(0))).then(|| {
            Warning {
                what: "this cluster makes no daily backups".to_owned(),
                advice: format!("to switch them on, {run}; add --off if you make your own"),
            }
        });
    };
    let differs = |status: &Status| match status.backup_mode() {
        None => settings.daily && status.uptime_ms().is_some(),
        Some(0) => settings.daily && status.uptime_ms() > Some(FIRST_RUN_MS),
        Some(_) => !has_mode(status, settings.mode()),
    };
    let ids =
        Vec::from_iter(super::answers(reports).filter(|(_, it)| differs(it)).map(|(id, _)| id));
    let what = inflect("<servers> <does|do> not follow backups.toml", &ids);
    (!ids.is_empty()).then_some(Warning { what, advice: run })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn late_servers_are_named_together_with_the_age() {
        let at = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 - 73 * 3_600_000;
        let status = reporting(&[("backup_mode", Mode::Kept as u64), ("backup_at_ms", at)]);
        let late = [0, 1].map(|id| finding(ServerId(id), &status).unwrap());
        assert_eq!(
            crate::health::finding::line(&late),
            "servers 0, 1 have made no backup for 3 days"
        );
    }

    #[test]
    fn one_liar_neither_changes_the_age_nor_switches_the_alert_off() {
        let now = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        let server =
            |mode, at| Ok(reporting(&[("backup_mode", mode as u64), ("backup_at_ms", at)]));
        for lie in [0, 1, now, u64::MAX] {
            let age = |at| {
                let reports = [(Mode::Kept, at), (Mode::Off, lie), (Mode::Kept, at)];
                age_seconds(&reports.map(|(mode, at)| server(mode, at))).unwrap()
            };
            assert_eq!((age(now - 30 * 3_600_000) / 3600.0).round(), 30.0);
            assert!(age(0).is_infinite() && age(now + 3_600_000).is_infinite());
        }
    }
}
