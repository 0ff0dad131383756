//! Names the files that a cluster cannot start without. A server's registers and store go in, and
//! an error or a warning comes out.

use shared_registers::cluster::ConfigError;
use shared_registers::ids::{Seq, ServerId};

use super::Store;
use crate::error::GuestError;
use crate::registers::Registers;
use crate::setup::Setup;

/// A second start from the same folder of `difato restore` could repeat fencing tokens.
const RESTORE_AGAIN: &str = "stop all servers, run `difato restore` again, and give each host I \
                             its cluster.toml, registers/I and snapshots/I or snapshots/I.disk";
const SWITCH_OR_RESTORE: &str = "run `difato server switch` on a server that has the state, or \
                                 restore a backup with `difato cluster restore`";

/// Keeps a restored or continued cluster from starting without its state (G7).
///
/// `difato restore` puts records into every stream, and a host that lacks them recovers them from
/// any other (R6). So empty streams after a recovery mean that no host has them. The streams of `f`
/// faulty guests may have records all the same.
pub(crate) fn check_restored(
    setup: &Setup,
    registers: &Registers,
    store: &Store,
) -> Result<(), GuestError> {
    let (cluster, files) = (&setup.cluster, &registers.files);
    if cluster.first_cluster_id.is_none() || files.recovering().is_some() {
        return Ok(());
    }
    let written = ServerId::all(cluster.n()).filter(|writer| files.copied(*writer) > Seq(0));
    if written.count() > cluster.f || registers.is_stale() {
        return Ok(());
    }
    let mut missing = format!("{} lacks its records", setup.paths.registers(setup.me).display());
    if !store.has_snapshots() {
        missing += &format!(", {} lacks its snapshot", setup.store_path.display());
    }
    let (origin, remedy) = match setup.plan() {
        Some(_) => ("continues an earlier state", SWITCH_OR_RESTORE),
        None => ("was restored from a backup", RESTORE_AGAIN),
    };
    Err(GuestError::Config(ConfigError(format!(
        "this cluster {origin}, but {missing}, and no other host has the records; {remedy}"
    ))))
}

/// The warning of a guest that gets its snapshot from nowhere. It goes on waiting, because a guest
/// that is down may have it.
pub(crate) fn snapshot(setup: &Setup) -> String {
    let store = &setup.store_path;
    let remedy = match setup.cluster.first_cluster_id {
        Some(_) if setup.plan().is_none() => RESTORE_AGAIN,
        _ => "restore a backup",
    };
    format!(
        "{} lacks the cluster's snapshot, and no other server has sent it; start the other guests, \
         and if none has it, {remedy}",
        store.display()
    )
}
