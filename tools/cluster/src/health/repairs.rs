//! What a server has done to repair itself, and where that is stuck: replaced guests, mended files
//! and crashes. A status goes in. Checked values and [`Finding`]s come out.
//!
//! All of it is the word of one guest, and none of it keeps a server from voting. So it makes no
//! server unhealthy, and changes no exit code.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use guard::limits::SKIPPED_TURNS;
use protocol::messages::Status;
use serde::Serialize;
use shared_registers::ids::ServerId;

use crate::health::counters::Counters;
use crate::health::crashes;
use crate::health::finding::Finding;
use crate::health::replacement_cause::ReplacementCause;
use crate::units::roughly;

/// How long mended files get a warning. `packaging/monitoring/alerts.yml` has the same.
const MENDED_SHOWN_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// A guest's last and next replacement. The names are those of `status --json`.
#[derive(Debug, Serialize)]
pub(crate) struct Replacement {
    pub(crate) age_ms: u64,
    /// Why the guest before this one went. Only a guard tells.
    pub(crate) replaced_for: Option<ReplacementCause>,
    /// 0 if the guard has no schedule.
    pub(crate) rejuvenate_ms: Option<u64>,
    pub(crate) overdue: bool,
    /// The servers that an overdue replacement waits for.
    pub(crate) blocked_by: Vec<u16>,
    /// U18: when its guard stops waiting for them, since 1970.
    forced_at_ms: Option<u64>,
    #[serde(skip)]
    turns_missed: u64,
}

impl Replacement {
    /// What server `id` of `n` reports.
    pub(crate) fn reported_by(id: ServerId, n: usize, status: &Status) -> Option<Replacement> {
        let (age_ms, rejuvenate_ms) = (status.uptime_ms()?, status.rejuvenate_ms());
        let turns_missed = status.turns_missed().unwrap_or(0);
        let has_missed_turn = turns_missed > 0;
        // A guard that hangs counts no turns.
        let is_too_old = rejuvenate_ms.is_some_and(|period| period > 0 && age_ms / 2 > period);
        let away = status.turn_blocked_by().filter(|_| has_missed_turn).unwrap_or(0);
        let blocked_by = ServerId::all(n).filter(|other| *other != id && away >> other.0 & 1 == 1);
        Some(Replacement {
            age_ms,
            replaced_for: status.replaced_for().and_then(ReplacementCause::from_code),
            rejuvenate_ms,
            overdue: has_missed_turn || is_too_old,
            blocked_by: blocked_by.map(|other| other.0).collect(),
            forced_at_ms: status.forced_turn_at_ms().filter(|at| has_missed_turn && *at > 0),
            turns_missed,
        })
    }

    pub(crate) fn age(&self) -> String {
        roughly(Duration::from_millis(self.age_ms))
    }

    /// A word or two for [`Self::replaced_for`].
    pub(crate) fn reason(&self) -> Option<String> {
        self.replaced_for.map(|cause| cause.name.replace('_', " "))
    }

    /// The time until the guard stops waiting (U18), if it waits.
    fn time_left(&self, now: SystemTime) -> Option<String> {
        let at = Duration::from_millis(self.forced_at_ms?);
        Some(roughly(at.saturating_sub(now.duration_since(UNIX_EPOCH).ok()?)))
    }

    fn finding(&self, id: ServerId, now: SystemTime) -> Option<Finding> {
        let left = self.time_left(now);
        let outlook = match left {
            None => "",
            Some(_) if self.turns_missed > SKIPPED_TURNS => {
                "; it could not force the last turn, because no other guest wrote records, and \
                 tries again in <figure>"
            }
            Some(_) => {
                "; in <figure> it forces the turn, which pauses the cluster and can cost locks"
            }
        };
        let remedy = match &self.blocked_by[..] {
            _ if !self.overdue => return None,
            [] if self.turns_missed > 0 => "nothing blocks <its|their> next turn",
            [] => "<its|the> guard takes no turns; read <that|each> server's log, and restart it",
            away => &format!("<its|each> guard waits for {} to come back{outlook}", servers(away)),
        };
        let what = "the replacement of <guest|guests> <ids> is overdue";
        let advice = format!(
            "<it has|they have> run for <figure>, and an intruder would stay until the \
             replacement; {remedy}"
        );
        let found = Finding::new(id, what).advice(advice).figure(self.age());
        Some(found.figure(left.unwrap_or_default()))
    }
}

fn servers(ids: &[u16]) -> String {
    let list = Vec::from_iter(ids.iter().map(u16::to_string)).join(", ");
    format!("{} {list}", if ids.len() == 1 { "server" } else { "servers" })
}

/// The damaged files that a server has mended. The names are those of `status --json`.
#[derive(Debug, Serialize)]
pub(crate) struct Mended {
    register_files: u64,
    snapshot_files: u64,
    /// Of the last one, since 1970.
    at_ms: u64,
}

impl Mended {
    /// `None` if there are none.
    pub(crate) fn reported_by(status: &Status) -> Option<Mended> {
        let mended = Mended {
            register_files: status.host_files_mended().unwrap_or(0),
            snapshot_files: status.snapshot_files_mended().unwrap_or(0),
            at_ms: status
                .host_mended_at_ms()
                .unwrap_or(0)
                .max(status.snapshot_mended_at_ms().unwrap_or(0)),
        };
        (mended.files() > 0).then_some(mended)
    }

    pub(crate) fn files(&self) -> u64 {
        self.register_files.saturating_add(self.snapshot_files)
    }

    fn finding(&self, id: ServerId, now: SystemTime) -> Option<Finding> {
        let (now, at) = (now.duration_since(UNIX_EPOCH).ok()?, Duration::from_millis(self.at_ms));
        // A time far ahead must not make the warning stay.
        if now.abs_diff(at) >= MENDED_SHOWN_FOR {
            return None;
        }
        let found = Finding::new(id, "<servers> <has|have> mended damaged files").advice(
            "so far <figure>, the last <figure>; unless the power failed then, or a machine was \
             put back from a snapshot, <its disk|their disks> may be dying: check `dmesg` and \
             `smartctl -a` there",
        );
        let files = format!(
            "{} of snapshots and {} of registers",
            self.snapshot_files, self.register_files
        );
        Some(found.figure(files).figure(format!("{} ago", roughly(now.saturating_sub(at)))))
    }
}

/// A line about a host agent that its guard has had to restart. It needs no action.
pub(crate) fn past_hangs(id: ServerId, status: &Status) -> Option<Finding> {
    let count = status.host_agent_hangs().filter(|count| *count > 0)?;
    let what =
        "<servers> <has|have> restarted a hanging host agent <figure> since <its|their> start";
    Some(Finding::new(id, what).figure(format!("{count} time(s)")))
}

/// The findings about server `id` of `n`.
pub(crate) fn findings(id: ServerId, n: usize, status: &Status, now: SystemTime) -> Vec<Finding> {
    let overdue = Replacement::reported_by(id, n, status).and_then(|it| it.finding(id, now));
    let mended = Mended::reported_by(status).and_then(|it| it.finding(id, now));
    [overdue, mended, crashes::survived(id, status)].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::OrderNumber;

    use super::*;
    use crate::health::finding::warnings;
    use crate::health::walls::tests::reporting;
    use crate::health::warnings::Warning;

    const DAY_MS: u64 = 86_400_000;

    /// The warnings about server 0 on the tenth day.
    fn said(counters: &[(&str, u64)]) -> String {
        let now = UNIX_EPOCH + Duration::from_millis(10 * DAY_MS);
        let status = Status { delivered: OrderNumber(9), ..reporting(counters) };
        warnings(&findings(ServerId(0), 3, &status, now)).iter().map(Warning::to_string).collect()
    }

    #[test]
    fn an_overdue_replacement_names_only_other_servers_that_exist() {
        let guest = |period, missed, away| {
            let turns = [("turns_missed", missed), ("turn_blocked_by", away)];
            said(&[[("uptime_ms", 5_000), ("rejuvenate_ms", period)], turns].concat())
        };
        assert_eq!([guest(0, 0, 6), guest(4_000, 0, 6), said(&[])], [""; 3]);
        assert!(guest(u64::MAX, u64::MAX, u64::MAX).contains("waits for servers 1, 2 to"));
        assert!(guest(2_000, 1, 0).contains("nothing blocks"));
        assert!(guest(2_000, 0, 0).contains("takes no turns"));
    }

    #[test]
    fn u18_a_forced_turn_is_announced_only_if_the_guard_names_its_time() {
        let guest = |missed, at| {
            let turns = [("turns_missed", missed), ("forced_turn_at_ms", at)];
            said(&[[("uptime_ms", 5_000), ("turn_blocked_by", 4)], turns].concat())
        };
        assert!(guest(1, 11 * DAY_MS).contains("in 24 h it forces the turn"));
        assert!(guest(2, 1).contains("in 0 s it forces the turn"));
        assert!(guest(3, u64::MAX).contains("could not force the last turn"));
        assert!(!guest(3, 0).contains("force"));
    }

    #[test]
    fn the_warnings_about_the_past_end_by_themselves() {
        for at in ["host_mended_at_ms", "snapshot_mended_at_ms"] {
            let mended = |ms| {
                said(&[("host_files_mended", u64::MAX), ("snapshot_files_mended", 1), (at, ms)])
            };
            assert!(mended(9 * DAY_MS + 1).contains("the last 23 h ago"));
            assert!(mended(10 * DAY_MS + 5_000).contains("the last 0 s ago"));
            assert_eq!([0, 9 * DAY_MS, u64::MAX].map(mended), [""; 3]);
        }
        let crash =
            |ms| said(&[("crashed_in_order", 9), ("crashed_by_client", 2), ("uptime_ms", ms)]);
        assert!(crash(0).contains("ended in request 9 of client 2"));
        assert_eq!(crash(DAY_MS), "");
    }

    #[test]
    fn a_host_agent_that_hung_leaves_a_line() {
        let line = |count| past_hangs(ServerId(2), &reporting(&[("host_agent_hangs", count)]));
        assert!(line(0).is_none());
        let said = line(3).unwrap().to_string();
        assert!(said.starts_with("server 2 has restarted a hanging host agent 3 "));
    }
}
