//! What a server's machine must have for an application with a capacity (U15). A capacity goes in
//! and sizes come out, or the other way round. [`Retention`] does the same for kept messages.

mod retention;

use guard::limits::{
    BASE_DISK, BASE_MEMORY, GUEST_PERCENT, HOST_MEMORY, MACHINE_MEMORY, STATE_FACTOR,
};
use protocol::limits::pinned_bytes;
use shared_registers::cluster::Cluster;
use shared_registers::ids::ServerId;

pub use self::retention::Retention;

/// The `MemoryMax` of a server's unit.
const UNIT_PERCENT: u64 = 90;
/// The files that a virtual machine boots with.
const MACHINE_DISK: u64 = 128 << 20;
/// The last good backup stays while the next one is made.
pub const BACKUPS: u64 = 2;
/// Higher capacities count as this one, so that nothing overflows.
const HIGHEST: u64 = 1 << 50;

/// The bytes of one server's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    /// All of its memory.
    pub memory: u64,
    /// The free space for the cluster's folder.
    pub disk: u64,
}

/// The least limits of the guest itself: `memory` and `disk` in `server.toml`, and in its status.
pub fn guest_needs(capacity: u64, cluster: &Cluster) -> Needs {
    let capacity = capacity.min(HIGHEST);
    // A snapshot also holds replies and messages.
    let snapshot = capacity + cluster.limits.ring_bytes / 4;
    Needs {
        memory: capacity + capacity / 4 + pinned_bytes(capacity) + BASE_MEMORY,
        disk: STATE_FACTOR * snapshot + BASE_DISK,
    }
}

fn whole(part: u64, percent: u64) -> u64 {
    part.div_ceil(percent) * 100
}

/// The free disk space with which a guest gets [`guest_needs`] by default.
pub(crate) fn room_for_guest(capacity: u64, cluster: &Cluster) -> u64 {
    whole(guest_needs(capacity, cluster).disk, GUEST_PERCENT)
}

/// The room for a backup of a state. It also holds replies, and the requests since a checkpoint.
pub fn backup_bytes(state: u64, cluster: &Cluster) -> u64 {
    state.min(HIGHEST) + cluster.limits.ring_bytes / 2
}

/// The least machine on which a guest gets [`guest_needs`] by default, beside two backups.
pub fn needs(capacity: u64, cluster: &Cluster, is_vm: bool) -> Needs {
    let (guest, geometry) = (guest_needs(capacity, cluster), cluster.geometry(ServerId(0)));
    let wall = if is_vm { guest.memory.div_ceil(20) + MACHINE_MEMORY } else { 0 };
    let unit = whole(guest.memory, GUEST_PERCENT).max(guest.memory + wall + HOST_MEMORY);
    let files = geometry.read_bytes() + geometry.write_bytes() + u64::from(is_vm) * MACHINE_DISK;
    let backups = BACKUPS * backup_bytes(capacity, cluster);
    let disk = room_for_guest(capacity, cluster) + files + backups;
    Needs { memory: whole(unit, UNIT_PERCENT), disk }
}

/// The memory that a server's unit may use on a machine with so much.
pub fn unit_memory(of_machine: u64) -> u64 {
    of_machine / 100 * UNIT_PERCENT
}

/// The largest capacity, in whole MiB, whose [`needs`] a machine meets. It may be 0.
pub fn capacity_for(have: Needs, cluster: &Cluster, is_vm: bool) -> u64 {
    (20..HIGHEST.ilog2()).rev().fold(0, |fitting, bit| {
        let needs = needs(fitting | 1 << bit, cluster, is_vm);
        fitting | u64::from(needs.memory <= have.memory && needs.disk <= have.disk) << bit
    })
}

#[cfg(test)]
mod tests {
    use shared_registers::crypto::ClusterId;

    use super::*;

    #[test]
    fn u15_usual_machines_get_usable_capacities() {
        let cluster = Cluster::new(ClusterId([1; 32]), 1, 32, "coordination", Vec::new());
        let mib = |memory: u64, disk: u64, is_vm| {
            capacity_for(Needs { memory: memory << 20, disk: disk << 20 }, &cluster, is_vm) >> 20
        };
        // The kernel keeps some of a machine's memory.
        for is_vm in [false, true] {
            assert!(mib(7600, 27 << 10, is_vm) >= 3584);
            assert!(mib(1900, 20 << 10, is_vm) >= 512);
            assert!(mib(1900, 2048, is_vm) >= 200);
            assert_eq!(mib(256, 2048, is_vm), 0);
            assert_eq!(capacity_for(needs(200 << 20, &cluster, is_vm), &cluster, is_vm), 200 << 20);
        }
        assert!(mib(1900 / 3, 2048, false) >= 100);
    }
}
