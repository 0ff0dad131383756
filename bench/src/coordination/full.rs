//! `bench full`: what it costs to write while history gives way. An empty cluster and two at their
//! capacity are measured in alternating slices.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use anyhow::Result;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use coordination::{Batch, ETCD_SPACE, Key, Put, key};
use coordination_client::{Coordination, Space};

use super::workloads::OUTSTANDING;
use super::workloads::timing::{Report, Samples, repeat};
use crate::rounds::alternating;

const CAPACITY: u64 = 200 << 20;
const VALUE: &[u8] = &[7; 1024];
/// The name of each cluster, and its keys. Those of the last take 70 % of the capacity.
const CLUSTERS: [(&str, u64); 3] =
    [("empty", 1000), ("full-of-history", 1000), ("full-of-data", 123_000)];
const PUTS_PER_BATCH: u64 = 100;
const SLICES: u64 = 9;

fn random_key(keys: u64) -> u64 {
    RandomState::new().hash_one(()) % keys
}

fn key_of(number: u64) -> Key {
    key![number as i64]
}

/// Writes all keys, and then overwrites them at random with the capacity's worth of values.
async fn fill(space: &Space, keys: u64) -> Result<()> {
    space.coordination().set_capacity(CAPACITY).await?;
    let groups = keys / PUTS_PER_BATCH;
    for batch in 0..groups + CAPACITY / VALUE.len() as u64 / PUTS_PER_BATCH {
        let group = || if batch < groups { batch } else { random_key(groups) };
        let puts = (0..PUTS_PER_BATCH).map(|at| Put::new(key_of(at * groups + group()), VALUE));
        space.batch(puts.fold(Batch::default(), Batch::then)).await?;
    }
    Ok(())
}

pub(super) async fn measure(spec: &Spec, time: Duration) -> Result<Vec<Report>> {
    let mut all = Vec::new();
    for (index, (_, keys)) in CLUSTERS.into_iter().enumerate() {
        let cluster = TempCluster::start(spec).await?;
        let space = Coordination::connect(cluster.dir(), Some(0))?.space(ETCD_SPACE).await?;
        if index > 0 {
            fill(&space, keys).await?;
        }
        all.push((cluster, space, Samples::default()));
    }
    for index in alternating(0..SLICES, CLUSTERS.len()) {
        let (_, space, samples) = &mut all[index];
        let (_, keys) = CLUSTERS[index];
        let space = space.clone();
        let write =
            async move |_| Ok(space.put(key_of(random_key(keys)), VALUE).await.map(drop)?);
        *samples += repeat(OUTSTANDING, time, write).await?;
    }
    let mut reports = Vec::new();
    let mut empty = None;
    for ((cluster, _, samples), (name, _)) in all.into_iter().zip(CLUSTERS) {
        let mut report = samples.report(name);
        let rate = report.figures.iter().find(|it| it.0 == "per_s").map_or(0.0, |it| it.1);
        report.figures.push(("percent_of_empty", 100.0 * rate / *empty.get_or_insert(rate)));
        reports.push(report);
        cluster.close()?;
    }
    Ok(reports)
}
