//! Chooses a guest's limits on memory and disk (W1). The settings, the machine and the size of the
//! stored state go in.
//!
//! All guests hold the same state, so a limit that is too low would stop all of them at once. A
//! limit is therefore never below what the state needs. The state's size is that of a snapshot
//! which `f + 1` servers have claimed, so a guest cannot raise its own limits.

use std::fs;
use std::os::unix::fs::MetadataExt;

use nix::sys::statvfs::statvfs;

use super::Sandbox;
use crate::limits::{BASE_DISK, BASE_MEMORY, STATE_FACTOR};

/// The limits of one guest, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) memory: u64,
    pub(crate) disk: u64,
}

impl Limits {
    /// The guests of a machine share half of its memory, and half of the free space.
    pub(super) fn choose(sandbox: &Sandbox, state: u64, warn: &mut dyn FnMut(&str)) -> Limits {
        // The requests after the stable snapshot fit into a ring.
        let state = state.saturating_add(sandbox.cluster.limits.ring_bytes);
        let mut limit = |name: &str, set: Option<u64>, machine: u64, base: u64, least| {
            let needed = state.saturating_mul(STATE_FACTOR).saturating_add(base).max(least);
            if let Some(set) = set.filter(|set| *set < needed) {
                let (me, set, needed) = (sandbox.me, set >> 20, needed >> 20);
                warn(&format!(
                    "`{name}` is {set} MiB, but guest {me} gets {needed} MiB: the least for its \
                     stored state"
                ));
            }
            set.unwrap_or(machine / 2 / sandbox.servers).max(needed)
        };
        let memory = limit("memory", sandbox.memory, machine_memory(), BASE_MEMORY, 0);
        // A shorter disk would lose the blocks at its end.
        let (room, length) = (room_for_disk(sandbox), sandbox.disk_bytes());
        Limits { memory, disk: limit("disk", sandbox.disk, room, BASE_DISK, length) }
    }

    /// X11: a machine's disk has its whole length from the start, so its default is smaller.
    pub(super) fn for_machine(self, sandbox: &Sandbox) -> Limits {
        let default = self.memory.saturating_mul(2).max(sandbox.disk_bytes());
        let disk = sandbox.disk.map_or(default, |_| self.disk);
        Limits { disk: disk.div_ceil(1 << 20).saturating_mul(1 << 20), ..self }
    }
}

/// The memory of the machine, or of the container if that has less.
pub fn machine_memory() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"));
    let machine = kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or(0) << 10;
    let container = fs::read_to_string("/sys/fs/cgroup/memory.max").unwrap_or_default();
    machine.min(container.trim().parse().unwrap_or(u64::MAX))
}

/// The free space, with what the guest's disk takes already.
fn room_for_disk(sandbox: &Sandbox) -> u64 {
    let disk = sandbox.paths.snapshot_disk(sandbox.me);
    let free = statvfs(disk.parent().unwrap_or(&disk));
    let free = free.map_or(0, |free| free.blocks_available().saturating_mul(free.fragment_size()));
    free.saturating_add(fs::metadata(disk).map_or(0, |disk| disk.blocks() * 512))
}
