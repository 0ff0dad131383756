//! Tells a host with a slow disk from one that is stalled. Statuses go in. Verdicts come out, and
//! the statuses that had to wait for a sync.

use std::time::Duration;

use client::admin::StatusError;
use protocol::messages::Status;
use shared_registers::ids::ServerId;
use shared_registers::limits::SLOW_SYNC_MS;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::counters::Counters;
use super::{POLL_INTERVAL, StatusReport, is_verified};
use crate::session::Operator;

/// A host that serves may make so many syncs in a row.
const SYNCS_IN_A_ROW: u64 = 4;
/// How much longer a status may take if disks are slow.
const SLOW_STATUS: Duration = Duration::from_secs(6);

/// Whether the host's syncs are slow, and explain for how long it has shown nothing new.
pub(super) fn is_only_slow(status: &Status) -> bool {
    let sync_ms = status.host_sync_ms().unwrap_or(0);
    let still_ms = status.host_still_ms().unwrap_or(0);
    sync_ms >= SLOW_SYNC_MS && !status.host_sync_hangs() && still_ms / SYNCS_IN_A_ROW < sync_ms
}

/// Whether the host shows nothing new, for another reason than slow syncs.
pub(crate) fn is_host_stalled(status: &Status) -> bool {
    status.host_still_ms() > Some(0) && !is_only_slow(status)
}

fn may_wait_for_sync(report: &StatusReport) -> bool {
    match report {
        Ok(status) => !is_verified(status) && is_only_slow(status),
        Err(error) => *error == StatusError::TimedOut,
    }
}

/// A guest needs a ticket of its host to answer. This gives it more time if a disk is known to be
/// slow, or if the cluster would otherwise count as down.
pub(super) async fn ask_again(operator: &Operator, reports: &mut [StatusReport]) {
    let late = reports.iter().filter(|it| may_wait_for_sync(it)).count();
    if late <= operator.cluster.f && !reports.iter().flatten().any(is_only_slow) {
        return;
    }
    let mut queries = JoinSet::new();
    for id in ServerId::all(reports.len()).filter(|id| may_wait_for_sync(&reports[id.index()])) {
        let cluster = operator.cluster.clone();
        let keys = operator.keys().clone();
        queries.spawn(timeout(SLOW_STATUS, async move {
            loop {
                let report = client::admin::query_server(&cluster, &keys, id, SLOW_STATUS).await;
                if !may_wait_for_sync(&report) {
                    return (id, report);
                }
                sleep(POLL_INTERVAL).await;
            }
        }));
    }
    for (id, report) in queries.join_all().await.into_iter().flatten() {
        reports[id.index()] = report;
    }
}
