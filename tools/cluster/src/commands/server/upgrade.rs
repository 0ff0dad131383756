//! `difato server upgrade`: a package goes in, and every server runs it, one after the other. The
//! listed client machines follow. The cluster and all machines are checked before the first changes.
//!
//! The command keeps no record of its progress. A second run upgrades all servers again.

use std::path::PathBuf;

use anyhow::{Result, anyhow};
use clap::Args;
use cluster_folder::machines::Machines;
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use crate::commands::server::args::UpgradeArgs;
use crate::health::restarts::{self, await_serving};
use crate::health::{last_upgrade, level};
use crate::remote::client::Start;
use crate::remote::machines::Visit;
use crate::remote::package::Replacement;
use crate::remote::upgrade::Upgrade;
use crate::remote::{package, ssh};
use crate::session::Operator;
use crate::side_by_side::side_by_side;
use crate::{catch_up, health, output, session};

/// `difato server check-upgrade`.
#[derive(Args)]
pub struct CheckUpgradeArgs {
    /// The cluster's folder, with keys/operator.key.
    #[arg(long)]
    dir: PathBuf,
    /// The machine runs nothing yet, so the cluster need not answer.
    #[arg(long)]
    new_machine: bool,
}

/// Ansible asks this before it installs a package.
pub(super) fn check(args: &CheckUpgradeArgs) -> Result<()> {
    if args.new_machine { last_upgrade::check(&args.dir) } else { last_upgrade::confirm(&args.dir) }
}

pub(super) fn run(args: &UpgradeArgs) -> Result<()> {
    package::check(&args.package)?;
    last_upgrade::check(&args.dir)?;
    catch_up::try_compare(&args.dir);
    let (operator, runtime) = (Operator::load(&args.dir)?, session::runtime()?);
    let cluster = &operator.cluster;
    let mut reports = runtime
        .block_on(restarts::check(&operator))
        .map_err(|why| anyhow!("nothing was upgraded, because not all servers serve: {why}"))?;
    last_upgrade::confirm_by(&args.dir, cluster, &reports)?;
    ssh::check_sudo(&cluster.servers)?;
    let plans = side_by_side(&cluster.servers, |server| Upgrade::plan(server, &args.package));
    let plans = plans.into_iter().collect::<Result<Vec<_>>>()?;
    let machines = Machines::load(&Paths::new(&args.dir))?;
    let names: Vec<_> = machines.active().map(|machine| machine.name.as_str()).collect();
    let replacement = Replacement::check(&args.package, &names)?;
    for upgrade in plans {
        let name = ssh::name(upgrade.server);
        let stopped = |why: String| {
            anyhow!("the upgrade stopped at {name}: {why}; correct that, and run it again")
        };
        upgrade.run().map_err(|error| stopped(format!("{error:#}")))?;
        let id = ServerId(upgrade.server.id);
        let serving = await_serving(&operator, id, &reports, args.timeout);
        reports = runtime.block_on(serving).map_err(stopped)?;
        // A closed stdout must not end the upgrade halfway.
        let _ = output::print(&format!("Upgraded {name}. All servers serve."));
        if let Some(image) = &upgrade.image {
            let _ = output::print(&format!("Its virtual machine has booted {}.", image.display()));
        }
    }
    let visit = Visit {
        package: Some(&replacement),
        skips_files: true,
        restart: Some(Start::IfRunning),
        ..Visit::default()
    };
    let missed = visit.make(&args.dir, |_| true)?;
    if let Some(hint) = health::backups::not_applied(&args.dir, &reports) {
        output::eprint(&hint.to_string());
    }
    // Only the coordination service has a level that tells whether that command has run.
    if level::unfinished(&args.dir, &reports).is_some() || level::Level::of(&reports).is_none() {
        let finish = level::finish_command(&args.dir);
        let _ = output::print(&format!(
            "Once you are sure that you will not downgrade, run:\n  {finish}"
        ));
    }
    missed.check("all servers are upgraded, but the upgrade")
}
