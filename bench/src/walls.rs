//! `difato bench sandbox` and `relay`: what a part of a wall costs in latency and rate.
//!
//! Two clusters differ only in that part. Each round runs each load on both, one right after the
//! other, and gives one ratio. The cluster in the sandbox stores its snapshots in a disk file, and
//! the other in a folder. Requests of 4 KiB cause the most snapshots.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::Row;
use cluster_tools::load::tally::Tally;
use cluster_tools::output;
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use serde::Serialize;
use shared_registers::cluster::Wall;
use shared_registers::ids::ServerId;

use crate::args::Rounds;
use crate::campaign::FULL;
use crate::distribution::Distribution;
use crate::relayed_guest;
use crate::rounds::alternating;

/// Payload, outstanding requests, and the multiplier of `--requests`.
const LOADS: [(Shape, usize, u64); 4] =
    [(Shape::EMPTY, 1, 1), (FULL, 1, 1), (Shape::EMPTY, 64, 5), (FULL, 64, 5)];
/// Whether each of the two clusters has the part.
const SIDES: [bool; 2] = [true, false];
/// The clusters are then replaced, because even two equal ones differ in speed.
const ROUNDS_PER_PAIR: usize = 6;

/// What is measured.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Part {
    Sandbox,
    Relay,
}

impl Part {
    fn name(self) -> &'static str {
        if self == Part::Sandbox { "sandbox" } else { "relayed" }
    }

    /// The goal in words, the highest ratio of the latencies, and the lowest of the rates.
    fn goal(self, outstanding: usize) -> (&'static str, f64, f64) {
        match self {
            Part::Sandbox => ("within 3 %", 1.03, 0.97),
            Part::Relay if outstanding == 1 => ("within 1.5 or 0.7", 1.5, 0.0),
            Part::Relay => ("within 1.5 or 0.7", f64::MAX, 0.7),
        }
    }
}

/// The result of one load.
#[derive(Serialize)]
pub(super) struct WallCost {
    p50_ratio: Spread,
    rate_ratio: Spread,
    /// One row, under the part's name.
    #[serde(flatten)]
    with_part: BTreeMap<&'static str, Row>,
    no_wall: Row,
}

/// The median and the quartiles of the rounds' ratios.
#[derive(Serialize)]
struct Spread {
    median: f64,
    low: f64,
    high: f64,
}

/// What was measured of one load. Each pair is in the order of [`SIDES`].
struct Series {
    part: Part,
    shape: Shape,
    load: Load,
    sums: [Tally; 2],
    rounds: Vec<[Row; 2]>,
}

impl Series {
    fn new(part: Part, (shape, outstanding, times): (Shape, usize, u64), requests: u32) -> Series {
        let requests = u64::from(requests) * times;
        let load = Load { requests, warmup: requests / 10, outstanding };
        let sums = SIDES.map(|_| Tally::new(shape, 1, outstanding));
        Series { part, shape, load, sums, rounds: Vec::new() }
    }

    async fn run(&self, round: u64, groups: &[Group; 2]) -> Result<[Tally; 2]> {
        let mut tallies = SIDES.map(|_| Tally::new(self.shape, 1, self.load.outstanding));
        for side in alternating([round], SIDES.len()) {
            groups[side].measure(self.shape, self.load, &mut tallies[side]).await?;
        }
        Ok(tallies)
    }

    fn add(&mut self, tallies: &[Tally; 2]) {
        self.sums.iter_mut().zip(tallies).for_each(|(sum, more)| sum.merge(more));
        self.rounds.push(rows(self.part, tallies));
    }

    fn spread(&self, value: fn(&Row) -> f64) -> Spread {
        let ratios =
            self.rounds.iter().map(|[with_part, no_wall]| value(with_part) / value(no_wall));
        let rounded = ratios.map(|ratio| (ratio * 1000.0).round() / 1000.0);
        let ratios = Distribution::new(rounded, f64::total_cmp);
        let at = |percent| ratios.percentile(percent).expect("there is at least one round");
        Spread { median: at(50), low: at(25), high: at(75) }
    }

    fn cost(&self) -> WallCost {
        let (p50_ratio, [with_part, no_wall]) =
            (self.spread(|row| row.p50_us), rows(self.part, &self.sums));
        let with_part = BTreeMap::from([(self.part.name(), with_part)]);
        WallCost {
            p50_ratio,
            rate_ratio: self.spread(|row| row.requests_per_s),
            with_part,
            no_wall,
        }
    }
}

fn rows(part: Part, [with_part, no_wall]: &[Tally; 2]) -> [Row; 2] {
    [with_part.row(part.name()), no_wall.row("no wall")]
}

/// Measures and prints all loads.
pub(super) async fn measure(
    part: Part,
    &Rounds { requests, rounds }: &Rounds,
) -> Result<Vec<WallCost>> {
    let name = part.name();
    output::print(&format!("{rounds} rounds, alternating between {name} and no wall ..."))?;
    let mut all = LOADS.map(|load| Series::new(part, load, requests));
    let rounds = Vec::from_iter(0..u64::from(rounds));
    for (pair, rounds) in (0..).zip(rounds.chunks(ROUNDS_PER_PAIR)) {
        let mut clusters = Vec::new();
        // Each wall gets the older cluster equally often.
        for side in alternating([pair], SIDES.len()) {
            clusters.insert(side.min(clusters.len()), start(SIDES[side].then_some(part)).await?);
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
    output::print(&render(part, &costs))?;
    Ok(costs)
}

async fn start(part: Option<Part>) -> Result<TempCluster> {
    let wall = if part == Some(Part::Sandbox) { Wall::Sandbox } else { Wall::None };
    let mut spec = Spec { wall, ..Spec::new(1, 1) };
    for id in ServerId::all(3).filter(|_| part == Some(Part::Relay)) {
        spec.programs.insert(id, relayed_guest::program()?);
    }
    let cluster = TempCluster::start(&spec).await?;
    ensure!(cluster.supervisor.wall() == wall, "this kernel has no sandbox to measure");
    Ok(cluster)
}

fn connect(cluster: &TempCluster) -> Result<Group> {
    Group::connect(cluster.dir(), &cluster.operator.cluster, (0, 1), Meter::of(cluster))
}

fn render(part: Part, costs: &[WallCost]) -> String {
    let name = part.name();
    let head = ["load", "p50 us", "p50 ratio", "requests/s", "rate ratio", part.goal(1).0];
    let mut lines = vec![head.map(String::from).to_vec()];
    let ratio = |Spread { median, low, high }: &Spread| format!("{median:.3} ({low:.2}-{high:.2})");
    for WallCost { p50_ratio, rate_ratio, with_part, .. } in costs {
        let row = &with_part[name];
        let (_, slowest, least) = part.goal(row.outstanding);
        let met = p50_ratio.median <= slowest && rate_ratio.median >= least;
        lines.push(vec![
            format!("{}, 1 x {}", row.payload, row.outstanding),
            format!("{:.1}", row.p50_us),
            ratio(p50_ratio),
            format!("{:.0}", row.requests_per_s),
            ratio(rate_ratio),
            if met { "yes" } else { "no" }.to_owned(),
        ]);
    }
    format!(
        "{}\nA ratio is {name} / no wall: the median of the rounds, and the range of their middle \
         half.\nThe other figures are those of the {name} cluster.",
        columns(&lines)
    )
}
