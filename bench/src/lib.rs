//! `difato bench`: measures latency, throughput and CPU time. Takes the command's arguments, prints
//! tables, and optionally writes JSON and SVG files.
//!
//! | module | one job |
//! |---|---|
//! | `pinning` | keeps each server of a temporary cluster on its own cores |
//! | `cost` | CPU time by process, and the rate that it allows |
//! | `hops` | the path of a request: channels and bytes |
//! | `floor`, `floor_node` | the latency of that path without the protocol |
//! | `trace` | collects timestamps from the client and the guests |
//! | `path` | turns those timestamps into a table of hops |
//! | `targets` | compares results with their targets |
//! | `campaign` | all loads that the targets need, in alternating slices |
//! | `failover` | how long service pauses when the sequencer is killed |
//! | `fairness` | what a client that floods costs a quiet one |
//! | `faulty` | a sequencer that proposes wrongly on purpose |
//! | `attacks` | honest clients under attack |
//! | `hostile` | clients that lie |
//! | `scale` | how cost grows with servers, clients, payloads and batches |
//! | `figures` | runs and plots the measurements on temporary clusters |
//! | `coordination` | the coordination service: writes, watches, locks, many entries |
//! | `comparison` | DifATo beside Streamlet and BFT2F |
//! | `plot` | panels in an SVG file |
//! | `result_file` | the JSON and SVG files |

#![forbid(unsafe_code)]

pub mod args;
mod attacks;
mod campaign;
mod comparison;
mod coordination;
mod cost;
mod failover;
mod fairness;
mod faulty;
mod figures;
mod floor;
pub mod floor_node;
mod hops;
mod hostile;
mod path;
mod pinning;
mod plot;
mod result_file;
mod scale;
mod targets;
mod trace;

use std::path::Path;

use anyhow::{Result, ensure};
use cluster_tools::error::bad_input;
use cluster_tools::init::args::ApplicationName;
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::rows::{Row, render};
use cluster_tools::load::tally::{CLUSTER, Tally};
use cluster_tools::session::{self, Operator};
use cluster_tools::temp_cluster::{Spec, TempCluster};
use cluster_tools::{environment, output};
use serde::Serialize;
use shared_registers::cluster::{ClientAuth, Cluster, Durability, Paths};

use self::attacks::Attack;
use self::comparison::Comparison;
use self::coordination::workloads::timing::Report;
use self::floor::Floor;
use self::hops::HOPS;
use self::path::Trace;
use self::trace::{MOST_TRACED, Tracer};
use crate::args::BenchArgs;

/// Runs `difato bench`.
pub fn run(mut args: BenchArgs) -> Result<()> {
    complete_from_environment(&mut args)?;
    let sets_cluster = args.f.is_some() || args.durability.is_some();
    if args.figures.plot.is_some() && sets_cluster && args.rivals.is_none() {
        return Err(bad_input(
            "--plot cannot be used with --f or --durability, except for --rivals",
        ));
    }
    // Open the file first, so that a bad path fails before the measurement.
    let json = args.json.as_ref().and_then(Option::as_deref).map(result_file::open).transpose()?;
    let stdout = (args.json == Some(None)).then(output::divert_to_stderr).transpose()?;
    let (elements, missed) = match args.rivals {
        Some(ms) => (comparison::measure(&args, ms)?.into_iter().map(Element::Rival).collect(), 0),
        None if args.targets => session::unless_interrupted(against_targets(&args))?,
        None => (session::unless_interrupted(measure(&args))?, 0),
    };
    if let Some(stdout) = stdout {
        output::restore(stdout)?;
        output::print(&serde_json::to_string_pretty(&elements)?)?;
    }
    json.map_or(Ok(()), |file| result_file::write(file, &elements))?;
    ensure!(missed == 0, "missed {missed} of the targets; the table marks them");
    Ok(())
}

/// Variables alone never aim the load at a running cluster. That takes `--dir` or `--client`.
fn complete_from_environment(args: &mut BenchArgs) -> Result<()> {
    if args.dir.is_some() {
        let inherited = || environment::value(environment::CLIENT)?.to_str()?.parse().ok();
        args.client = args.client.or_else(inherited);
    } else if args.client.is_some() {
        let missing = || bad_input("--client needs a cluster; give --dir DIR, or set DIFATO_DIR");
        args.dir = Some(environment::value(environment::DIR).ok_or_else(missing)?.into());
    }
    Ok(())
}

/// An element of the JSON file's array.
#[derive(Serialize)]
#[serde(untagged)]
enum Element {
    Row(Row),
    Trace(Trace),
    Attack(Box<Attack>),
    Coordination(Report),
    Rival(Comparison),
    Cost(cost::Cost),
}

/// Also returns how many targets were missed.
async fn against_targets(args: &BenchArgs) -> Result<(Vec<Element>, usize)> {
    let f = usize::from(args.f.unwrap_or(1));
    let measured = campaign::measure(f, args.measure.requests).await?;
    output::print(&render(&measured.rows))?;
    let (report, missed) = targets::report(&measured)?;
    output::print(&report)?;
    Ok((measured.rows.into_iter().map(Element::Row).collect(), missed))
}

async fn measure(args: &BenchArgs) -> Result<Vec<Element>> {
    if args.cost {
        let costs = cost::measure(args.f, args.measure.requests).await?;
        return Ok(costs.into_iter().map(Element::Cost).collect());
    }
    if args.service.coordination {
        let reports = coordination::measure(args).await?;
        return Ok(reports.into_iter().map(Element::Coordination).collect());
    }
    if let (Some(seconds), Some(program)) = (args.figures.attacks, &args.figures.faulty) {
        let attacks = attacks::measure(&faulty::program(program)?, seconds).await?;
        return Ok(attacks.into_iter().map(Box::new).map(Element::Attack).collect());
    }
    if figures::wanted(&args.figures) {
        let rows = figures::measure(args).await?;
        return Ok(rows.into_iter().map(Element::Row).collect());
    }
    let Some(dir) = &args.dir else {
        let mut spec = Spec::new(usize::from(args.f.unwrap_or(1)), args.clients.into());
        spec.durability = args.durability.map_or(Durability::Process, Durability::from);
        spec.client_auth = args.client_auth.map_or(ClientAuth::Mac, ClientAuth::from);
        spec.spin_us = args.spin_us.unwrap_or(0);
        let own = TempCluster::start(&spec).await?;
        let cluster = &own.operator.cluster;
        let group = connect(args, own.dir(), cluster, 0, Meter::of(&own))?;
        let traced = args.trace.then_some((&own.operator, own.dir(), 0));
        let elements = with_trace(args, group, cluster.n(), traced).await?;
        own.close()?;
        return Ok(elements);
    };
    let Some(client) = args.client else {
        return Err(bad_input(
            "--dir needs --client C, the client id to send as (with --clients, the first id)",
        ));
    };
    let paths = Paths::new(dir);
    let cluster = Cluster::load(&paths)?;
    if cluster.application != ApplicationName::EchoSized.name() {
        return Err(bad_input(format!(
            "{} sets application = \"{}\"; run the benchmark on a cluster with \"echo-sized\"",
            paths.cluster_toml().display(),
            cluster.application
        )));
    }
    let operator = args.trace.then(|| Operator::load(dir)).transpose()?;
    let group = connect(args, dir, &cluster, client, Meter::of_load())?;
    let traced = operator.as_ref().map(|operator| (operator, dir.as_path(), client));
    with_trace(args, group, cluster.n(), traced).await
}

/// Checks the payloads against the cluster's limits and connects the clients.
fn connect(
    args: &BenchArgs,
    dir: &Path,
    cluster: &Cluster,
    first: u32,
    meter: Meter,
) -> Result<Group> {
    for shape in &args.measure.payloads {
        shape.check(cluster)?;
    }
    Group::connect(dir, cluster, (first, args.clients.into()), meter)
}

/// Measures, then traces if `traced` gives an operator, a cluster folder and a client id.
async fn with_trace(
    args: &BenchArgs,
    group: Group,
    servers: usize,
    traced: Option<(&Operator, &Path, u32)>,
) -> Result<Vec<Element>> {
    let rows = with_floor(args, &group, servers).await?;
    group.report_liars().await;
    // A server that gets no requests replies on all of a client's connections. Keep only the traced
    // one.
    drop(group);
    let mut elements: Vec<Element> = rows.into_iter().map(Element::Row).collect();
    let Some((operator, dir, client)) = traced else { return Ok(elements) };
    let mut tracer = Tracer::connect(operator, dir, client)?;
    let count = args.measure.requests.min(MOST_TRACED);
    for shape in &args.measure.payloads {
        let trace = tracer.trace(*shape, args.warmup, count).await?;
        output::print(&format!("\n{}", trace.render()))?;
        elements.push(Element::Trace(trace));
    }
    Ok(elements)
}

async fn with_floor(args: &BenchArgs, group: &Group, servers: usize) -> Result<Vec<Row>> {
    let shapes = args.measure.payloads.iter().filter(|_| args.floor);
    let mut floors: Vec<Floor> = shapes.map(|shape| Floor::new(*shape, servers)).collect();
    for floor in &mut floors {
        floor.measure(args.measure.requests).await?;
    }
    let mut rows = measure_payloads(args, group).await?;
    for floor in &mut floors {
        floor.measure(args.measure.requests).await?;
    }
    let above = args.floor.then(|| compare(&rows, &floors));
    rows.extend(floors.iter().map(Floor::row));
    output::print(&render(&rows))?;
    above.map_or(Ok(()), |above| output::print(&above))?;
    Ok(rows)
}

async fn measure_payloads(args: &BenchArgs, group: &Group) -> Result<Vec<Row>> {
    let outstanding = usize::from(args.outstanding);
    let load = Load { requests: args.measure.requests, warmup: args.warmup, outstanding };
    let mut rows = Vec::new();
    for shape in &args.measure.payloads {
        let mut tally = Tally::new(*shape, group.len(), outstanding);
        group.measure(*shape, load, &mut tally).await?;
        rows.push(tally.row(CLUSTER));
    }
    Ok(rows)
}

fn compare(rows: &[Row], floors: &[Floor]) -> String {
    let each: Vec<String> = floors.iter().map(Floor::summary).collect();
    let ratio = |(row, floor): (&Row, &Floor)| {
        format!("{} {:.2}", row.payload, row.p50_us / floor.row().p50_us.max(0.1))
    };
    let ratios: Vec<String> = rows.iter().zip(floors).map(ratio).collect();
    format!(
        "floor (an unprocessed message through {HOPS} processes, with a request's channel types \
         and sizes), p50 before and after: {}\np50 as a multiple of the floor's: {}",
        each.join("; "),
        ratios.join(", ")
    )
}
