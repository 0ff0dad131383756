//! `bench load`: measures each payload on a temporary or a running cluster, prints tables, and
//! returns the rows and traces.

mod service;

use std::path::Path;

use anyhow::Result;
use cluster_tools::error::bad_input;
use cluster_tools::init::args::ApplicationName;
use cluster_tools::load::cpu::Meter;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Exchange;
use cluster_tools::load::rows::{Row, render};
use cluster_tools::load::tally::{CLUSTER, Tally};
use cluster_tools::output;
use cluster_tools::session::Operator;
use cluster_tools::temp_cluster::TempCluster;
use shared_registers::cluster::{Cluster, Durability, Paths};

use self::service::Values;
use crate::args::LoadArgs;
use crate::floor::Floor;
use crate::hops::HOPS;
use crate::trace::{MOST_TRACED, Tracer};
use crate::{Element, caption};

pub(crate) async fn measure(args: &LoadArgs) -> Result<Vec<Element>> {
    let Some(dir) = &args.dir else {
        let spec = args.cluster.spec(args.clients.into(), Durability::Process);
        let cluster = TempCluster::start(&spec).await?;
        let config = &cluster.operator.cluster;
        let group = connect(args, cluster.dir(), config, 0, Meter::of(&cluster))?;
        let traced = args.trace.then_some((&cluster.operator, cluster.dir(), 0));
        let elements = with_trace(args, group, config.n(), traced).await?;
        output::print(&caption::of_temporary(&cluster).join(" "))?;
        cluster.close()?;
        return Ok(elements);
    };
    let paths = Paths::new(dir);
    let cluster = Cluster::load(&paths);
    if let Ok(cluster) = &cluster
        && cluster.application.eq_ignore_ascii_case(coordination::NAME)
    {
        return measure_service(args, dir, cluster).await;
    }
    let Some(client) = args.client else {
        return Err(bad_input(
            "--dir needs --client C, the client id to send as (with --clients, the first id)",
        ));
    };
    let cluster = cluster?;
    if cluster.application != ApplicationName::EchoSized.name() {
        return Err(bad_input(format!(
            "{} sets application = \"{}\"; run the benchmark on a cluster with \"echo-sized\" \
             or \"coordination\"",
            paths.cluster_toml().display(),
            cluster.application
        )));
    }
    let operator = args.trace.then(|| Operator::load(dir)).transpose()?;
    let group = connect(args, dir, &cluster, client, Meter::of_load())?;
    let traced = operator.as_ref().map(|operator| (operator, dir.as_path(), client));
    let elements = with_trace(args, group, cluster.n(), traced).await?;
    output::print(&caption::of_running(dir, &cluster).await.lines.join(" "))?;
    Ok(elements)
}

async fn measure_service(args: &LoadArgs, dir: &Path, cluster: &Cluster) -> Result<Vec<Element>> {
    if args.trace {
        return Err(bad_input("--trace needs a cluster whose application is echo-sized"));
    }
    let values = Values::connect(dir, args.client).await?;
    let measure = async {
        let group = connect(args, dir, cluster, values.client_id(), Meter::of_load())?;
        let count = args.warmup.saturating_add(args.measure.requests);
        let exchanges = values.exchanges(&args.measure.payloads, count).await?;
        let rows = with_floor(args, &group, &exchanges, cluster.n()).await?;
        group.report_liars().await;
        anyhow::Ok(rows)
    };
    let (rows, removed) = (measure.await, values.remove().await);
    let rows = rows.and_then(|rows| removed.map(|()| rows))?;
    output::print(&caption::of_running(dir, cluster).await.lines.join(" "))?;
    output::print("No entry and no lease is left.")?;
    Ok(rows.into_iter().map(Element::Row).collect())
}

/// Checks the payloads against the cluster's limits and connects the clients.
fn connect(
    args: &LoadArgs,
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
    args: &LoadArgs,
    group: Group,
    servers: usize,
    traced: Option<(&Operator, &Path, u32)>,
) -> Result<Vec<Element>> {
    let exchanges = Vec::from_iter(args.measure.payloads.iter().copied().map(Exchange::echo));
    let rows = with_floor(args, &group, &exchanges, servers).await?;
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

async fn with_floor(
    args: &LoadArgs,
    group: &Group,
    exchanges: &[Exchange],
    servers: usize,
) -> Result<Vec<Row>> {
    let shapes = args.measure.payloads.iter().filter(|_| args.floor);
    let mut floors: Vec<Floor> = shapes.map(|shape| Floor::new(*shape, servers)).collect();
    for floor in &mut floors {
        floor.measure(args.measure.requests).await?;
    }
    let mut rows = measure_payloads(args, group, exchanges).await?;
    for floor in &mut floors {
        floor.measure(args.measure.requests).await?;
    }
    let above = args.floor.then(|| compare(&rows, &floors));
    rows.extend(floors.iter().map(Floor::row));
    output::print(&render(&rows))?;
    above.map_or(Ok(()), |above| output::print(&above))?;
    Ok(rows)
}

async fn measure_payloads(
    args: &LoadArgs,
    group: &Group,
    exchanges: &[Exchange],
) -> Result<Vec<Row>> {
    let outstanding = usize::from(args.outstanding);
    let load = Load { requests: args.measure.requests, warmup: args.warmup, outstanding };
    let mut rows = Vec::new();
    for exchange in exchanges {
        let mut tally = Tally::new(exchange.shape, group.len(), outstanding);
        group.measure_exchange(exchange, load, &mut tally).await?;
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
