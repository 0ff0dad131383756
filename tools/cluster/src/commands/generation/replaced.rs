//! Keeps the generations that a restore replaces from serving beside it (G9). No seal ends them.
//!
//! They come from the operator's folder. The backup may name servers that left long ago.

use anyhow::Result;
use cluster_folder::admin::{Admin, plan_path};
use cluster_folder::plan_file::PlanFile;
use shared_registers::cluster::Cluster;

use super::sealing;
use crate::error::bad_input;
use crate::health::is_verified;
use crate::remote::unit::UNIT;
use crate::session::Operator;
use crate::{addresses, output, remote};

/// The folder's generation, and the one that an unfinished change may have started.
fn generations(admin: &Admin, file: &PlanFile) -> impl Iterator<Item = Cluster> {
    let unfinished = PlanFile::read(&plan_path(&admin.paths)).ok().map(|file| file.new);
    let unfinished = unfinished.filter(|it| it.id() != admin.cluster.id());
    [admin.cluster.clone()].into_iter().chain(unfinished).filter(|it| it.id() != file.new.id())
}

/// Fails if `f + 1` of their servers run. Even if those cannot order now, they may do so later.
pub(super) fn check_stopped(admin: &Admin, file: &PlanFile) -> Result<()> {
    for cluster in generations(admin, file) {
        let reports = sealing::query(&Operator::of_client_0(&cluster, &admin.client_0)?)?;
        if reports.iter().flatten().filter(|it| is_verified(it)).count() > cluster.f {
            let machines = cluster.servers.iter().map(|it| addresses::machine(&it.trusted));
            return Err(bad_input(format!(
                "nothing was changed, because the cluster still runs; first run `systemctl \
                 disable --now {UNIT}` on {}",
                Vec::from_iter(machines).join(", ")
            )));
        }
    }
    Ok(())
}

/// Disables the servers that leave, if they are enough to serve again after a reboot.
pub(super) fn disable_leaving(admin: &Admin, file: &PlanFile) {
    for cluster in generations(admin, file).filter(|it| file.leaving(it).len() > it.f) {
        for server in file.leaving(&cluster) {
            if let Err(why) = remote::server::disable(&server) {
                output::eprint(&format!(
                    "the old server on {} must never start again, and is not disabled: {why:#}",
                    addresses::machine(&server.trusted)
                ));
            }
        }
    }
}
