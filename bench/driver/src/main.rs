//! Runs the workloads of `difato bench coordination` against a running cluster of another system.
//! `bench/peers` passes a [`Job`] as JSON in the only argument, and reads the rows from stdout.
//!
//! Another protocol needs a module that implements `System` and `Client`, and an arm in [`run`].

#![forbid(unsafe_code)]
#![allow(unexpected_cfgs, reason = "tests/etcd/rust has no feature `tls`")]

#[path = "../../src/distribution.rs"]
mod distribution;
mod etcd;
mod etcd_only;
mod fan_out;
#[path = "../../../protocol/src/percentile.rs"]
mod percentile;
#[path = "../../src/coordination/workloads/mod.rs"]
mod workloads;
mod zookeeper;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use tokio::task::LocalSet;

use crate::workloads::timing::{Report, settle};
use crate::workloads::{Plan, VALUE, measure};

/// What to measure, and where.
#[derive(Deserialize)]
struct Job {
    protocol: String,
    /// Where all clients connect.
    address: SocketAddr,
    /// For TLS, the certificate of the servers' authority, as PEM.
    authority: Option<String>,
    /// The name and the password with which clients of etcd log in.
    user: Option<(String, String)>,
    /// The server processes.
    pids: Vec<u32>,
    workloads: Vec<String>,
    time_ms: u64,
    waiters: usize,
    /// The size of a written value, for workloads without gets.
    value_bytes: Option<usize>,
    /// The servers of the etcd API at which an unused key is watched meanwhile.
    #[serde(default)]
    watch_at: Vec<SocketAddr>,
}

impl Job {
    /// What a write stores.
    fn value(&self) -> Vec<u8> {
        self.value_bytes.map_or_else(|| VALUE.to_vec(), |bytes| vec![b'v'; bytes])
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let job = std::env::args().nth(1).context("the job is missing; run bench/peers instead")?;
    let job: Job = serde_json::from_str(&job).context("cannot read the job")?;
    let reports = LocalSet::new().run_until(run(&job)).await?;
    println!("{}", serde_json::to_string(&reports)?);
    Ok(())
}

async fn run(job: &Job) -> Result<Vec<Report>> {
    let time = Duration::from_millis(job.time_ms);
    let plan = Plan { workloads: job.workloads.clone(), time, waiters: job.waiters };
    match job.protocol.as_str() {
        "etcd" => etcd_only::measure(job, &plan).await,
        "zookeeper" => {
            let reports = measure(&zookeeper::ZooKeeper(job), &plan).await?;
            // These servers stay up. Their clean-up and compilers must not slow the next system.
            settle(&job.pids).await.map(|()| reports)
        }
        other => bail!("there is no protocol {other}; use etcd or zookeeper"),
    }
}
