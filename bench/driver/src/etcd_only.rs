//! Adds what is measured only through the etcd API: the workloads `list`, `write-get`,
//! `compare-40` and `fan-out`, and idle watches beside any workload.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use etcd_client::{Compare, CompareOp, GetOptions, Txn, TxnOp, WatchStream};
use tokio::time::timeout;

use crate::etcd::{Etcd, await_change, connect, open_watch};
use crate::workloads::timing::{Report, repeat, warm_up_and_report};
use crate::workloads::{self, PATIENCE, Plan, VALUE};
use crate::{Job, fan_out};

const UNUSED_KEY: &str = "/unused";
const LIST: &str = "list";
const LISTED_PREFIX: &str = "/listed/";
const LISTED_KEYS: usize = 1000;
const PUTS_PER_TRANSACTION: usize = 100;
const PAIR: &str = "write-get";
const PAIR_KEY: &str = "/pair";
const COMPARE: &str = "compare-40";
const COMPARED_KEY: &str = "/usage";
const WORKERS: usize = 40;

/// Runs the plan's workloads while the job's watches are open.
pub(crate) async fn measure(job: &Job, plan: &Plan) -> Result<Vec<Report>> {
    let watches = timeout(PATIENCE, open_watches(job)).await.context("a watch did not open")??;
    let mut reports = workloads::measure(&Etcd(job), plan).await?;
    if plan.workloads.iter().any(|name| name == LIST) {
        let report = timeout(PATIENCE + 2 * plan.time, list(job, plan.time)).await;
        reports.push(report.context("the workload list did not finish")??);
    }
    if plan.workloads.iter().any(|name| name == COMPARE) {
        let report = timeout(PATIENCE + 2 * plan.time, compare(job, plan.time)).await;
        reports.push(report.context("the workload compare-40 did not finish")??);
    }
    if plan.workloads.iter().any(|name| name == PAIR) {
        let report = timeout(PATIENCE + 2 * plan.time, write_and_get(job, plan.time)).await;
        reports.push(report.context("the workload write-get did not finish")??);
    }
    if plan.workloads.iter().any(|name| name == fan_out::NAME) {
        let report = timeout(PATIENCE + 2 * plan.time, fan_out::measure(job, plan.time)).await;
        reports.push(report.context("the workload fan-out did not finish")??);
    }
    if !watches.is_empty() {
        timeout(PATIENCE, check_watches(job, watches)).await.context("a watch is silent")??;
    }
    Ok(reports)
}

async fn open_watches(job: &Job) -> Result<Vec<WatchStream>> {
    let mut watches = Vec::new();
    for &address in &job.watch_at {
        watches.push(open_watch(&connect(job, address).await?, UNUSED_KEY).await?);
    }
    Ok(watches)
}

/// A watch that has ended would have cost nothing, so each must still report a change.
async fn check_watches(job: &Job, watches: Vec<WatchStream>) -> Result<()> {
    connect(job, job.address).await?.put(UNUSED_KEY, VALUE, None).await?;
    for mut watch in watches {
        await_change(&mut watch).await?;
    }
    Ok(())
}

/// Times a write and a read of its key together, because a sync after the write may delay either
/// the read or the next write.
async fn write_and_get(job: &Job, time: Duration) -> Result<Report> {
    let client = connect(job, job.address).await?;
    let pair = async move |_lane: usize| {
        let written = client.kv_client().put(PAIR_KEY, VALUE, None).await?;
        let found = client.kv_client().get(PAIR_KEY, None).await?;
        let revision = found.kvs().first().map(|entry| entry.mod_revision());
        ensure!(revision == written.header().map(|it| it.revision()), "a read missed its write");
        Ok(())
    };
    warm_up_and_report(PAIR, &job.pids, time, async |time| repeat(1, time, pair.clone()).await)
        .await
}

/// Measures workers that all write one key if its value is below a limit.
async fn compare(job: &Job, time: Duration) -> Result<Report> {
    let mut client = connect(job, job.address).await?;
    client.put(COMPARED_KEY, VALUE, None).await?;
    let write = async move |_lane: usize| {
        let below = Compare::value(COMPARED_KEY, CompareOp::Less, "z");
        let txn = Txn::new().when([below]).and_then([TxnOp::put(COMPARED_KEY, VALUE, None)]);
        ensure!(client.kv_client().txn(txn).await?.succeeded(), "a comparison failed");
        Ok(())
    };
    let work = async |time| repeat(WORKERS, time, write.clone()).await;
    warm_up_and_report(COMPARE, &job.pids, time, work).await
}

/// Measures linearizable reads of a whole prefix, one at a time. The first run writes its keys.
async fn list(job: &Job, time: Duration) -> Result<Report> {
    let mut client = connect(job, job.address).await?;
    let all = || Some(GetOptions::new().with_prefix());
    if client.get(LISTED_PREFIX, all()).await?.kvs().is_empty() {
        let put = |number| TxnOp::put(format!("{LISTED_PREFIX}{number:04}"), job.value(), None);
        let puts: Vec<TxnOp> = (0..LISTED_KEYS).map(put).collect();
        for some in puts.chunks(PUTS_PER_TRANSACTION) {
            client.txn(Txn::new().and_then(some)).await?;
        }
    }
    let value = job.value();
    let read = async move |_lane: usize| {
        let found = client.kv_client().get(LISTED_PREFIX, all()).await?;
        let right = found.kvs().iter().filter(|entry| entry.value() == value).count();
        ensure!(right == LISTED_KEYS, "the list has {right} of {LISTED_KEYS} values");
        Ok(())
    };
    warm_up_and_report(LIST, &job.pids, time, async |time| repeat(1, time, read.clone()).await)
        .await
}
