//! `bench encrypted`: what an encrypted space costs. One client measures it beside a plain space of
//! the same cluster, in alternating rounds. Their ratios come out.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use coordination::{Batch, Compare, Key, Put, Range, SpaceOptions, Subject, Test, Who, key};
use coordination_client::{Coordination, Space};
use serde::Serialize;

use super::workloads::timing::{repeat, settle};
use super::workloads::{OUTSTANDING, System, VALUE};
use crate::distribution::Distribution;
use crate::rounds::alternating;

/// The spaces. Each pair of figures has this order.
const SIDES: [&str; 2] = ["plain", "encrypted"];
const LISTED_VALUE: &[u8] = &[7; 4096];
/// One batch writes these entries of the list.
const PUTS_PER_BATCH: u64 = 64;
/// What a space holds besides the list, and so also its history.
const SPARE_BYTES: u64 = 16 << 20;
/// So many workers compare and write one value.
const WORKERS: usize = 40;

#[derive(Clone, Copy)]
enum Workload {
    /// With this many outstanding.
    Write(usize),
    Get(usize),
    /// Of this many entries.
    List(u64),
    /// All [`WORKERS`] write one key if its value is below a limit.
    Compare,
}

/// A bound of encrypted / plain.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Target {
    AtMost(f64),
    AtLeast(f64),
}

/// The result of one workload.
#[derive(Serialize)]
pub(crate) struct EncryptionCost {
    workload: String,
    figure: &'static str,
    /// The medians of the rounds.
    plain: f64,
    encrypted: f64,
    /// The median and the quartiles of the rounds' ratios.
    ratio: f64,
    low: f64,
    high: f64,
    #[serde(flatten)]
    target: Target,
    met: bool,
}

fn own_key(lane: usize) -> Key {
    key!["own", lane as i64]
}

impl Workload {
    /// Its name, its figure, and the target.
    fn describe(self) -> (String, &'static str, Target) {
        let (name, lanes) = match self {
            Workload::Write(lanes) => ("write", lanes),
            Workload::Get(lanes) => ("get", lanes),
            Workload::List(_) => return ("list".to_owned(), "ms", Target::AtMost(1.2)),
            Workload::Compare => {
                return (format!("compare-{WORKERS}"), "per_s", Target::AtLeast(0.334));
            }
        };
        match lanes {
            1 => (name.to_owned(), "p50_us", Target::AtMost(1.05)),
            _ => (format!("{name}-{lanes}"), "per_s", Target::AtLeast(0.9)),
        }
    }

    /// Its figure in one round.
    async fn run(self, space: Space, time: Duration) -> Result<f64> {
        let samples = match self {
            Workload::Write(lanes) => {
                let write =
                    async move |lane| Ok(space.put(own_key(lane), VALUE).await.map(drop)?);
                repeat(lanes, time, write).await?
            }
            Workload::Get(lanes) => {
                let get = async move |lane| {
                    let entry = space.get(own_key(lane)).await?;
                    ensure!(entry.is_some_and(|it| it.value == VALUE), "a key has lost its value");
                    Ok(())
                };
                repeat(lanes, time, get).await?
            }
            Workload::Compare => {
                let below = Test::new(own_key(0), Compare::Less, Subject::Value("z".into()));
                let batch = Batch::default().when(below).then(Put::new(own_key(0), VALUE));
                let compare = async move |_| {
                    ensure!(
                        space.batch(batch.clone()).await?.outcome.passed,
                        "a comparison failed"
                    );
                    Ok(())
                };
                repeat(WORKERS, time, compare).await?
            }
            Workload::List(entries) => return Ok(list(&space, entries).await?.as_secs_f64() * 1e3),
        };
        let (name, figure, _) = self.describe();
        let found = samples.report(&name).figures.into_iter().find(|it| it.0 == figure);
        found.map(|it| it.1).with_context(|| format!("{name} has no {figure}"))
    }

    /// The first round is a warm-up.
    async fn compare(
        self,
        spaces: &[Space],
        rounds: u16,
        time: Duration,
    ) -> Result<EncryptionCost> {
        let mut pairs = vec![[0.0; 2]; usize::from(rounds) + 1];
        for (round, pair) in (0..).zip(&mut pairs) {
            for side in alternating([round], SIDES.len()) {
                pair[side] = self.run(spaces[side].clone(), time).await?;
            }
        }
        Ok(self.summarise(&pairs[1..]))
    }

    fn summarise(self, pairs: &[[f64; 2]]) -> EncryptionCost {
        let quantile = |percent: usize, value: fn(&[f64; 2]) -> f64| {
            let values = Distribution::new(pairs.iter().map(value), f64::total_cmp);
            let all = values.samples();
            // Between two rounds it takes their mean, which favours neither space.
            let at = (all.len() - 1) * percent;
            ((all[at / 100] + all[at.div_ceil(100)]) / 2.0 * 1e3).round() / 1e3
        };
        let [low, ratio, high] = [25, 50, 75].map(|at| quantile(at, |it| it[1] / it[0]));
        let plain = quantile(50, |it| it[0]);
        let encrypted = quantile(50, |it| it[1]);
        let (workload, figure, target) = self.describe();
        let met = match target {
            Target::AtMost(most) => ratio <= most,
            Target::AtLeast(least) => ratio >= least,
        };
        EncryptionCost { workload, figure, plain, encrypted, ratio, low, high, target, met }
    }
}

async fn fill(space: &Space, entries: u64) -> Result<()> {
    for first in (0..entries).step_by(PUTS_PER_BATCH as usize) {
        let numbers = first..entries.min(first + PUTS_PER_BATCH);
        let puts = numbers.map(|number| Put::new(key!["listed", number as i64], LISTED_VALUE));
        space.batch(puts.fold(Batch::default(), Batch::then)).await?;
    }
    Ok(())
}

async fn list(space: &Space, entries: u64) -> Result<Duration> {
    let (start, mut pages, mut bytes) =
        (Instant::now(), space.list(Range::Prefix(key!["listed"])), 0);
    while let Some(page) = pages.next_page().await? {
        bytes += page.entries.iter().map(|entry| entry.value.len() as u64).sum::<u64>();
    }
    ensure!(bytes == entries * LISTED_VALUE.len() as u64, "a list has only {bytes} bytes");
    Ok(start.elapsed())
}

async fn create_spaces(cluster: &TempCluster, list_bytes: u64) -> Result<Vec<Space>> {
    let bytes = list_bytes + list_bytes / 8 + SPARE_BYTES;
    let service = Coordination::connect(cluster.dir(), Some(0))?;
    // Both spaces and their histories fit, so that no history gives way to the other's.
    service.set_capacity(8 * bytes).await?;
    let mut spaces = Vec::new();
    for name in SIDES {
        let (per_client, open) = (Some(bytes), SpaceOptions::open_to(Who::All));
        let options = SpaceOptions { bytes, per_client, ..open };
        let space = if name == SIDES[1] {
            service.create_space(name, options).await?
        } else {
            service.create_plain_space(name, options).await?
        };
        ensure!(space.key_id().await?.is_some() == (name == SIDES[1]), "a space is not {name}");
        let puts = (0..OUTSTANDING).map(|lane| Put::new(own_key(lane), VALUE));
        space.batch(puts.fold(Batch::default(), Batch::then)).await?;
        spaces.push(space);
    }
    Ok(spaces)
}

pub(super) async fn measure(
    spec: &Spec,
    rounds: u16,
    time: Duration,
    list_bytes: u64,
) -> Result<Vec<EncryptionCost>> {
    let cluster = TempCluster::start(spec).await?;
    let spaces = create_spaces(&cluster, list_bytes).await?;
    let mut costs = Vec::new();
    for workload in
        [1, OUTSTANDING].into_iter().flat_map(|n| [Workload::Get(n), Workload::Write(n)])
    {
        costs.push(workload.compare(&spaces, rounds, time).await?);
    }
    let entries = list_bytes / LISTED_VALUE.len() as u64;
    for space in &spaces {
        fill(space, entries).await?;
    }
    settle(&cluster.pids()).await?;
    costs.push(Workload::List(entries).compare(&spaces, rounds, time).await?);
    costs.push(Workload::Compare.compare(&spaces, rounds, time).await?);
    cluster.close().map(|()| costs)
}

pub(super) fn render(costs: &[EncryptionCost]) -> String {
    let header = ["workload", "figure", "plain", "encrypted", "ratio", "quartiles", "target", ""];
    let line = |cost: &EncryptionCost| {
        vec![
            cost.workload.clone(),
            cost.figure.replace('_', " "),
            format!("{:.1}", cost.plain),
            format!("{:.1}", cost.encrypted),
            format!("{:.3}", cost.ratio),
            format!("{:.3} to {:.3}", cost.low, cost.high),
            match cost.target {
                Target::AtMost(most) => format!("at most {most}"),
                Target::AtLeast(least) => format!("at least {least}"),
            },
            if cost.met { "met" } else { "MISSED" }.to_owned(),
        ]
    };
    let header = header.map(str::to_owned).to_vec();
    columns(&Vec::from_iter([header].into_iter().chain(costs.iter().map(line))))
}
