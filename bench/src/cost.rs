//! `difato bench cost`: measures the CPU time that each process spends on a request, and
//! calculates the rate that a core for each process would allow.

use anyhow::{Result, ensure};
use cluster_tools::load::cpu::{Meter, used_s};
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::tally::Tally;
use cluster_tools::output;
use cluster_tools::supervisor::Role;
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use serde::Serialize;

use crate::campaign::FULL;

/// Payload, clients, outstanding requests of each, and the multiplier of `--requests`.
const LOADS: [(Shape, u32, usize, u64); 3] =
    [(Shape::EMPTY, 1, 64, 20), (Shape::EMPTY, 64, 1, 4), (FULL, 1, 64, 4)];
/// A load is measured again if the sequencer changed meanwhile, up to this many times in all.
const ATTEMPTS: usize = 5;

const LEGEND: &str = "\
Times are CPU microseconds per request, with all threads. Other servers are listed in turn.
The last column is a calculation: one second divided by the time of the busiest server process.
It assumes a core for each process, and enough clients, network and disk to keep that one busy.";

/// The cost of one load. Lists have one entry per server, and begin with the sequencer.
#[derive(Serialize)]
pub(super) struct Cost {
    f: usize,
    payload: String,
    clients: usize,
    outstanding: usize,
    guests_us: Vec<f64>,
    host_agents_us: Vec<f64>,
    clients_us: f64,
    requests_per_s: f64,
    calculated_per_s: f64,
}

/// Measures and prints all loads for this `f`, or else for 1, 2 and 3.
pub(super) async fn measure(f: Option<u16>, requests: u64) -> Result<Vec<Cost>> {
    let mut costs = Vec::new();
    for f in f.map_or(1..=3, |f| f..=f) {
        let cluster = TempCluster::start(&Spec::new(f.into(), 64)).await?;
        for (shape, clients, outstanding, times) in LOADS {
            let config = &cluster.operator.cluster;
            let group = Group::connect(cluster.dir(), config, (0, clients), Meter::of_load())?;
            let load = Load { requests: requests.saturating_mul(times), warmup: 0, outstanding };
            let warmup = Load { requests: load.requests / 2, ..load };
            group.measure(shape, warmup, &mut Tally::new(shape, group.len(), outstanding)).await?;
            let mut cost = None;
            for _ in 0..ATTEMPTS {
                cost = measure_load(&cluster, &group, shape, load).await?;
                if cost.is_some() {
                    break;
                }
            }
            ensure!(cost.is_some(), "the sequencer keeps changing; measure on a quieter machine");
            costs.extend(cost);
        }
        cluster.close()?;
    }
    output::print(&render(&costs))?;
    Ok(costs)
}

/// Returns `None` if the sequencer changed.
async fn measure_load(
    cluster: &TempCluster,
    group: &Group,
    shape: Shape,
    load: Load,
) -> Result<Option<Cost>> {
    let (n, term) = (cluster.operator.cluster.n(), cluster.newest_term().await?);
    let [guests, hosts] = [Role::GuestReplica, Role::HostAgent].map(|role| {
        let mut pids = cluster.supervisor.pids(role);
        pids.rotate_left(term.sequencer(n).index());
        pids
    });
    let pids = [guests, hosts, vec![std::process::id()]].concat();
    let read = || pids.iter().map(|pid| used_s(*pid)).collect::<Result<Vec<_>>>();
    let (mut tally, before) = (Tally::new(shape, group.len(), load.outstanding), read()?);
    group.measure(shape, load, &mut tally).await?;
    let per_request = |(after, before): (f64, f64)| (after - before) * 1e6 / load.requests as f64;
    let micros: Vec<f64> = read()?.into_iter().zip(before).map(per_request).collect();
    let busiest = micros[..2 * n].iter().copied().fold(0.0, f64::max);
    Ok((cluster.newest_term().await? == term).then(|| Cost {
        f: n / 2,
        payload: shape.to_string(),
        clients: group.len(),
        outstanding: load.outstanding,
        guests_us: micros[..n].to_vec(),
        host_agents_us: micros[n..2 * n].to_vec(),
        clients_us: micros[2 * n],
        requests_per_s: tally.row("").requests_per_s,
        calculated_per_s: (1e6 / busiest).round(),
    }))
}

fn render(costs: &[Cost]) -> String {
    let list = |times: &[f64]| Vec::from_iter(times.iter().map(|us| format!("{us:.1}"))).join(" ");
    let head = [
        "load",
        "f",
        "sequencer",
        "its host",
        "other guests",
        "other hosts",
        "clients",
        "measured/s",
        "calculated/s",
    ];
    let mut lines = vec![head.map(String::from).to_vec()];
    lines.extend(costs.iter().map(|cost| {
        vec![
            format!("{}, {} x {}", cost.payload, cost.clients, cost.outstanding),
            cost.f.to_string(),
            list(&cost.guests_us[..1]),
            list(&cost.host_agents_us[..1]),
            list(&cost.guests_us[1..]),
            list(&cost.host_agents_us[1..]),
            list(&[cost.clients_us]),
            format!("{:.0}", cost.requests_per_s),
            format!("{:.0}", cost.calculated_per_s),
        ]
    }));
    format!("{}\n{LEGEND}", columns(&lines))
}
