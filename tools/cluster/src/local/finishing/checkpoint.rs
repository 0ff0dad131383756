//! Makes guests that do not know the level refuse the cluster (U19). A coordination service at the
//! highest level goes in. Afterwards, every guest starts from a snapshot that has this level.
//!
//! The erasure at the end also removes the plaintext that earlier conversions have left (S16). No
//! request of this module changes an entry.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use coordination::level::LEVEL;
use protocol::generation::seal;
use protocol::messages::Status;
use shared_registers::ids::OrderNumber;
use tokio::time::{sleep, timeout};

use crate::health::level::Level;
use crate::health::{STATUS_TIMEOUT, StatusReport};
use crate::local::erasure;
use crate::session::{self, Operator};

const LOOK_EVERY: Duration = Duration::from_millis(100);
const UNANSWERED: &str = "the upgrade is unfinished; run this again";

pub(super) async fn shut_out_earlier_releases(
    operator: &Operator,
    dir: &Path,
    patience: Duration,
) -> Result<()> {
    let client = session::connect(dir, 0)?;
    let due = client.broadcast(seal::checkpoint_payload()).await.context(UNANSWERED)?;
    let stable = async {
        while !is_stable(&operator.query_status(STATUS_TIMEOUT).await, due.order, None) {
            sleep(LOOK_EVERY).await;
        }
    };
    timeout(patience, stable).await.map_err(|_| {
        anyhow!(
            "the upgrade is unfinished, because no checkpoint has become stable; correct what \
             `difato status` shows, and run this again"
        )
    })?;
    client.close().await;
    // A guest reads no snapshot while its host has all first records (P6), so those must go.
    let unconfirmed = erasure::erase(operator, dir, patience).await.context(UNANSWERED)?;
    if let Some(server) = unconfirmed.first() {
        bail!(
            "the upgrade is unfinished, because server {server} has not dropped its old records; \
             check that it runs, with the new host agent, and run this again"
        );
    }
    Ok(())
}

/// A way to break the rule. The simulator runs no commands, so the unit test catches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    OnF,
    EarlierCheckpoint,
    AnyLevel,
}

/// Whether `f + 1` servers have the level, and a stable checkpoint that covers `order`.
fn is_stable(reports: &[StatusReport], order: OrderNumber, broken: Option<Canary>) -> bool {
    let covers = |status: &&Status| {
        let covered = status.stable.as_ref().and_then(|stable| stable.order);
        covered >= Some(order) || broken == Some(Canary::EarlierCheckpoint)
    };
    // With durability `process`, a power failure may have undone the raise.
    let has_level = |status: &&Status| {
        let level = Level::reported_by(status).map(|it| it.level);
        level >= Some(LEVEL.into()) || broken == Some(Canary::AnyLevel)
    };
    let f = reports.len() / 2;
    let needed = if broken == Some(Canary::OnF) { f } else { f + 1 };
    reports.iter().flatten().filter(covers).filter(has_level).count() >= needed
}

#[cfg(test)]
mod tests {
    use coordination::usage;
    use protocol::application::GAUGE_PREFIX;
    use protocol::messages::StableAt;
    use shared_registers::ids::Term;

    use super::*;

    fn status(level: u32, order: Option<u64>) -> Status {
        let names =
            [usage::LEVEL, usage::CAPACITY_BYTES, usage::FOOTPRINT_BYTES, usage::DATA_BYTES];
        let counters = names.map(|name| (format!("{GAUGE_PREFIX}{name}"), u64::from(level)));
        let stable = StableAt { term: Term(0), batch: 1, order: order.map(OrderNumber) };
        Status { counters: counters.into(), stable: Some(stable), ..Status::default() }
    }

    #[test]
    fn u19_a_liar_needs_a_correct_server_with_the_level_and_the_checkpoint() {
        let cases = [
            (LEVEL, Some(7), true),
            (LEVEL, Some(8), true),
            (LEVEL, Some(6), false),
            (LEVEL, None, false),
            (LEVEL - 1, Some(7), false),
        ];
        let passes = |broken| {
            cases.into_iter().all(|(level, order, wanted)| {
                let all = [status(LEVEL, Some(u64::MAX)), status(level, order), Status::default()];
                is_stable(&all.map(Ok), OrderNumber(7), broken) == wanted
            })
        };
        assert!(passes(None));
        for canary in [Canary::OnF, Canary::EarlierCheckpoint, Canary::AnyLevel] {
            assert!(!passes(Some(canary)), "{canary:?} survived");
        }
    }
}
