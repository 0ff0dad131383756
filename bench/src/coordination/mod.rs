//! `bench coordination` and `bench entries`: measure the coordination service on a running or
//! on temporary clusters. The arguments go in. Tables are printed, and their rows come out.

pub(crate) mod encrypted;
mod entries;
mod full;
mod ledger;
mod native;
pub(crate) mod workloads;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster_tools::error::bad_input;
use cluster_tools::output;
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use shared_registers::cluster::Durability;
use tokio::task::LocalSet;

use self::encrypted::EncryptionCost;
use self::native::Running;
use self::workloads::Plan;
use self::workloads::timing::Report;
use crate::args::{EncryptedArgs, ServiceOptions, WorkloadTime, Workloads};
// For `workloads`.
use crate::distribution;

/// Runs the workloads on the cluster in `dir`, or on a temporary one.
pub(super) async fn measure_workloads(
    dir: Option<&Path>,
    wanted: &Workloads,
    options: &ServiceOptions,
) -> Result<Vec<Report>> {
    let time = Duration::from_millis(options.time.time_ms);
    let plan = Plan { workloads: wanted.names.clone(), time, waiters: wanted.waiters.into() };
    if let Some(dir) = dir {
        if wanted.names.iter().any(|name| name == "idle") {
            return Err(bad_input("the workload idle needs a temporary cluster; leave out --dir"));
        }
        return run_and_print(workloads::measure(&Running(dir), &plan)).await;
    }
    run_and_print(async {
        let cluster = TempCluster::start(&spec(options, plan.clients() as u32)).await?;
        if wanted.pin {
            super::pinning::pin_servers(&cluster)?;
        }
        let reports = workloads::measure(&cluster, &plan).await?;
        cluster.close().map(|()| reports)
    })
    .await
}

/// Compares clusters with these numbers of entries.
pub(super) async fn measure_entries(
    sizes: &[u32],
    options: &ServiceOptions,
) -> Result<Vec<Report>> {
    let time = Duration::from_millis(options.time.time_ms);
    run_and_print(entries::measure(&spec(options, entries::CLIENTS), sizes, time)).await
}

/// Compares clusters at their capacity with an empty one.
pub(super) async fn measure_full(options: &ServiceOptions) -> Result<Vec<Report>> {
    run_and_print(full::measure(&spec(options, 1), Duration::from_millis(options.time.time_ms)))
        .await
}

/// Compares an encrypted space with a plain one.
pub(super) async fn measure_encrypted(args: &EncryptedArgs) -> Result<Vec<EncryptionCost>> {
    let spec = spec(&args.service, 1);
    let time = Duration::from_millis(args.service.time.time_ms);
    let work = encrypted::measure(&spec, args.rounds, time, args.list_mib << 20);
    let costs = LocalSet::new().run_until(work).await?;
    output::print(&encrypted::render(&costs))?;
    Ok(costs)
}

/// Compares a running ledger with a running service.
pub(super) async fn measure_ledger(
    folders: (&Path, &Path),
    rounds: u16,
    time: &WorkloadTime,
) -> Result<Vec<Report>> {
    run_and_print(ledger::measure(folders, rounds, Duration::from_millis(time.time_ms))).await
}

fn spec(options: &ServiceOptions, clients: u32) -> Spec {
    Spec { application: coordination::NAME, ..options.cluster.spec(clients, Durability::Disk) }
}

async fn run_and_print(work: impl Future<Output = Result<Vec<Report>>>) -> Result<Vec<Report>> {
    let reports = LocalSet::new().run_until(work).await?;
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
