//! `difato bench sandbox`: what the sandbox costs in latency and rate.
//!
//! Two clusters differ only in the wall. Each round runs each load on both, one right after the
//! other, and gives one ratio. The cluster in the sandbox stores its snapshots in a disk file, and
//! the other in a folder. Requests of 4 KiB cause the most snapshots.

use anyhow::{Result, ensure};
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::Row;
use cluster_tools::load::tally::Tally;
use cluster_tools::output;
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use protocol::percentile::percentile;
use serde::Serialize;
use shared_registers::cluster::Wall;

use crate::campaign::{FULL, turns};

/// Payload, outstanding requests, and the multiplier of `--requests`.
const LOADS: [(Shape, usize, u64); 4] =
    [(Shape::EMPTY, 1, 1), (FULL, 1, 1), (Shape::EMPTY, 64, 5), (FULL, 64, 5)];
const WALLS: [Wall; 2] = [Wall::Sandbox, Wall::None];
/// The clusters are then replaced, because even two equal ones differ in speed.
const ROUNDS_PER_PAIR: usize = 6;
/// The share of the latency and of the rate that the sandbox may cost.
const GOAL: f64 = 0.03;

const LEGEND: &str = "\
A ratio is sandbox / no wall: the median of the rounds, and the range of their middle half.";

/// The result of one load.
#[derive(Serialize)]
pub(super) struct WallCost {
    p50_ratio: Spread,
    rate_ratio: Spread,
    sandbox: Row,
    no_wall: Row,
}

/// The median and the quartiles of the rounds' ratios.
#[derive(Serialize)]
struct Spread {
    median: f64,
    low: f64,
    high: f64,
}

/// What was measured of one load. Each pair is in the order of [`WALLS`].
struct Series {
    shape: Shape,
    load: Load,
    sums: [Tally; 2],
    rounds: Vec<[Row; 2]>,
}

impl Series {
    fn new((shape, outstanding, times): (Shape, usize, u64), requests: u32) -> Series {
        let requests = u64::from(requests) * times;
        let load = Load { requests, warmup: requests / 10, outstanding };
        let sums = WALLS.map(|_| Tally::new(shape, 1, outstanding));
        Series { shape, load, sums, rounds: Vec::new() }
    }

    async fn run(&self, round: u64, groups: &[Group; 2]) -> Result<[Tally; 2]> {
        let mut tallies = WALLS.map(|_| Tally::new(self.shape, 1, self.load.outstanding));
        for side in turns(round, WALLS.len()) {
            groups[side].measure(self.shape, self.load, &mut tallies[side]).await?;
        }
        Ok(tallies)
    }

    fn add(&mut self, tallies: &[Tally; 2]) {
        self.sums.iter_mut().zip(tallies).for_each(|(sum, more)| sum.merge(more));
        self.rounds.push(rows(tallies));
    }

    fn spread(&self, value: fn(&Row) -> f64) -> Spread {
        let ratios = self.rounds.iter().map(|[sandbox, no_wall]| value(sandbox) / value(no_wall));
        let mut ratios = Vec::from_iter(ratios.map(|ratio| (ratio * 1000.0).round() / 1000.0));
        ratios.sort_by(f64::total_cmp);
        let at = |percent| *percentile(&ratios, percent).expect("there is at least one round");
        Spread { median: at(50), low: at(25), high: at(75) }
    }

    fn cost(&self) -> WallCost {
        let (p50_ratio, [sandbox, no_wall]) = (self.spread(|row| row.p50_us), rows(&self.sums));
        WallCost { p50_ratio, rate_ratio: self.spread(|row| row.requests_per_s), sandbox, no_wall }
    }
}

fn rows([sandbox, no_wall]: &[Tally; 2]) -> [Row; 2] {
    [sandbox.row("sandbox"), no_wall.row("no wall")]
}

/// Measures and prints all loads.
pub(super) async fn measure(requests: u32, rounds: u16) -> Result<Vec<WallCost>> {
    output::print(&format!("{rounds} rounds, alternating between sandbox and no wall ..."))?;
    let mut all = LOADS.map(|load| Series::new(load, requests));
    let rounds = Vec::from_iter(0..u64::from(rounds));
    for (pair, rounds) in (0..).zip(rounds.chunks(ROUNDS_PER_PAIR)) {
        let mut clusters = Vec::new();
        // Each wall gets the older cluster equally often.
        for side in turns(pair, WALLS.len()) {
            clusters.insert(side.min(clusters.len()), start(WALLS[side]).await?);
        }
        let groups = [connect(&clusters[0])?, connect(&clusters[1])?];
        // The first use of each page of the register files is slower. It is not measured.
        for series in &all {
            series.run(pair, &groups).await?;
        }
        for round in rounds {
            for series in &mut all {
                let tallies = series.run(*round, &groups).await?;
                series.add(&tallies);
            }
        }
        clusters.into_iter().try_for_each(TempCluster::close)?;
    }
    let costs = Vec::from_iter(all.iter().map(Series::cost));
    output::print(&render(&costs))?;
    Ok(costs)
}

async fn start(wall: Wall) -> Result<TempCluster> {
    let cluster = TempCluster::start(&Spec { wall, ..Spec::new(1, 1) }).await?;
    ensure!(cluster.supervisor.wall() == wall, "this kernel has no sandbox to measure");
    Ok(cluster)
}

fn connect(cluster: &TempCluster) -> Result<Group> {
    Group::connect(cluster.dir(), &cluster.operator.cluster, (0, 1), Meter::of(cluster))
}

fn render(costs: &[WallCost]) -> String {
    let head = ["load", "p50 us", "p50 ratio", "requests/s", "rate ratio", "within 3 %"];
    let mut lines = vec![head.map(String::from).to_vec()];
    let ratio = |Spread { median, low, high }: &Spread| format!("{median:.3} ({low:.2}-{high:.2})");
    for WallCost { p50_ratio, rate_ratio, sandbox, .. } in costs {
        let met = p50_ratio.median <= 1.0 + GOAL && rate_ratio.median >= 1.0 - GOAL;
        lines.push(vec![
            format!("{}, 1 x {}", sandbox.payload, sandbox.outstanding),
            format!("{:.1}", sandbox.p50_us),
            ratio(p50_ratio),
            format!("{:.0}", sandbox.requests_per_s),
            ratio(rate_ratio),
            if met { "yes" } else { "no" }.to_owned(),
        ]);
    }
    format!("{}\n{LEGEND}\nThe other figures are those in the sandbox.", columns(&lines))
}
