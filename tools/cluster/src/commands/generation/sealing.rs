//! `difato cluster seal`: ends the present generation (G3), waits for the next, and moves the
//! operator's folder to it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use client::admin::query_server;
use client::{Client, ClientConfig, Fallback};
use cluster_folder::Folder;
use cluster_folder::admin::{Admin, plan_path};
use cluster_folder::plan_file::PlanFile;
use coordination::level::LEVEL;
use protocol::generation::{Origin, fingerprint, seal, serves};
use shared_registers::cluster::names;
use shared_registers::ids::{ClientId, ServerId};
use tokio::time::sleep;

use super::args::SealArgs;
use super::{capacity, checkpoint, lost_folder};
use crate::error::bad_input;
use crate::health::counters::Counters;
use crate::health::level;
use crate::health::{STATUS_TIMEOUT, StatusReport, is_verified, operator_folder, revived_keys};
use crate::local::finishing;
use crate::remote::{machines, next_steps, ssh};
use crate::session::Operator;
use crate::{health, output, session};

/// How long a new server may take from its start to its first answer.
const START_PATIENCE: Duration = Duration::from_secs(30);
/// The same if it must boot a virtual machine.
const BOOT_PATIENCE: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Runs `difato cluster seal`.
pub fn run(args: &SealArgs) -> Result<()> {
    let saved = args.keys.read()?;
    let admin = Admin::open(&args.dir, saved.as_ref())?;
    Folder::become_owner(&args.dir)?;
    let file = read_plan(&admin)?;
    let new = Operator::of_client_0(&file.new, &admin.client_0)?;
    if file.needs_seal() && serving(&query(&new)?) <= file.new.f {
        match send_seal(&admin, &file, args.timeout, || Ok(())) {
            Ok(()) => output::print("Sealed. The cluster orders nothing until its hosts switch.")?,
            // The hosts may be switching after an earlier run's seal.
            Err(why) if file.seal_sent => {
                await_servers(&new, file.new.f + 1, args.timeout).map_err(|_| why)?
            }
            Err(why) => return Err(why),
        }
    }
    await_servers(&new, file.new.f + 1, args.timeout).map_err(|why| {
        anyhow!("{why}; run `difato server switch` on each host, and then this command again")
    })?;
    Folder::lock(admin.paths.dir())?.adopt(&file)?;
    lost_folder::update_saved_keys(&Folder::lock(&args.dir)?, saved.as_ref());
    finish_and_fit(&admin, &file, args.timeout)?;
    operator_folder::remind(&args.dir);
    revived_keys::remind(&args.dir);
    output::print(&format!(
        "The cluster serves with its new host keys. {}\nWhen `difato status` shows all servers, \
         run `difato server finish` on each host, and delete plan.* everywhere.",
        next_steps(&args.dir, &file)
    ))?;
    let restores = matches!(file.plan().origin, Origin::Backup(_));
    let advice = machines::after_restore(&args.dir).filter(|_| restores);
    advice.map_or(Ok(()), |text| output::print(&text))
}

/// Makes the generation that the folder has just adopted ready for its clients. `admin` is the
/// folder as the command found it.
pub(super) fn finish_and_fit(admin: &Admin, file: &PlanFile, patience: Duration) -> Result<()> {
    if !file.needs_seal() {
        finish_upgrade(admin, file, patience).with_context(|| {
            let finish = level::finish_command(admin.paths.dir());
            format!("the servers have started, but clients need `{finish}`, which has failed")
        })?;
    }
    capacity::fit(admin, file)
}

/// A backup, or a folder that has never run, may have the rules of an earlier release. No front end
/// starts with the oldest of those. The state is new to these hosts, so there is nothing to ask the
/// operator. Only a host of the previous release keeps the cluster at that release's level.
fn finish_upgrade(admin: &Admin, file: &PlanFile, patience: Duration) -> Result<()> {
    let (dir, new) = (admin.paths.dir(), Operator::of_client_0(&file.new, &admin.client_0)?);
    let reports = query(&new)?;
    // No report shows whether an earlier run has ended between the raise and its checkpoint (U19).
    let began_lower = file.first_settings().is_none_or(|first| first.level < LEVEL);
    let may_be_halfway = admin.cluster.id() == file.new.id()
        && began_lower
        && level::Level::of(&reports).is_some()
        && level::is_known_to_all(&reports);
    // Unless `f + 1` servers report no switch as lacking, the rest must be heard too.
    if !may_be_halfway && finishing::is_done(&reports) {
        return Ok(());
    }
    await_servers(&new, file.new.n(), patience)?;
    if !may_be_halfway && finishing::is_done(&query(&new)?) {
        return Ok(());
    }
    let _ = output::print("Finishing the upgrade, because the state is from an earlier release.");
    session::runtime()?.block_on(async {
        let plan = finishing::Plan::new(&new, dir, None).await?;
        plan.warnings.iter().for_each(|warning| output::eprint(warning));
        finishing::carry_out(&plan, &new, dir, patience, &[]).await
    })
}

pub(super) fn next_steps(dir: &Path, file: &PlanFile) -> String {
    let watchers = "An exporter or a dashboard in another folder needs the new cluster.toml and \
                    keys/operator.key.";
    match file.plan().origin {
        Origin::Seal { .. } => format!("Running clients follow.\n{watchers}"),
        Origin::Nothing => {
            format!(
                "Next, save the keys and connect the clients.\n{}",
                next_steps::after_set_up(dir, &file.new)
            )
        }
        Origin::Backup(_) if machines::are_listed(dir).unwrap_or(false) => format!(
            "Machines from `client setup` or a take-over need no export.\n\
             If a machine got its key by hand, its programs cannot connect until you export that \
             client's id again, and restart them. For example:\n  {}\n{watchers}",
            next_steps::export_client(dir, &file.new)
        ),
        Origin::Backup(_) => format!(
            "Give every client the new cluster.toml, with its own id, and restart it:\n  \
             {}\n{watchers}",
            next_steps::export_client(dir, &file.new)
        ),
    }
}

/// The folder's plan, if it is for the folder's generation or has led to it.
pub(super) fn read_plan(admin: &Admin) -> Result<PlanFile> {
    let (path, id) = (plan_path(&admin.paths), admin.cluster.id());
    if !path.exists() {
        let path = path.display();
        return Err(bad_input(format!("there is no {path}; run `difato cluster plan` first")));
    }
    let file = PlanFile::read(&path)?;
    let fits = !file.needs_seal() || [file.old.id(), file.new.id()].contains(&id);
    if !fits || !file.signed.is_signed_by(&admin.key.public()) {
        let path = path.display();
        return Err(bad_input(format!("{path} is old or for another cluster; delete it")));
    }
    Ok(file)
}

pub(super) fn query(operator: &Operator) -> Result<Vec<StatusReport>> {
    Ok(session::runtime()?.block_on(operator.query_status(STATUS_TIMEOUT)))
}

fn serving(reports: &[StatusReport]) -> usize {
    let has_state = |report: &StatusReport| report.as_ref().is_ok_and(serves);
    let away = health::not_serving(reports);
    let is_away = |id| away.iter().any(|problem| problem.server.index() == id);
    reports.iter().enumerate().filter(|(id, it)| has_state(it) && !is_away(*id)).count()
}

/// Whether `f + 1` servers are sealed for the generation with this fingerprint. 0 is for none.
fn is_sealed_for(operator: &Operator, next: u64) -> Result<bool> {
    let reports = query(operator)?;
    let current = reports.iter().flatten().filter(|it| it.catching_up.is_none());
    Ok(current.filter(|it| it.sealed_for() == Some(next)).count() > operator.cluster.f)
}

/// Fails if the folder has a plan that may be under way, so that no other may take its place. A
/// `restore` does not depend on the seal.
pub(super) fn check_replaceable(admin: &Admin, restore: bool) -> Result<()> {
    if restore || !plan_path(&admin.paths).exists() {
        return Ok(());
    }
    let file = read_plan(admin)?;
    let is_open = file.needs_seal() && file.new.id() != admin.cluster.id();
    if !is_open
        || (!file.seal_sent
            && is_sealed_for(&Operator::of_client_0(&file.old, &admin.client_0)?, 0)?)
    {
        return Ok(());
    }
    Err(bad_input(format!(
        "the cluster may be sealed for {}; finish that change first, with `difato cluster change` \
         without --machines, --guest and settings, or with `difato cluster seal`",
        plan_path(&admin.paths).display()
    )))
}

/// Fails unless the present generation can order the seal, and all its guests will obey it.
pub(super) fn check_sealable(admin: &Admin, file: &PlanFile) -> Result<()> {
    let operator = Operator::of_client_0(&file.old, &admin.client_0)?;
    let (reports, orders) = session::runtime()?.block_on(health::check(&operator, STATUS_TIMEOUT));
    orders.map_err(|why| anyhow!("the cluster cannot order: {why}"))?;
    let key = fingerprint(admin.key.public().bytes());
    for (server, report) in file.old.servers.iter().zip(&reports) {
        // A guest that catches up does not report its key yet.
        let known = report.as_ref().ok().filter(|it| is_verified(it) && it.catching_up.is_none());
        // A server that is dead or unplugged counts as faulty. Its replacement may have its address.
        if known.is_some_and(|status| status.admin_key() != Some(key)) {
            bail!(
                "{} does not have this admin key; finish `difato cluster replace-keys`, or give \
                 that server's folder the key with `difato migrate --admin-key`",
                ssh::name(server)
            );
        }
    }
    Ok(())
}

/// Makes a checkpoint before any host sees the plan, so that a cluster which cannot be sealed is
/// refused early. The hosts also need its snapshot to try a new program (J6), because the first
/// snapshot of a generation was written by the program before.
pub(super) fn checkpoint_before_plan(
    admin: &Admin,
    file: &PlanFile,
    patience: Duration,
) -> Result<()> {
    checkpoint::make(admin, &file.old, patience)
}

/// Waits until each server that is new proves its key. The next generation cannot start without it.
fn await_new_servers(admin: &Admin, file: &PlanFile, patience: Duration) -> Result<()> {
    let (new, runtime, began) =
        (Operator::of_client_0(&file.new, &admin.client_0)?, session::runtime()?, Instant::now());
    for server in file.new.servers.iter().filter(|server| !file.stays(server)) {
        loop {
            let query = query_server(&file.new, new.keys(), ServerId(server.id), STATUS_TIMEOUT);
            let why = match runtime.block_on(query) {
                Ok(status) if is_verified(&status) => break,
                Ok(_) => "its host agent is not running".to_owned(),
                Err(error) => error.to_string(),
            };
            if began.elapsed() > patience {
                bail!(
                    "nothing was sealed, because the new {} does not answer: {why}; check that it \
                     has switched and runs, and that this machine may connect to {}",
                    ssh::name(server),
                    names::to_text(&server.payload)
                );
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }
    Ok(())
}

/// Orders the seal, unless that is done. The steps before the seal can take long, so `check_hosts`
/// is asked last whether the hosts still wait for it.
pub(super) fn send_seal(
    admin: &Admin,
    file: &PlanFile,
    patience: Duration,
    check_hosts: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let (old, next) = (&file.old, file.new.id());
    let operator = Operator::of_client_0(old, &admin.client_0)?;
    let is_sealed = || is_sealed_for(&operator, fingerprint(&next.0));
    if is_sealed()? {
        return Ok(());
    }
    check_sealable(admin, file)?;
    if !file.seal_sent {
        let must_boot = file.attachment.server_settings.is_some();
        let longest = if must_boot { BOOT_PATIENCE } else { START_PATIENCE };
        await_new_servers(admin, file, patience.min(longest))?;
        // History gives way first, so that the new machines can load the state.
        capacity::fit(admin, file)?;
        checkpoint::make(admin, old, patience)?;
        check_hosts()?;
        admin.lock()?.mark_seal_sent(file)?;
    }
    // In the next generation, the seal would be an ordinary request.
    let config = ClientConfig::new(old, ClientId(0), &admin.client_0)?.without_following();
    let answer = session::runtime()?.block_on(async {
        let client = Client::connect(config.in_lane(Fallback::TakeOver));
        client.invoke(seal::payload(&admin.key, &old.id(), &next)).await
    });
    match answer {
        Err(error) if !is_sealed()? => bail!("the seal got no answer: {error}"),
        _ => Ok(()),
    }
}

/// Waits until so many servers of a plan serve.
pub(super) fn await_servers(new: &Operator, needed: usize, patience: Duration) -> Result<()> {
    let began = Instant::now();
    // A cluster that starts empty has no snapshot to show.
    let has_state = new.cluster.first_cluster_id.is_some();
    session::runtime()?.block_on(async {
        loop {
            let reports = new.query_status(STATUS_TIMEOUT).await;
            let away = health::not_serving(&reports);
            if needed <= if has_state { serving(&reports) } else { reports.len() - away.len() } {
                return Ok(());
            }
            if began.elapsed() > patience {
                let why = match away.is_empty() {
                    true => "no server has the data".to_owned(),
                    false => health::describe(&away),
                };
                bail!(
                    "in the new generation after {}, {why}",
                    humantime::format_duration(patience)
                );
            }
            sleep(LOOK_EVERY).await;
        }
    })
}
