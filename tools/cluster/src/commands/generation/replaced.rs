//! Keeps the generations that a restore replaces from serving beside it (G9). No seal ends them.
//!
//! They come from the operator's folder. The backup may name servers that left long ago.

use anyhow::Result;
use cluster_folder::admin::{Admin, plan_path};
use cluster_folder::plan_file::PlanFile;
use protocol::generation::Origin;
use shared_registers::cluster::{Cluster, ServerAddresses};

use super::sealing;
use crate::error::bad_input;
use crate::health::is_verified;
use crate::health::outdated::Outdated;
use crate::remote::unit::UNIT;
use crate::session::Operator;
use crate::{addresses, output, remote, session};

/// The folder's generation, and the one that an unfinished change may have started.
fn generations(admin: &Admin, file: &PlanFile) -> impl Iterator<Item = Cluster> {
    let unfinished = PlanFile::read(&plan_path(&admin.paths)).ok().map(|file| file.new);
    let unfinished = unfinished.filter(|it| it.id() != admin.cluster.id());
    [admin.cluster.clone()].into_iter().chain(unfinished).filter(|it| it.id() != file.new.id())
}

/// Fails if `f + 1` of their servers run. Even if those cannot order now, they may do so later.
pub(super) fn check_stopped(admin: &Admin, file: &PlanFile) -> Result<()> {
    // A folder of `difato restore` has another id than the cluster of its backup.
    let of_backup = Some(file.old.clone())
        .filter(|it| it.id() != admin.cluster.id() && it.plan() == admin.cluster.plan());
    for cluster in generations(admin, file).chain(of_backup) {
        let reports = sealing::query(&Operator::of_client_0(&cluster, &admin.client_0)?)?;
        if reports.iter().flatten().filter(|it| is_verified(it)).count() > cluster.f {
            return Err(still_runs(&cluster));
        }
        let outdated = session::runtime()?.block_on(Outdated::find(&cluster, &reports));
        if let Some(Outdated::Generation(newer)) = outdated
            && newer.plan.id() != file.new.id()
        {
            return Err(still_runs(&Operator::of_plan(admin.paths.dir(), &newer)?.cluster));
        }
    }
    Ok(())
}

fn still_runs(cluster: &Cluster) -> anyhow::Error {
    bad_input(format!(
        "nothing was restored, because the cluster still runs; first run `systemctl disable --now \
         {UNIT}` on {}",
        names(&cluster.servers)
    ))
}

/// The servers that leave, if they are enough to serve again after a reboot.
pub(super) fn to_disable(admin: &Admin, file: &PlanFile) -> Vec<ServerAddresses> {
    let able = generations(admin, file).filter(|it| file.leaving(it).len() > it.f);
    able.flat_map(|cluster| file.leaving(&cluster)).collect()
}

/// The line of the plan that announces [`disable_leaving`], or nothing.
pub(super) fn announce(admin: &Admin, file: &PlanFile) -> String {
    let servers = to_disable(admin, file);
    if servers.is_empty() || !matches!(file.plan().origin, Origin::Backup(_)) {
        return String::new();
    }
    format!("\nThe restore tries to disable these old servers over ssh: {}.", names(&servers))
}

pub(super) fn disable_leaving(admin: &Admin, file: &PlanFile) {
    let mut missed = String::new();
    for server in to_disable(admin, file) {
        if let Err(why) = remote::server::disable(&server) {
            missed += &format!("\n  {}: {why:#}", addresses::machine(&server.trusted));
        }
    }
    if !missed.is_empty() {
        output::eprint(&format!(
            "the restore continues without disabling these old servers:{missed}\n\
             That is fine for a machine that is gone for good. On any other, disable the unit \
             {UNIT}, because an old server must never start again."
        ));
    }
}

/// The machines of these servers, for a message.
pub(super) fn names(servers: &[ServerAddresses]) -> String {
    Vec::from_iter(servers.iter().map(|it| addresses::machine(&it.trusted))).join(", ")
}
