//! Finishes an upgrade: orders the switches that take a running cluster to this release's rules.
//!
//! Stopped hosts are at different places of the log, so no conversion of their files could make
//! these switches. Only an ordered request takes effect at the same place for all. There are three:
//!
//! 1. Processes may share a key (M1). Every application gets this switch.
//! 2. The coordination service rises to the highest level, which includes the large limits (U11).
//! 3. A checkpoint and an erasure make guests that do not know that level refuse the cluster (U19).
//!
//! Each step is safe to repeat.

mod checkpoint;
mod plan;
mod review;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use coordination::level::{LEVEL, OLDEST_SERVED_LEVEL};
use coordination_client::Coordination;
use protocol::lanes;
use protocol::messages::Status;

pub(crate) use self::plan::Plan;
use crate::health::counters::Counters;
use crate::health::level::{self, Level};
use crate::health::{StatusReport, readiness};
use crate::output;
use crate::session::{self, Operator};
use crate::units::mebibytes;

/// Whether `f + 1` servers say that a switch is lacking without which this release cannot work.
pub(crate) fn is_due(reports: &[StatusReport]) -> bool {
    is_vouched_for(reports, |status| lacks_a_switch(status, OLDEST_SERVED_LEVEL))
}

/// Whether `f + 1` servers say that no switch is lacking which the cluster can take now. While a
/// server runs the previous release, the cluster stays at that release's level.
pub(crate) fn is_done(reports: &[StatusReport]) -> bool {
    let goal = if level::is_known_to_all(reports) { LEVEL } else { OLDEST_SERVED_LEVEL };
    is_vouched_for(reports, |status| !lacks_a_switch(status, goal))
}

fn lacks_a_switch(status: &Status, goal: u32) -> bool {
    status.shares_keys() == Some(0)
        || Level::reported_by(status).is_some_and(|now| now.level < goal.into())
}

/// A guest that catches up reports on an earlier state, so it does not count.
fn is_vouched_for(reports: &[StatusReport], holds: impl Fn(&Status) -> bool) -> bool {
    let current = reports.iter().flatten().filter(|status| status.catching_up.is_none());
    current.filter(|status| holds(status)).count() > reports.len() / 2
}

/// Orders the steps of `plan`. `patience` is the time that a checkpoint may take to become stable.
/// `keep` names the weaker settings that the operator confirms.
pub(crate) async fn carry_out(
    plan: &Plan,
    operator: &Operator,
    dir: &Path,
    patience: Duration,
    keep: &[String],
) -> Result<()> {
    // The operator's answer may have taken long, and a server may have gone back meanwhile.
    readiness::all_have_switched(operator, dir, plan::is_upgraded).await?;
    if plan.shares_keys {
        share_keys(operator, dir).await?;
    }
    if let Some(capacity) = plan.capacity {
        raise_level(dir, capacity).await?;
    }
    // This runs without a raise too, because an earlier run may have ended right after its raise.
    if plan.has_levels {
        checkpoint::shut_out_earlier_releases(operator, dir, patience).await?;
        say(&format!("A stable checkpoint has level {LEVEL}."));
    }
    review::list_weak_settings(operator, dir, keep).await?;
    say("The upgrade is finished.");
    plan.advice.iter().for_each(|text| say(text));
    Ok(())
}

async fn share_keys(operator: &Operator, dir: &Path) -> Result<()> {
    let client = session::connect(dir, 0)?;
    let switched = client.invoke(lanes::switch(&operator.cluster.id()).to_vec()).await;
    switched.context("the cluster may not have switched to shared keys; run this again")?;
    client.close().await;
    say("Processes that start from now on can share a key.");
    Ok(())
}

async fn raise_level(dir: &Path, capacity: u64) -> Result<()> {
    let service = Coordination::connect(dir, Some(0))?;
    let raised = service.raise_level(LEVEL, capacity).await;
    let now = raised.context("the level may not be raised; run this again")?;
    service.close().await;
    say(&format!("The level is {}, and the capacity {}.", now.level, mebibytes(now.capacity)));
    Ok(())
}

/// A closed stdout must not end the upgrade halfway.
fn say(line: &str) {
    let _ = output::print(line);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn one_liar_neither_starts_nor_hides_an_upgrade() {
        let verdicts = |said: [u64; 3]| {
            let reports = said.map(|shares| Ok(reporting(&[("shares_keys", shares)])));
            (is_due(&reports), is_done(&reports))
        };
        assert_eq!(verdicts([0, 1, 0]), (true, false));
        assert_eq!(verdicts([1, 0, 1]), (false, true));
    }
}
