//! `bench entries`: what the number of stored entries costs. Each size gets a cluster of its own,
//! and the clusters are measured in alternating slices.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cluster_tools::supervisor::Role;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use coordination::limits::TOTAL_BYTES;
use coordination::{Batch, Key, Put, Range, SpaceOptions, Who, key};
use coordination_client::{Coordination, Space};
use nix::sys::signal::Signal;
use shared_registers::ids::ServerId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::workloads::timing::{Report, Samples, repeat, settle};
use super::workloads::{OUTSTANDING, System, VALUE};
use crate::rounds::alternating;

/// One client works before the restart, and one after it.
pub(super) const CLIENTS: u32 = 2;
const SPACE: &str = "bench";
/// The entries that share a prefix. One batch creates them.
const GROUP: u32 = 100;
/// Outstanding batches while a space is filled.
const FILL_LANES: usize = 8;
const SLICES: u64 = 5;
/// What a request weighs besides its payload (section 6 of the protocol).
const REQUEST_WEIGHT: usize = 512;
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Measures a cluster of each size. The reports of one workload are next to each other.
pub(super) async fn measure(spec: &Spec, sizes: &[u32], time: Duration) -> Result<Vec<Report>> {
    let mut clusters = Vec::new();
    for &entries in sizes {
        clusters.push(Filled::start(spec, entries).await?);
    }
    for side in alternating(0..SLICES, clusters.len()) {
        clusters[side].slice(time).await?;
    }
    // Of two clusters of one size, the later one finishes first.
    clusters.reverse();
    clusters.sort_by_key(|cluster| cluster.entries);
    let mut reports = Vec::new();
    for cluster in clusters {
        reports.extend(cluster.finish().await?.into_iter().enumerate());
    }
    reports.sort_by_key(|(place, _)| *place);
    Ok(reports.into_iter().map(|(_, report)| report).collect())
}

fn key_of(number: u32) -> Key {
    key![format!("{:06}/{:02}", number / GROUP, number % GROUP)]
}

fn random_below(bound: u32) -> u32 {
    (RandomState::new().hash_one(()) % u64::from(bound)) as u32
}

/// A cluster with entries, and what was measured on it so far.
struct Filled {
    cluster: TempCluster,
    space: Space,
    entries: u32,
    single_writes: Samples,
    many_writes: Samples,
    reads: Samples,
}

impl Filled {
    async fn start(spec: &Spec, entries: u32) -> Result<Filled> {
        let cluster = TempCluster::start(spec).await?;
        let (bytes, per_client) = (TOTAL_BYTES, Some(TOTAL_BYTES));
        let options = SpaceOptions { bytes, per_client, ..SpaceOptions::open_to(Who::All) };
        let service = Coordination::connect(cluster.dir(), Some(0))?;
        let space = service.create_plain_space(SPACE, options).await?;
        service.set_capacity(2 * TOTAL_BYTES).await?;
        let mut batches = JoinSet::new();
        for first in (0..entries).step_by(GROUP as usize) {
            let numbers = first..entries.min(first + GROUP);
            let puts = numbers.map(|number| Put::new(key_of(number), VALUE));
            let (batch, space) = (puts.fold(Batch::default(), Batch::then), space.clone());
            batches.spawn_local(async move { space.batch(batch).await });
            if batches.len() == FILL_LANES {
                batches.join_next().await.transpose()?.transpose()?;
            }
        }
        for done in batches.join_all().await {
            done?;
        }
        settle(&cluster.pids()).await?;
        let (single_writes, many_writes, reads) = Default::default();
        Ok(Filled { cluster, space, entries, single_writes, many_writes, reads })
    }

    async fn slice(&mut self, time: Duration) -> Result<()> {
        let entries = self.entries;
        let write = |space: Space| {
            async move |_| Ok(space.put(key_of(random_below(entries)), VALUE).await.map(drop)?)
        };
        let space = self.space.clone();
        let read = async move |_| {
            let prefix = key![format!("{:06}/", random_below(entries / GROUP))];
            let found = space.list(Range::Prefix(prefix)).await?.entries.len();
            ensure!(found == GROUP as usize, "a prefix has {found} entries instead of {GROUP}");
            Ok(())
        };
        // The heavy load comes first, so that its background work does not hit the next cluster.
        self.many_writes += repeat(OUTSTANDING, 2 * time, write(self.space.clone())).await?;
        self.single_writes += repeat(1, time / 2, write(self.space.clone())).await?;
        self.reads += repeat(1, time / 2, read).await?;
        Ok(())
    }

    async fn finish(mut self) -> Result<[Report; 5]> {
        let memory = memory(&self.cluster)?;
        let restart = self.restart().await?;
        let weight = self.many_writes.latencies.len() * (REQUEST_WEIGHT + VALUE.len());
        let interval = self.cluster.operator.cluster.limits.ring_bytes as f64 / 4.0;
        let mut many = self.many_writes.report("random-write-64");
        many.figures.push(("checkpoints", (weight as f64 / interval).floor()));
        let (single, reads) = (self.single_writes.report("random-write"), self.reads);
        let mut reports = [single, reads.report("prefix"), many, memory, restart];
        for report in &mut reports {
            report.figures.insert(0, ("entries", self.entries.into()));
        }
        self.cluster.close().map(|()| reports)
    }

    /// Kills all processes. Measures from their start until all servers have caught up, and a new
    /// client has its first answer.
    async fn restart(&mut self) -> Result<Report> {
        let cluster = &mut self.cluster;
        self.space.coordination().close().await;
        let delivered = cluster.ask_all().await?.servers().map(|status| status.delivered).max();
        let n = cluster.operator.cluster.n();
        let roles = [Role::HostAgent, Role::GuestReplica];
        let all = || roles.into_iter().flat_map(|role| ServerId::all(n).map(move |id| (role, id)));
        all().try_for_each(|(role, id)| cluster.supervisor.signal(role, id, Signal::SIGKILL))?;
        all().try_for_each(|(role, id)| cluster.supervisor.kill(role, id).map(drop))?;
        let start = Instant::now();
        all().try_for_each(|(role, id)| cluster.supervisor.start_again(role, id))?;
        loop {
            let said = cluster.query_status().await;
            let acting = said.servers().filter(|s| s.host_up && s.catching_up.is_none());
            if acting.filter(|status| Some(status.delivered) >= delivered).count() == n {
                break;
            }
            if let Some(death) = cluster.supervisor.deaths().first() {
                bail!("after the restart, {death}");
            }
            ensure!(start.elapsed() < RESTART_TIMEOUT, "the restarted servers did not catch up");
            sleep(POLL_INTERVAL).await;
        }
        let space = Coordination::connect(cluster.dir(), Some(1))?.space_unchecked(SPACE);
        let (found, entries) = (space.info().await?.entries, u64::from(self.entries));
        let figures = vec![("ms", start.elapsed().as_secs_f64() * 1e3)];
        ensure!(found == entries, "{found} of {entries} entries are there after the restart");
        Ok(Report { workload: "restart".to_owned(), figures })
    }
}

/// The memory of the largest guest and of the largest host agent.
fn memory(cluster: &TempCluster) -> Result<Report> {
    let largest = |role, field| {
        let mut pids = cluster.supervisor.pids(role).into_iter();
        pids.try_fold(0.0, |most, pid| status_mib(pid, field).map(|mib| mib.max(most)))
    };
    let figures = vec![
        ("guest_mib", largest(Role::GuestReplica, "RssAnon:")?),
        ("guest_peak_resident_mib", largest(Role::GuestReplica, "VmHWM:")?),
        ("host_agent_mib", largest(Role::HostAgent, "RssAnon:")?),
    ];
    Ok(Report { workload: "memory".to_owned(), figures })
}

fn status_mib(pid: u32, field: &str) -> Result<f64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"));
    let kib: f64 = kib.with_context(|| format!("{path} has no line {field}"))?.trim().parse()?;
    Ok(kib / 1024.0)
}
