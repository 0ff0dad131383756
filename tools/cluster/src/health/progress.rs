//! Finds the servers that stay behind without gaining, by comparing their positions over time.
//!
//! One round of reports cannot show that: busy servers are always a little apart, and a server that
//! is stuck may know of no fault.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol::messages::Status;
use shared_registers::ids::ServerId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::counters::Counters;
use super::finding::{self, Finding};
use super::{Cause, POLL_INTERVAL, Problem, STALLED_LAGS, StatusReport, Trouble};
use super::{answers, is_verified, not_serving, why_inactive};
use crate::session::Operator;

/// A server that is behind must gain within this time.
const PATIENCE: Duration = Duration::from_secs(3);
/// Slow disks or links lengthen that time up to this. A liar can delay a check no longer.
const MAX_PATIENCE: Duration = Duration::from_secs(10);

/// One server is behind another, or has a different state at the same position.
#[derive(Clone, Copy)]
struct Gap {
    /// When the server last gained.
    since: Instant,
    /// Its position at that time.
    position: u128,
    /// How far it was behind at that time.
    size: u128,
    has_lasted: bool,
}

impl Gap {
    fn between(own: &Status, other: &Status, now: Instant) -> Option<Gap> {
        // Ticks raise only the number of batches.
        let position = |it: &Status| u128::from(it.committed) + u128::from(it.delivered.0);
        let size = position(other).checked_sub(position(own))?;
        let gap = Gap { since: now, position: position(own), size, has_lasted: false };
        (size > 0 || own.chain != other.chain).then_some(gap)
    }

    /// Whether the server has come closer, or has reached the other one's earlier position.
    fn has_gained_since(&self, earlier: &Gap) -> bool {
        self.size < earlier.size || self.position >= earlier.position + earlier.size.max(1)
    }
}

fn patience(status: &Status) -> Duration {
    let lag_ms = status.lag_ms().max(status.host_sync_ms()).unwrap_or(0);
    Duration::from_millis(lag_ms.saturating_mul(STALLED_LAGS)).clamp(PATIENCE, MAX_PATIENCE)
}

/// What rounds of reports have shown.
#[derive(Default)]
pub(crate) struct Progress {
    f: usize,
    /// The servers that were active and connected in the last round.
    servers: Vec<ServerId>,
    /// By the server that is behind, and the other one.
    gaps: BTreeMap<(ServerId, ServerId), Gap>,
}

impl Progress {
    /// Asks again until each server that is behind in the `first` reports has gained or is stuck.
    pub(super) async fn observe(
        operator: &Operator,
        first: &[StatusReport],
        time_limit: Duration,
    ) -> Progress {
        let start = Instant::now();
        let mut progress = Progress::default();
        let mut reports = first.to_vec();
        progress.update(start, &reports);
        while progress.gaps.values().any(|gap| gap.since == start && !gap.has_lasted) {
            sleep(POLL_INTERVAL).await;
            let asked_at = Instant::now();
            refresh(operator, &progress.servers, time_limit, &mut reports).await;
            progress.update(asked_at, &reports);
        }
        progress
    }

    /// Adds a round of reports.
    pub(crate) fn update(&mut self, now: Instant, reports: &[StatusReport]) {
        let problems = not_serving(reports);
        let is_cut_off =
            |id| problems.iter().any(|it| it.server == id && it.cause == Cause::CutOff);
        let takes_part =
            |(id, _): &(ServerId, _)| why_inactive(*id, reports).is_none() && !is_cut_off(*id);
        let servers = Vec::from_iter(answers(reports).filter(takes_part));
        let earlier = std::mem::take(&mut self.gaps);
        for (id, own) in &servers {
            for (other_id, other) in &servers {
                let Some(new) = Gap::between(own, other, now) else { continue };
                let pair = (*id, *other_id);
                let gap =
                    *earlier.get(&pair).filter(|it| !new.has_gained_since(it)).unwrap_or(&new);
                let has_lasted = now - gap.since >= patience(own).max(patience(other));
                self.gaps.insert(pair, Gap { has_lasted, ..gap });
            }
        }
        self.f = reports.len() / 2;
        self.servers = servers.iter().map(|(id, _)| *id).collect();
    }

    fn lasting_gap(&self, id: ServerId, other: ServerId) -> Option<&Gap> {
        self.gaps.get(&(id, other)).filter(|gap| gap.has_lasted)
    }

    /// Whether `f + 1` servers agree with this one, which is among them.
    fn has_majority(&self, id: ServerId) -> bool {
        let agrees = |other: &&ServerId| {
            self.lasting_gap(id, **other).or(self.lasting_gap(**other, id)).is_none()
        };
        self.servers.iter().filter(agrees).count() > self.f
    }

    fn majority_agrees(&self) -> bool {
        self.servers.iter().any(|id| self.has_majority(*id))
    }

    /// The servers that are stuck apart from the others.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let problem = |&server: &ServerId| {
            let gaps = self.servers.iter().filter_map(|other| self.lasting_gap(server, *other));
            let why = match gaps.map(|gap| gap.size).max() {
                Some(1..) => "<servers> <stays|stay> behind, and <does|do> not catch up",
                // It is ahead, and may be the only one that works.
                None if !self.majority_agrees() => return None,
                _ => "<servers> <reports|report> a state that the other servers do not have",
            };
            Some(Problem { server, cause: Cause::Stuck, why: Finding::new(server, why) })
        };
        self.servers.iter().filter(|id| !self.has_majority(**id)).filter_map(problem).collect()
    }

    /// Fails if stuck servers leave no `f + 1` that agree.
    pub(crate) fn can_order(&self) -> Result<(), Trouble> {
        let problems = self.problems();
        if problems.is_empty() || self.majority_agrees() {
            return Ok(());
        }
        let stuck = finding::line(problems.iter().map(|problem| &problem.why));
        let why = format!("fewer than {} servers agree: {stuck}", self.f + 1);
        Err(Trouble { why, transient: false })
    }
}

/// Asks only these servers, because a silent one would delay each round. A server that misses the
/// round keeps its last report.
async fn refresh(
    operator: &Operator,
    servers: &[ServerId],
    limit: Duration,
    reports: &mut [StatusReport],
) {
    let mut queries = JoinSet::new();
    for id in servers.iter().copied() {
        let cluster = operator.cluster.clone();
        let keys = operator.keys().clone();
        queries.spawn(async move {
            (id, client::admin::query_server(&cluster, &keys, id, limit).await)
        });
    }
    for (id, report) in queries.join_all().await {
        if report.as_ref().is_ok_and(is_verified) {
            reports[id.index()] = report;
        }
    }
}

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;

    const DOWN: StatusReport = Err(StatusError::TimedOut);

    fn at(delivered: u64) -> StatusReport {
        let mut status = reporting(&[]);
        status.delivered.0 = delivered;
        Ok(status)
    }

    /// The stuck servers and the verdict, after a round in each of six seconds.
    fn judge(round: impl Fn(u64) -> [StatusReport; 3]) -> (Vec<u16>, bool) {
        let start = Instant::now();
        let mut progress = Progress::default();
        for second in 0..6 {
            progress.update(start + Duration::from_secs(second), &round(second));
        }
        (progress.problems().iter().map(|it| it.server.0).collect(), progress.can_order().is_ok())
    }

    #[test]
    fn idle_busy_and_gaining_servers_raise_no_alarm() {
        assert_eq!(judge(|_| [at(9), at(9), at(9)]), (vec![], true));
        assert_eq!(judge(|s| [at(100 * s), at(101 * s + 5), at(102 * s + 9)]), (vec![], true));
        assert_eq!(judge(|s| [at(9000 + s), at(2 * s), DOWN]), (vec![], true));
    }

    #[test]
    fn a_server_that_does_not_gain_is_stuck_and_no_part_of_a_majority() {
        assert_eq!(judge(|_| [at(9), at(8), at(9)]), (vec![1], true));
        assert_eq!(judge(|s| [at(900 + 2 * s), at(s), at(900 + 2 * s)]), (vec![1], true));
        assert_eq!(judge(|_| [at(9), at(8), DOWN]), (vec![1], false));
        assert_eq!(judge(|_| [at(9), at(8), at(7)]), (vec![1, 2], false));
    }

    #[test]
    fn equal_positions_need_equal_requests() {
        let mut other = at(9);
        other.as_mut().unwrap().chain.0[0] ^= 1;
        assert_eq!(judge(|_| [at(9), other.clone(), at(9)]), (vec![1], true));
        assert_eq!(judge(|_| [at(9), other.clone(), DOWN]), (vec![0, 1], false));
    }

    #[test]
    fn a_liar_accuses_only_itself() {
        for lie in [0, u64::MAX] {
            assert_eq!(judge(|_| [at(9), at(9), at(lie)]), (vec![2], true));
        }
    }

    #[test]
    fn a_slow_disk_gets_more_time() {
        let slow = || Ok(reporting(&[("host_sync_ms", 1_500)]));
        assert_eq!(judge(|_| [at(9), at(9), slow()]), (vec![], true));
    }
}
