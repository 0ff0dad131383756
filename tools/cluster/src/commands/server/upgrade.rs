//! `difato server upgrade`: a package goes in, and every server runs it, one after the other.
//!
//! The command keeps no record of its progress. A second run upgrades all servers again.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use cluster_folder::files::open_regular;
use cluster_folder::server_settings::with_wall_vm;
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;
use tokio::time::sleep;

use crate::commands::server::args::UpgradeArgs;
use crate::health::{STATUS_TIMEOUT, StatusReport};
use crate::remote::{package, ssh};
use crate::session::Operator;
use crate::{health, output, remote, session};

/// How long all servers must serve before the next one restarts.
const STEADY: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

pub(super) fn run(args: &UpgradeArgs) -> Result<()> {
    package::check(&args.package)?;
    let (operator, runtime) = (Operator::load(&args.dir)?, session::runtime()?);
    let cluster = &operator.cluster;
    let (mut reports, _) = runtime.block_on(health::check(&operator, STATUS_TIMEOUT));
    if let Some(why) = trouble(cluster.f, &reports) {
        return Err(anyhow!("nothing was upgraded, because not all servers serve: {why}"));
    }
    ssh::check_sudo(&cluster.servers)?;
    let image = package::image_beside(&args.package);
    if let Ok(Some(settings)) = with_wall_vm(&Paths::new(&args.dir)) {
        for server in &cluster.servers {
            package::provide_vm(server, &settings, Some(&args.package))?;
        }
    }
    for server in &cluster.servers {
        let name = ssh::name(server);
        let stopped = |why: String| {
            anyhow!("the upgrade stopped at {name}: {why}; correct that, and run it again")
        };
        // A liar cannot raise this above what a correct server has.
        let mut delivered = Vec::from_iter(reports.iter().flatten().map(|it| it.delivered.0));
        delivered.sort_unstable();
        let (id, delivered) = (ServerId(server.id), delivered[cluster.f]);
        remote::server::upgrade(server, open_regular(&args.package)?)
            .map_err(|error| stopped(format!("{error:#}")))?;
        let serving = await_serving(&operator, id, delivered, args.timeout);
        reports = runtime.block_on(serving).map_err(stopped)?;
        // A closed stdout must not end the upgrade halfway.
        let _ = output::print(&format!("Upgraded {name}. All servers serve."));
        if let Some(image) = &image
            && package::has_vm(server)?
        {
            package::install_vm(server, image).map_err(|error| stopped(format!("{error:#}")))?;
            let _ = output::print(&format!("Its next virtual machine boots {}.", image.display()));
        }
    }
    Ok(())
}

/// Why no server may be stopped now.
fn trouble(f: usize, reports: &[StatusReport]) -> Option<String> {
    let away = health::not_serving(reports).into_iter().next().map(|problem| problem.why);
    away.or_else(|| health::can_order(f, reports).err().map(|why| why.to_string()))
}

/// Waits until all servers serve, and server `id` has delivered as much as before its restart.
async fn await_serving(
    operator: &Operator,
    id: ServerId,
    delivered: u64,
    patience: Duration,
) -> Result<Vec<StatusReport>, String> {
    let (began, mut since) = (Instant::now(), None);
    loop {
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let lags = reports[id.index()].as_ref().is_ok_and(|it| it.delivered.0 < delivered);
        let lags = lags.then(|| format!("server {id} has not caught up"));
        match trouble(operator.cluster.f, &reports).or(lags) {
            None if since.get_or_insert_with(Instant::now).elapsed() >= STEADY => {
                return Ok(reports);
            }
            None => {}
            Some(why) if began.elapsed() > patience => {
                return Err(format!("after {}, {why}", humantime::format_duration(patience)));
            }
            Some(_) => since = None,
        }
        sleep(LOOK_EVERY).await;
    }
}
