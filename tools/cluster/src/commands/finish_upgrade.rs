//! `difato cluster finish-upgrade`: a cluster whose servers are all upgraded goes in. It comes out
//! at the highest level (U11, U19), and with all that a new cluster has.
//!
//! The command keeps no record of its progress. Each run asks the servers what is left.

pub mod args;
mod checkpoint;
pub(super) mod files;
mod one_sync;
mod plan;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use client::ClientConfig;
use cluster_folder::Folder;
use coordination::level::LEVEL;
use coordination_client::Coordination;
use protocol::messages::Status;
use shared_registers::cluster::{Durability, ServerAddresses};
use shared_registers::ids::ServerId;
use tokio::time::{sleep, timeout};

use self::args::FinishUpgradeArgs;
use self::plan::Plan;
use crate::catch_up::{self, confirming};
use crate::commands::members::keys::args::ExpireArgs;
use crate::commands::members::{keys, sharing};
use crate::health::counters::Counters;
use crate::health::legacy::fixed_keys;
use crate::health::{STATUS_TIMEOUT, large_limits, level, operator_folder, readiness, restarts};
use crate::question::confirm;
use crate::remote::ssh;
use crate::session::Operator;
use crate::units::mebibytes;
use crate::{output, remote, session};

/// How long servers may take to notice that a client has left its fixed keys.
const NOTICE_PATIENCE: Duration = Duration::from_secs(5);
/// How long hosts with slow disks may take to agree on marked records.
const MARKS_PATIENCE: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Runs `difato cluster finish-upgrade`.
pub fn run(args: &FinishUpgradeArgs) -> Result<()> {
    let (dir, runtime) = (&args.dir, session::runtime()?);
    catch_up::compare(dir)?;
    let (folder, operator) = (Folder::open(dir)?, Operator::load(dir)?);
    ClientConfig::load(dir, 0)?;
    runtime.block_on(readiness::all_have_switched(&operator, dir, is_upgraded))?;
    let mut plan =
        Plan::new(args, &folder, &runtime.block_on(operator.query_status(STATUS_TIMEOUT)))?;
    if !confirming::is_confirmed(dir) && catch_up::compare_with_hosts(dir)?.hosts_keep_catalog {
        plan.inventory = confirming::question(dir)?;
    }
    if !plan.restarts.is_empty() || !plan.inventory.is_empty() {
        folder.check_owner()?;
    }
    if let Some(text) = plan.describe() {
        output::print(&text)?;
        if !args.yes {
            confirm()?;
        }
    }
    if !plan.inventory.is_empty() {
        confirming::confirm(dir);
        catch_up::publish(dir)?;
    }
    if !plan.settings.is_empty() || plan.one_sync.is_lacking_here {
        files::complete(dir, plan.one_sync.is_lacking_here)?;
    }
    if files::has_low_payload(&folder.cluster) {
        say("Clients need the new cluster.toml only for replies of over 2 MiB.");
    }
    restart(args, &plan.restarts, plan.one_sync.is_wanted)?;
    if plan.share_keys {
        sharing::run(dir)?;
    }
    if let Some(capacity) = capacity_after_restarts(args, &plan)? {
        runtime.block_on(raise_level(&operator, dir, capacity))?;
    }
    // An earlier run may have ended right after the raise.
    if !plan.is_blocked && folder.cluster.application == coordination::NAME {
        runtime.block_on(checkpoint::shut_out_earlier_releases(&operator, dir, args.timeout))?;
        say(&format!("A stable checkpoint has level {LEVEL}."));
        plan.left.extend(runtime.block_on(await_marks(&operator, args.timeout)));
    }
    if plan.one_sync.is_wanted {
        match runtime.block_on(check_one_sync(&operator, args.timeout)) {
            Some(left) => plan.left.push(left),
            None => say("The hosts have switched to marked records, which save syncs."),
        }
    }
    if plan.expire_keys {
        expire_keys(args, &folder)?;
    } else if plan.one_sync.is_lacking_here {
        // A restore takes the new file from the saved keys.
        operator_folder::remind(dir);
    }
    if !plan.is_blocked {
        let end = if plan.left.is_empty() { "." } else { ", except for the following." };
        say(&format!("The upgrade is finished{end}"));
    }
    plan.left.iter().for_each(|text| say(text));
    if plan.is_blocked {
        bail!("the upgrade is unfinished; after the restart, run this command again");
    }
    Ok(())
}

/// A server that has restarted may have got a wall, and with it lower limits.
fn capacity_after_restarts(args: &FinishUpgradeArgs, first: &Plan) -> Result<Option<u64>> {
    if first.restarts.is_empty() || first.capacity.is_none() {
        return Ok(first.capacity);
    }
    let reports =
        session::runtime()?.block_on(Operator::load(&args.dir)?.query_status(STATUS_TIMEOUT));
    let now = Plan::new(args, &Folder::open(&args.dir)?, &reports)?;
    if now.capacity.is_none() || now.capacity >= first.capacity {
        return Ok(first.capacity);
    }
    say(&format!("The servers now have lower limits. {}", now.describe().unwrap_or_default()));
    if !args.yes {
        confirm()?;
    }
    Ok(now.capacity)
}

/// A closed stdout must not end the command halfway.
fn say(line: &str) {
    let _ = output::print(line);
}

/// See [`readiness::all_have_switched`].
fn is_upgraded(status: &Status) -> Result<bool, String> {
    let is_older = status.shares_keys().is_none()
        || status.host_max_payload_bytes() == Some(0)
        || level::known_by(status).is_some_and(|known| known < LEVEL.into());
    match is_older {
        _ if !status.host_up => Err("has no host agent; start".to_owned()),
        _ if status.catching_up.is_some() => Err("is catching up; wait for".to_owned()),
        true => Err("runs an earlier release; upgrade".to_owned()),
        false => Ok(true),
    }
}

/// Completes the settings of one server at a time, and restarts it while all others serve.
fn restart(args: &FinishUpgradeArgs, servers: &[ServerAddresses], one_sync: bool) -> Result<()> {
    let (operator, runtime) = (Operator::load(&args.dir)?, session::runtime()?);
    for server in servers {
        let name = ssh::name(server);
        let stopped =
            |why: String| anyhow!("stopped at {name}: {why}; correct that, and run this again");
        let before = runtime.block_on(restarts::check(&operator)).map_err(stopped)?;
        remote::server::complete_settings(server, one_sync)
            .map_err(|why| stopped(format!("{why:#}")))?;
        let serving =
            restarts::await_serving(&operator, ServerId(server.id), &before, args.timeout);
        runtime.block_on(serving).map_err(stopped)?;
        say(&format!("Restarted {name}. All servers serve."));
    }
    Ok(())
}

async fn raise_level(operator: &Operator, dir: &Path, capacity: u64) -> Result<()> {
    // The question and the restarts may have taken long.
    let is_ready = |status: &Status| is_upgraded(status).and(large_limits::has_switched(status));
    readiness::all_have_switched(operator, dir, is_ready).await?;
    let service = Coordination::connect(dir, Some(0))?;
    let raised = service.raise_level(LEVEL, capacity).await;
    let now = raised.context("the level may not be raised; run this again")?;
    service.close().await;
    say(&format!("The level is {}, and the capacity {}.", now.level, mebibytes(now.capacity)));
    Ok(())
}

/// Y9: the hosts switch by themselves, unless one is of an earlier release. Returns what is left.
async fn await_marks(operator: &Operator, patience: Duration) -> Option<String> {
    let f = operator.cluster.f;
    if f == 0 || operator.cluster.limits.durability != Durability::Disk {
        return None;
    }
    let have_switched = async || {
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        reports.iter().flatten().filter(|it| it.host_marks_votes() == Some(1)).count() > f
    };
    let switched = async {
        while !have_switched().await {
            sleep(LOOK_EVERY).await;
        }
    };
    timeout(patience.min(MARKS_PATIENCE), switched).await.err().map(|_| {
        "Writes take fewer syncs as soon as all host agents run this release and reach each other."
            .to_owned()
    })
}

/// Y9: returns what is left, unless the hosts of a `log` or a `kv` have begun to mark.
async fn check_one_sync(operator: &Operator, patience: Duration) -> Option<String> {
    let reports = operator.query_status(STATUS_TIMEOUT).await;
    if reports.iter().flatten().any(one_sync::lacks_file) {
        return Some(format!(
            "Not all servers have started with the file {}. After the restarts, run this command \
             again to check that.",
            cluster_folder::one_sync::FILE
        ));
    }
    await_marks(operator, patience).await
}

/// Refuses while a server names a client that uses fixed keys.
fn expire_keys(args: &FinishUpgradeArgs, folder: &Folder) -> Result<()> {
    let dir = &args.dir;
    keys::legacy::prepare(dir, None)?;
    let operator = Operator::load(dir)?;
    session::runtime()?.block_on(async {
        // The steps before have used the fixed keys of client 0. Its last connection counts.
        let _client = session::connect(dir, 0)?;
        let noticed = async {
            while fixed_keys::clients(&operator.query_status(STATUS_TIMEOUT).await).is_some() {
                sleep(LOOK_EVERY).await;
            }
        };
        let _ = timeout(NOTICE_PATIENCE, noticed).await;
        anyhow::Ok(())
    })?;
    let ssh = !ServerId::all(folder.cluster.n()).all(|id| Folder::host_runs(&folder.paths, id));
    let expiry = ExpireArgs { dir: dir.clone(), ssh, force: false, admin_key: None };
    keys::legacy::expire(&expiry)?;
    // Guests read the admin key at their start, and `cluster change` needs that.
    if ssh {
        restart(args, &folder.cluster.servers, false).context("the fixed keys have ended, but you must restart the remaining servers yourself, one at a time")?;
    }
    operator_folder::remind(dir);
    keys::legacy::check_expiry(&expiry)
}
