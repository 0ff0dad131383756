//! `difato server upgrade`: a package goes in, and every server runs it, one after the other.
//!
//! The command keeps no record of its progress. A second run upgrades all servers again.

use anyhow::{Result, anyhow};
use cluster_folder::files::open_regular;
use cluster_folder::server_settings::with_wall_vm;
use protocol::messages::Status;
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use crate::commands::server::args::UpgradeArgs;
use crate::health::counters::Counters;
use crate::health::restarts::{await_serving, trouble};
use crate::health::{STATUS_TIMEOUT, level};
use crate::remote::{package, ssh};
use crate::session::Operator;
use crate::{health, output, remote, session};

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
        remote::server::upgrade(server, open_regular(&args.package)?)
            .map_err(|error| stopped(format!("{error:#}")))?;
        let serving = await_serving(&operator, ServerId(server.id), &reports, args.timeout);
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
    let is_older = |it: &Status| it.shares_keys() == Some(0);
    if level::unfinished(&args.dir, &reports).is_some() || reports.iter().flatten().any(is_older) {
        let finish = level::finish_command(&args.dir);
        let _ = output::print(&format!("Once you will not go back, run:\n  {finish}"));
    }
    Ok(())
}
