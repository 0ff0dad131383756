//! `difato bench --coordination`: measures the coordination service on temporary clusters. The
//! command's arguments go in. Tables are printed, and their rows come out.

mod entries;
mod native;
pub(crate) mod workloads;

use std::time::Duration;

use anyhow::Result;
use cluster_tools::output;
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, TempCluster};
// For `workloads`.
use protocol::percentile;
use shared_registers::cluster::{ClientAuth, Durability};
use tokio::task::LocalSet;

use self::workloads::Plan;
use self::workloads::timing::Report;
use crate::args::BenchArgs;

/// Runs the workloads, or compares the sizes of `--entries`.
pub(super) async fn measure(args: &BenchArgs) -> Result<Vec<Report>> {
    let wanted = &args.service;
    let time = Duration::from_millis(wanted.time_ms);
    let spec = |clients| Spec {
        application: coordination::NAME,
        durability: args.durability.map_or(Durability::Disk, Durability::from),
        client_auth: args.client_auth.map_or(ClientAuth::Mac, ClientAuth::from),
        spin_us: args.spin_us.unwrap_or(0),
        ..Spec::new(usize::from(args.f.unwrap_or(1)), clients)
    };
    let run = async {
        if !wanted.entries.is_empty() {
            return entries::measure(&spec(entries::CLIENTS), &wanted.entries, time).await;
        }
        let plan =
            Plan { workloads: wanted.workloads.clone(), time, waiters: wanted.waiters.into() };
        let own = TempCluster::start(&spec(plan.clients() as u32)).await?;
        if wanted.pin {
            super::pinning::pin_servers(&own)?;
        }
        let reports = workloads::measure(&own, &plan).await?;
        own.close().map(|()| reports)
    };
    let reports = LocalSet::new().run_until(run).await?;
    output::print(&render(&reports))?;
    Ok(reports)
}

/// One table for each run of reports that have the same figures.
fn render(reports: &[Report]) -> String {
    let header = |report: &Report| -> Vec<String> {
        let names = report.figures.iter().map(|(name, _)| name.replace('_', " "));
        ["workload".to_owned()].into_iter().chain(names).collect()
    };
    let line = |report: &Report| -> Vec<String> {
        let values = report.figures.iter().map(|(_, value)| {
            let decimals = usize::from(*value < 100.0 && value.fract() != 0.0);
            format!("{value:.decimals$}")
        });
        [report.workload.clone()].into_iter().chain(values).collect()
    };
    let table = |alike: &[Report]| {
        columns(&[header(&alike[0])].into_iter().chain(alike.iter().map(line)).collect::<Vec<_>>())
    };
    reports.chunk_by(|a, b| header(a) == header(b)).map(table).collect::<Vec<_>>().join("\n\n")
}
