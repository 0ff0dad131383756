//! Says what the retention of a new cluster needs.

use guest_replica::sizing::Retention;
use shared_registers::cluster::Cluster;

use crate::local::room::Room;
use crate::local::settings_wish::describe_bytes;
use crate::output;
use crate::units::mebibytes;

/// The lines on the retention of a new cluster, if anybody can listen to it.
pub(super) fn describe(cluster: &Cluster) -> String {
    if cluster.application == coordination::NAME {
        return String::new();
    }
    let limits = &cluster.limits;
    let payload = describe_bytes(limits.retain_bytes);
    format!(
        "Listeners can read the newest {} messages, up to {payload} of payload.\n\
         For that, each guest needs {} of memory, plus the application's state.\n",
        limits.retain_messages,
        mebibytes(Retention::of(limits).guest_memory())
    )
}

/// Warns if the retention cannot fit. Only a `trial` knows its machine yet.
pub(super) fn warn(cluster: &Cluster, trial: Option<Room>, is_vm: bool) {
    let memory = trial.map_or(0, |room| room.guest_memory_in_trial(is_vm));
    for warning in Retention::of(&cluster.limits).warnings("a guest on this machine", memory) {
        output::eprint(&warning);
    }
}
