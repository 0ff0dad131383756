//! `difato server upgrade`: a package goes in, and every server runs it, one after the other. The
//! listed client machines follow.
//!
//! The command keeps no record of its progress. A second run upgrades all servers again.

use anyhow::{Context, Result, anyhow};
use cluster_folder::{Folder, one_sync};
use protocol::messages::Status;
use shared_registers::ids::ServerId;

use crate::commands::server::args::UpgradeArgs;
use crate::health::counters::Counters;
use crate::health::level;
use crate::health::restarts::{self, await_serving};
use crate::remote::client::Start;
use crate::remote::machines::Visit;
use crate::remote::upgrade::Upgrade;
use crate::remote::{package, ssh};
use crate::session::Operator;
use crate::side_by_side::side_by_side;
use crate::{catch_up, health, output, session};

pub(super) fn run(args: &UpgradeArgs) -> Result<()> {
    package::check(&args.package)?;
    catch_up::try_compare(&args.dir);
    let (operator, runtime) = (Operator::load(&args.dir)?, session::runtime()?);
    let cluster = &operator.cluster;
    let mut reports = runtime
        .block_on(restarts::check(&operator))
        .map_err(|why| anyhow!("nothing was upgraded, because not all servers serve: {why}"))?;
    ssh::check_sudo(&cluster.servers)?;
    let plans = side_by_side(&cluster.servers, |server| Upgrade::plan(server, &args.package));
    for upgrade in plans.into_iter().collect::<Result<Vec<_>>>().context("nothing was upgraded")? {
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
        package: Some(&args.package),
        skips_files: true,
        restart: Some(Start::IfRunning),
        ..Visit::default()
    };
    let missed = visit.make(&args.dir, |_| true)?;
    if let Some(hint) = health::backups::not_applied(&args.dir, &reports) {
        output::eprint(&hint.to_string());
    }
    let is_older = |it: &Status| it.shares_keys() == Some(0);
    let lacks_one_sync = Folder::open(&args.dir).is_ok_and(|folder| {
        one_sync::saves_syncs(&folder.cluster) && !one_sync::is_allowed(&folder.paths)
    });
    if level::unfinished(&args.dir, &reports).is_some()
        || reports.iter().flatten().any(is_older)
        || lacks_one_sync
    {
        let finish = level::finish_command(&args.dir);
        let _ = output::print(&format!(
            "Once you are sure that you will not downgrade, run:\n  {finish}"
        ));
    }
    missed.check("all servers are upgraded, but the upgrade")
}
