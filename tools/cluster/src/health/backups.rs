//! The daily backups. Status reports go in, and their age and the warnings come out.
//!
//! The cluster's age is one that `f + 1` servers meet. So a correct host has a backup that young.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use cluster_folder::Folder;
use cluster_folder::daily::notice::{Failure, LEFT_ON_HOST, Mode};
use cluster_folder::daily::period::Period;
use cluster_folder::daily::settings::BackupPolicy;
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

/// A host that names no valid period makes daily backups.
fn period_of(status: &Status) -> Period {
    let said = Duration::from_millis(status.backup_period_ms().unwrap_or(0));
    Period::new(said).unwrap_or(Period::DAILY)
}

/// The period that `f + 1` servers reach. So `f` liars can neither raise nor lower it.
fn period(reports: &[StatusReport]) -> Period {
    reached(reports.len() / 2, reports.iter().flatten().map(period_of)).unwrap_or(Period::DAILY)
}

/// The metric with which the alerts compare both ages.
pub(crate) fn age_limit_seconds(reports: &[StatusReport]) -> u64 {
    period(reports).age_limit().as_secs()
}

/// An age as a metric. It is infinite without a backup, and absent if the operator wants none.
fn seconds(reports: &[StatusReport], time: fn(&Status) -> Option<u64>) -> Option<f64> {
    let is_off = most(reports, |status| has_mode(status, Mode::Off));
    (!is_off).then(|| vouched_age(reports, time).map_or(f64::INFINITY, |age| age.as_secs() as f64))
}

pub(crate) fn age_seconds(reports: &[StatusReport]) -> Option<f64> {
    seconds(reports, Status::backup_at_ms)
}

pub(crate) fn shipped_age_seconds(reports: &[StatusReport]) -> Option<f64> {
    seconds(reports, Status::backup_shipped_at_ms)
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
    } else if status.backup_failure() == Some(LEFT_ON_HOST.into()) {
        (
            "<ships|ship> no backup, because the ship command leaves it on the host".to_owned(),
            format!("correct the command with `difato cluster backups --ship`; {log}"),
        )
    } else if has(Failure::NotMade) {
        ("could not make a backup".to_owned(), retry)
    } else {
        let at_ms = status.backup_at_ms().filter(|ms| *ms > 0 && is_on(status))?;
        let found = match age_of(Some(at_ms)) {
            Some(age) if age <= period_of(status).age_limit() => return None,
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
    let settings = match BackupPolicy::load(&folder.paths) {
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
        Some(_) if !has_mode(status, settings.mode()) => true,
        Some(_) => settings.daily && period_of(status) != settings.period(),
    };
    let ids =
        Vec::from_iter(super::answers(reports).filter(|(_, it)| differs(it)).map(|(id, _)| id));
    let what = inflect("<servers> <does|do> not follow backups.toml", &ids);
    (!ids.is_empty()).then_some(Warning { what, advice: run })
}

/// The hosts make backups, and have no ship command. One that fails gets a [`finding`].
pub(crate) fn not_shipped(dir: &Path, reports: &[StatusReport]) -> Option<Warning> {
    let has_own_servers = Folder::open(dir).ok()?.servers().next().is_some();
    (!has_own_servers && most(reports, |it| has_mode(it, Mode::Kept))).then(|| Warning {
        what: "the backups are not shipped, so they would be lost with the servers".to_owned(),
        advice: format!(
            "run `{} --ship COMMAND`, as in docs/tasks/backups.md; if you make your own backups, \
             give --off instead",
            command(dir)
        ),
    })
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
    fn a_backup_is_late_by_its_hosts_period() {
        let is_late = |period_ms, minutes: u64| {
            let at = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64 - minutes * 60_000;
            let mode = ("backup_mode", Mode::Kept as u64);
            let status = reporting(&[mode, ("backup_at_ms", at), ("backup_period_ms", period_ms)]);
            finding(ServerId(0), &status).is_some()
        };
        assert!(!is_late(600_000, 29) && is_late(600_000, 31));
        assert!(!is_late(0, 25 * 60) && is_late(0, 27 * 60) && is_late(u64::MAX, 27 * 60));
    }

    #[test]
    fn one_liar_does_not_move_the_age_limit() {
        for lie in [0, 1, 600_000, 86_400_000, u64::MAX] {
            let said = [3_600_000, lie, 3_600_000];
            let reports = said.map(|ms| Ok(reporting(&[("backup_period_ms", ms)])));
            assert_eq!(age_limit_seconds(&reports), 7200);
        }
    }

    #[test]
    fn nothing_shipped_has_an_infinite_age_unless_the_backups_are_off() {
        let now = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
        let age = |mode: u64| {
            let liar = [("backup_mode", Mode::Shipped as u64), ("backup_shipped_at_ms", now)];
            let said = [&[("backup_mode", mode)][..], &[("backup_mode", mode)], &liar];
            shipped_age_seconds(&said.map(|it| Ok(reporting(it))))
        };
        assert_eq!(age(Mode::Off as u64), None);
        assert_eq!([Mode::Kept as u64, Mode::Shipped as u64].map(age), [Some(f64::INFINITY); 2]);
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
