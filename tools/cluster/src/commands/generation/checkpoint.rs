//! Makes a fresh checkpoint before a seal (J5).
//!
//! A sealed cluster orders nothing, and the next generation starts only from a snapshot on which
//! `f + 1` guests agree. If their snapshots differ, a seal would stop the cluster for ever. A
//! checkpoint that has just become stable shows that they agree.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use client::{Client, ClientConfig, Fallback};
use cluster_folder::admin::Admin;
use protocol::client_session::NoLane;
use protocol::generation::seal;
use protocol::messages::Status;
use shared_registers::cluster::Cluster;
use shared_registers::ids::{ClientId, OrderId};
use tokio::time::{sleep, timeout};

use crate::error::bad_input;
use crate::health::differing::{REMEDY, SNAPSHOTS_DIFFER, snapshots_differ};
use crate::health::{STATUS_TIMEOUT, StatusReport, level};
use crate::local::finishing;
use crate::session::{self, Operator};

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A caller that repeats a seal with a short time-out would otherwise never succeed: each attempt
/// needs a newer checkpoint, and each query waits for a server that is silent.
const LEAST_PATIENCE: Duration = Duration::from_secs(60);
/// A report that the snapshots differ may be left from earlier, and the new checkpoint then ends it
/// (J9). So that report counts only after this time.
const GRACE: Duration = Duration::from_secs(2);

/// Returns when a checkpoint of the generation `cluster` has become stable after the call.
pub(super) fn make(admin: &Admin, cluster: &Cluster, patience: Duration) -> Result<()> {
    let patience = patience.max(LEAST_PATIENCE);
    let operator = Operator::of_client_0(cluster, &admin.client_0)?;
    let config = ClientConfig::new(cluster, ClientId(0), &admin.client_0)?.without_following();
    let unfinished = || {
        bad_input(format!(
            "nothing was sealed, because the cluster's last upgrade is unfinished; run `{}`",
            level::finish_command(admin.paths.dir())
        ))
    };
    let made = async {
        // Without lanes (M1), the request for the checkpoint would reach the application.
        if finishing::is_due(&operator.query_status(STATUS_TIMEOUT).await) {
            return Err(unfinished());
        }
        let lane = unused_lane(config.clone()).await.ok_or_else(unfinished)?;
        let before = committed(&operator.query_status(STATUS_TIMEOUT).await)?;
        // A lane's first request only opens or closes it, and gets no order number (M3). This one
        // is no valid `OPEN`, so it ends the lane at once, and its answer is always an error.
        let first = OrderId { client: ClientId(0), session: lane, count: 1 };
        let client = Client::connect(config.resume(first)?);
        let _answer = client.submit(seal::checkpoint_payload()).await?;
        await_stable(&operator, before).await
    };
    session::runtime()?.block_on(async { timeout(patience, made).await }).map_err(|_| {
        anyhow!(
            "nothing was sealed, because no checkpoint has become stable within {}; see `difato \
             status`",
            humantime::format_duration(patience)
        )
    })?
}

async fn await_stable(operator: &Operator, before: u64) -> Result<()> {
    let began = Instant::now();
    loop {
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        if is_stable_after(&reports, before, None) {
            return Ok(());
        }
        if began.elapsed() > GRACE && snapshots_differ(&reports) {
            bail!("nothing was sealed, because {SNAPSHOTS_DIFFER}; {REMEDY}");
        }
        sleep(LOOK_EVERY).await;
    }
}

/// The session of a lane that nobody has used, or `None` if the cluster has no lanes.
async fn unused_lane(config: ClientConfig) -> Option<u64> {
    let client = Client::connect(config.in_lane(Fallback::Refuse));
    loop {
        match client.open_lane().await {
            Ok(Some(opened)) => return Some(opened + 1),
            Err(NoLane::NotShared) => return None,
            Ok(None) | Err(_) => sleep(LOOK_EVERY).await,
        }
    }
}

/// The highest batch that `f + 1` guests have committed, so that no liar can raise it.
fn committed(reports: &[StatusReport]) -> Result<u64> {
    let mut batches: Vec<u64> = reports.iter().flatten().map(|status| status.committed).collect();
    batches.sort_unstable();
    match batches.into_iter().nth_back(reports.len() / 2) {
        Some(batch) => Ok(batch),
        None => bail!("nothing was sealed, because too few guests answer; see `difato status`"),
    }
}

/// A way to break the rule. The simulator runs no commands, so the unit test catches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    OnF,
    EarlierCheckpoint,
}

/// Whether `f + 1` guests report a stable checkpoint that is later than the batch `before`.
fn is_stable_after(reports: &[StatusReport], before: u64, broken: Option<Canary>) -> bool {
    let is_later = |batch| batch > before || broken == Some(Canary::EarlierCheckpoint);
    let has_one = |status: &&Status| status.stable.is_some_and(|stable| is_later(stable.batch));
    let f = reports.len() / 2;
    let needed = if broken == Some(Canary::OnF) { f } else { f + 1 };
    reports.iter().flatten().filter(has_one).count() >= needed
}

#[cfg(test)]
mod tests {
    use protocol::messages::StableAt;

    use super::*;

    fn report(committed: u64, stable: Option<u64>) -> StatusReport {
        let stable = stable.map(|batch| StableAt { batch, ..StableAt::default() });
        Ok(Status { committed, stable, ..Status::default() })
    }

    #[test]
    fn j5_a_liar_can_neither_fake_the_checkpoint_nor_put_it_out_of_reach() {
        let liar = || report(u64::MAX, Some(u64::MAX));
        assert_eq!(committed(&[liar(), report(7, None), report(6, None)]).unwrap(), 7);
        let passes = |broken| {
            [(Some(8), true), (Some(7), false), (None, false)].into_iter().all(
                |(stable, wanted)| {
                    is_stable_after(&[liar(), report(9, stable), report(9, None)], 7, broken)
                        == wanted
                },
            )
        };
        assert!(passes(None));
        for canary in [Canary::OnF, Canary::EarlierCheckpoint] {
            assert!(!passes(Some(canary)), "{canary:?} survived");
        }
    }
}
