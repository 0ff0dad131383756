//! `bench ledger`: a user's program beside the coordination service, one write at a time. Both wait
//! for one sync (J8), so they should be equally fast on slow disks.
//!
//! `bench/peers --targets` starts the two clusters, slows down their syncs, and judges the rounds.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tools::session;
use coordination::{DEFAULT_SPACE, key};
use coordination_client::Coordination;

use super::workloads::VALUE;
use super::workloads::timing::{Report, repeat};
use crate::rounds::alternating;

/// The names of the reports.
const SIDES: [&str; 2] = ["ledger", "library"];

/// Returns a report for each side of each round. `ledger` is a cluster of `examples/ledger.rs`.
pub(super) async fn measure(
    (ledger, service): (&Path, &Path),
    rounds: u16,
    time: Duration,
) -> Result<Vec<Report>> {
    let ledger = Rc::new(session::connect(ledger, 0)?);
    let service = Coordination::connect(service, Some(0))?;
    let mut reports = Vec::new();
    for side in alternating(0..=u64::from(rounds), SIDES.len()) {
        let samples = if SIDES[side] == "ledger" {
            let ledger = ledger.clone();
            repeat(1, time, async move |_| deposit(&ledger).await).await?
        } else {
            let space = service.space_unchecked(DEFAULT_SPACE);
            repeat(1, time, async move |_| Ok(space.put(key!["key"], VALUE).await.map(drop)?))
                .await?
        };
        reports.push(samples.report(SIDES[side]));
    }
    // The first round is a warm-up.
    Ok(reports.split_off(SIDES.len()))
}

async fn deposit(ledger: &client::Client) -> Result<()> {
    let reply = ledger.invoke(b"deposit ann 1".to_vec()).await?.bytes;
    ensure!(reply == b"done", "the ledger answers a deposit with \"{}\"", reply.escape_ascii());
    Ok(())
}
