//! Runs all loads of `bench targets` on temporary clusters. Takes `f` and a request count, and
//! returns the rows in [`Measured`].
//!
//! The speed of a shared machine varies. So loads that are compared run in alternating slices, and
//! each round reverses their order. A row is the sum of its slices. There are four parts:
//!
//! * **Latency**, for each payload, one request at a time: the floor, a cluster with all servers
//!   alive, and a cluster with `f` servers dead (guests and hosts). The dead servers differ with
//!   each pair of clusters. If the sequencer is among them, measuring starts after the failover.
//!   After each pair, the healthy cluster loses `f` servers and a new one replaces it, so most
//!   clusters are measured both ways.
//! * **Throughput**: many outstanding requests, from 1, 16 and 64 clients.
//! * **Durability**: the same loads with durability `disk` and `process`.
//! * **Signatures**: the same loads with signatures and with MACs.
//!
//! Unprovoked sequencer changes cause outliers, so they are counted.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::Row;
use cluster_tools::load::tally::{CLUSTER, Tally};
use cluster_tools::output;
use cluster_tools::supervisor::Role;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use shared_registers::cluster::{ClientAuth, Durability};
use shared_registers::ids::{ServerId, Term};

use crate::floor::Floor;
use crate::rounds::alternating;

/// The payloads of the targets.
pub(crate) const SHAPES: [Shape; 3] = [Shape::EMPTY, ANSWER, FULL];
/// 0/4 KB.
pub(crate) const ANSWER: Shape = Shape { request: 0, reply: 4096 };
/// 4/4 KB.
pub(crate) const FULL: Shape = Shape { request: 4096, reply: 4096 };
/// The loads of the throughput part: payload, clients, outstanding requests of each.
pub(crate) const MANY: [(Shape, usize, usize); 6] = [
    (Shape::EMPTY, 1, 64),
    (Shape::EMPTY, 16, 4),
    (Shape::EMPTY, 16, 64),
    (Shape::EMPTY, 64, 1),
    (FULL, 1, 64),
    (FULL, 16, 4),
];
/// The loads of the durability and signature parts.
pub(crate) const PAIRED: [(Shape, usize, usize); 3] =
    [(Shape::EMPTY, 1, 1), (FULL, 1, 1), (Shape::EMPTY, 1, 64)];

/// The scenarios with `f` dead servers: the last in the sequencer rotation; the sequencer and its
/// successors; and only its successors, the first of which sends the reply bytes.
pub(crate) const DEAD: [&str; 3] =
    ["f dead", "f dead, the sequencer among them", "f dead, the next in turn"];
/// The scenario with durability `disk`.
pub(crate) const DISK: &str = "disk";
/// The scenario with durability `process`, which alternates with [`DISK`].
pub(crate) const PROCESS: &str = "process";
/// The scenario in which clients sign their requests.
pub(crate) const SIGNED: &str = "signatures";
/// The scenario with MACs, which alternates with [`SIGNED`].
pub(crate) const MACS: &str = "MACs";

/// Rounds of each part, at most.
const ROUNDS: u64 = 12;
/// Pairs of clusters, one alive and one with f dead, that are measured one after the other.
const PAIRS: u64 = 2 * DEAD.len() as u64;
/// The multiplier of `--requests` for loads with many outstanding requests. They finish quickly,
/// and ramp-up and ramp-down must be a small part of a slice.
const MANY_TIMES: u64 = 50;
/// The divisor of `--requests` for the durability part.
const DISK_TIMES_FEWER: u64 = 5;
/// Requests before the first slice of a cluster.
const WARMUP: u64 = 1000;

/// Everything that was measured.
pub(crate) struct Measured {
    /// A row of each load.
    pub(crate) rows: Vec<Row>,
    /// For each scenario in [`DEAD`], the rows of the healthy clusters that alternated with it,
    /// under that scenario's name. Their sum is in `rows`.
    pub(crate) beside: Vec<Row>,
    /// The number of sequencer changes, per kind of cluster.
    pub(crate) changes: Vec<(&'static str, u64)>,
}

/// How much is measured.
struct Plan {
    f: usize,
    requests: u64,
    rounds: u64,
}

impl Plan {
    /// One round's share of `requests`, for all clients together.
    fn slice(&self, requests: u64, clients: usize, outstanding: usize) -> Load {
        let requests = requests.div_ceil(self.rounds);
        // Warm up until every outstanding request has been answered and replaced.
        let many = if clients * outstanding > 1 { 2 * (clients * outstanding) as u64 } else { 0 };
        Load { requests, warmup: (requests / 10).min(200).max(many), outstanding }
    }

    async fn start(&self, clients: u32) -> Result<TempCluster> {
        TempCluster::start(&Spec::new(self.f, clients)).await
    }

    /// Connects clients and warms up the cluster.
    async fn clients(&self, cluster: &TempCluster, clients: (u32, u32)) -> Result<Group> {
        let meter = Meter::of(cluster);
        let group = Group::connect(cluster.dir(), &cluster.operator.cluster, clients, meter)?;
        let load = Load { requests: WARMUP.min(self.requests), warmup: 0, outstanding: 1 };
        for shape in SHAPES {
            group.measure(shape, load, &mut Tally::new(shape, group.len(), 1)).await?;
        }
        Ok(group)
    }
}

/// Runs all measurements on clusters that tolerate `f` faulty servers. `requests` scales them.
pub(crate) async fn measure(f: usize, requests: u64) -> Result<Measured> {
    let plan = Plan { f, requests, rounds: (requests / 10).clamp(PAIRS, ROUNDS) };
    let mut all = latency(&plan).await?;
    for part in [throughput(&plan).await?, durability(&plan).await?, signatures(&plan).await?] {
        all.rows.extend(part.rows);
        all.changes.extend(part.changes);
    }
    Ok(all)
}

/// A cluster while it is measured, and its term when that began.
struct Watched<'a> {
    cluster: &'a TempCluster,
    began: Term,
}

impl Watched<'_> {
    async fn begin(cluster: &TempCluster) -> Result<Watched<'_>> {
        Ok(Watched { cluster, began: cluster.newest_term().await? })
    }

    /// The number of sequencer changes since the measurement began.
    async fn changes(&self) -> Result<u64> {
        Ok(self.cluster.newest_term().await?.0 - self.began.0)
    }
}

/// One kind of load, and where its slices are summed up.
struct Series {
    shape: Shape,
    load: Load,
    scenario: &'static str,
    tally: Tally,
}

impl Series {
    fn new(shape: Shape, clients: usize, load: Load, scenario: &'static str) -> Series {
        Series { shape, load, scenario, tally: Tally::new(shape, clients, load.outstanding) }
    }

    async fn slice(&mut self, group: &Group) -> Result<()> {
        group.measure(self.shape, self.load, &mut self.tally).await.map(|_| ())
    }

    fn row(&self) -> Row {
        self.tally.row(self.scenario)
    }
}

async fn latency(plan: &Plan) -> Result<Measured> {
    output::print("Latency: alternating between the floor, all servers alive, and f dead ...")?;
    let load = plan.slice(plan.requests, 1, 1);
    let series = |scenario| SHAPES.map(|shape| Series::new(shape, 1, load, scenario));
    let mut floors = SHAPES.map(|shape| Floor::new(shape, 2 * plan.f + 1));
    let mut alive = DEAD.map(series);
    let mut dead = DEAD.map(series);
    let mut changes = [CLUSTER, DEAD[0], DEAD[1], DEAD[2]].map(|kind| (kind, 0));
    let mut older = plan.start(1).await?;
    for pair in 0..PAIRS {
        let newer = plan.start(1).await?;
        let which = pair as usize % DEAD.len();
        let first = [plan.f + 1, 0, 1][which];
        let victims = kill_f(&mut older, plan.f, first).await?;
        let whole = plan.clients(&newer, (0, 1)).await?;
        let halved = plan.clients(&older, (0, 1)).await?;
        ensure_live_sequencer(&older, &victims).await?;
        let watched = [Watched::begin(&newer).await?, Watched::begin(&older).await?];
        let rounds = plan.rounds / PAIRS + u64::from(pair < plan.rounds % PAIRS);
        for turn in alternating(0..rounds, 3 * SHAPES.len()) {
            let shape = turn % SHAPES.len();
            let kind = turn / SHAPES.len();
            match kind {
                0 => floors[shape].measure(load.requests).await?,
                1 => alive[which][shape].slice(&whole).await?,
                _ => dead[which][shape].slice(&halved).await?,
            }
        }
        changes[0].1 += watched[0].changes().await?;
        changes[1 + which].1 += watched[1].changes().await?;
        std::mem::replace(&mut older, newer).close()?;
    }
    older.close()?;
    let mut all = series(CLUSTER);
    for part in &alive {
        all.iter_mut().zip(part).for_each(|(all, part)| all.tally.merge(&part.tally));
    }
    let floors = floors.iter().map(Floor::row);
    let rows = floors.chain(all.iter().chain(dead.iter().flatten()).map(Series::row)).collect();
    let beside = alive.iter().flatten().map(Series::row).collect();
    Ok(Measured { rows, beside, changes: changes.into() })
}

/// Kills the guests and hosts of `f` servers, starting `first` places after the sequencer.
async fn kill_f(cluster: &mut TempCluster, f: usize, first: usize) -> Result<Vec<ServerId>> {
    let n = cluster.operator.cluster.n();
    let term = cluster.newest_term().await?;
    let turns = (first..first + f).map(|turn| Term(term.0 + turn as u64).sequencer(n));
    let victims: Vec<ServerId> = turns.collect();
    for id in &victims {
        for role in [Role::GuestReplica, Role::HostAgent] {
            cluster.supervisor.kill(role, *id)?;
        }
    }
    Ok(victims)
}

/// Fails if the current sequencer is one of the dead servers.
async fn ensure_live_sequencer(cluster: &TempCluster, dead: &[ServerId]) -> Result<()> {
    let term = cluster.newest_term().await?;
    let sequencer = term.sequencer(cluster.operator.cluster.n());
    ensure!(
        !dead.contains(&sequencer),
        "server {sequencer} is dead but is sequencer of term {term}"
    );
    Ok(())
}

async fn throughput(plan: &Plan) -> Result<Measured> {
    output::print("Throughput: alternating between 1, 16 and 64 clients ...")?;
    let cluster = plan.start(1 + 16 + 64).await?;
    let mut groups = BTreeMap::new();
    for clients in [(0, 1), (1, 16), (17, 64)] {
        let group = plan.clients(&cluster, clients).await?;
        groups.insert(group.len(), group);
    }
    let series = |(shape, clients, outstanding)| {
        let load = plan.slice(MANY_TIMES * plan.requests, clients, outstanding);
        Series::new(shape, clients, load, CLUSTER)
    };
    let mut all = MANY.map(series);
    let watched = Watched::begin(&cluster).await?;
    for turn in alternating(0..plan.rounds, all.len()) {
        let (_, clients, _) = MANY[turn];
        all[turn].slice(&groups[&clients]).await?;
    }
    let changes = vec![("throughput", watched.changes().await?)];
    cluster.close()?;
    Ok(Measured { rows: all.iter().map(Series::row).collect(), beside: Vec::new(), changes })
}

async fn durability(plan: &Plan) -> Result<Measured> {
    output::print("Durability: alternating between disk and process ...")?;
    let disk = Spec { durability: Durability::Disk, ..Spec::new(plan.f, 1) };
    let pair = [(DISK, disk), (PROCESS, Spec::new(plan.f, 1))];
    paired(plan, plan.requests.div_ceil(DISK_TIMES_FEWER), pair).await
}

async fn signatures(plan: &Plan) -> Result<Measured> {
    output::print("Client authentication: alternating between signatures and MACs ...")?;
    let signed = Spec { client_auth: ClientAuth::Signature, ..Spec::new(plan.f, 1) };
    paired(plan, plan.requests, [(SIGNED, signed), (MACS, Spec::new(plan.f, 1))]).await
}

/// The same loads on two clusters, in turns.
async fn paired(plan: &Plan, requests: u64, pair: [(&'static str, Spec); 2]) -> Result<Measured> {
    let owns = [TempCluster::start(&pair[0].1).await?, TempCluster::start(&pair[1].1).await?];
    let groups = [plan.clients(&owns[0], (0, 1)).await?, plan.clients(&owns[1], (0, 1)).await?];
    let series = |scenario| {
        PAIRED.map(|(shape, clients, outstanding)| {
            let times = if outstanding > 1 { MANY_TIMES } else { 1 };
            let load = plan.slice(times * requests, clients, outstanding);
            Series::new(shape, clients, load, scenario)
        })
    };
    let scenarios = pair.map(|(scenario, _)| scenario);
    let mut all = scenarios.map(series);
    let watched = [Watched::begin(&owns[0]).await?, Watched::begin(&owns[1]).await?];
    for turn in alternating(0..plan.rounds, 2 * PAIRED.len()) {
        let kind = turn % 2;
        let load = turn / 2;
        all[kind][load].slice(&groups[kind]).await?;
    }
    let mut changes = Vec::new();
    for (scenario, watched) in scenarios.into_iter().zip(watched) {
        changes.push((scenario, watched.changes().await?));
    }
    owns.into_iter().try_for_each(TempCluster::close)?;
    let rows = all.iter().flatten().map(Series::row).collect();
    Ok(Measured { rows, beside: Vec::new(), changes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_other_round_goes_backwards() {
        assert_eq!(alternating([0], 3).collect::<Vec<_>>(), [0, 1, 2]);
        assert_eq!(alternating([1], 3).collect::<Vec<_>>(), [2, 1, 0]);
        assert_eq!(alternating(0..3, 2).collect::<Vec<_>>(), [0, 1, 1, 0, 0, 1]);
    }

    #[test]
    fn slices_add_up_to_at_least_what_was_asked_for() {
        let plan = Plan { f: 1, requests: 95, rounds: 10 };
        let load = plan.slice(plan.requests, 1, 1);
        assert_eq!((load.requests, load.warmup, load.outstanding), (10, 1, 1));
        // All that is outstanding twice.
        let load = plan.slice(plan.requests, 16, 4);
        assert_eq!((load.requests, load.warmup, load.outstanding), (10, 128, 4));
    }
}
