//! Chooses the limits on memory and disk for a *guest*, the process of a server that an attacker
//! may control. Without limits, such a guest could starve its trusted host (W1, U15).
//!
//! All guests hold the same state, so a limit that is too low would stop all of them at once. A
//! limit therefore grows with the state, but memory never passes the setting or the machine. The
//! state's size is that of a snapshot which `f + 1` servers have claimed. At most `f` are faulty,
//! so a guest cannot raise its own limits.
//!
//! `docs/internals/protocol` has the rules that labels such as U15 name, and a glossary.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statvfs::statvfs;
use nix::sys::sysinfo::sysinfo;

use super::Sandbox;
use crate::limits::{
    BASE_DISK, BASE_MEMORY, GUEST_PERCENT, HOST_MEMORY, MACHINE_MEMORY, STATE_FACTOR,
};

/// The limits of one guest, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    pub(crate) memory: u64,
    /// No later guest gets more memory than this, whatever its state.
    pub(crate) ceiling: u64,
    pub(crate) disk: u64,
    /// The most disk that free space can give a guest. It is 0 if a setting decides.
    pub(crate) largest_offer: u64,
}

impl Limits {
    /// The limits for a guest whose stored state has `stored` bytes. Warns if a limit differs from
    /// its setting, or if the state hardly fits.
    pub(super) fn choose(
        sandbox: &Sandbox,
        (stored, is_vm): (u64, bool),
        warn: &mut dyn FnMut(&str),
    ) -> Limits {
        // The guest also replays the requests after its snapshot. Those fit into one ring, the
        // buffer in which the host keeps a server's records.
        let state = stored.saturating_add(sandbox.cluster.limits.ring_bytes);
        let needed = |base| state.saturating_mul(STATE_FACTOR).saturating_add(base);
        let me = sandbox.me;
        let machine = machine_memory() / sandbox.servers;
        let (memory, ceiling) = memory(sandbox.memory, needed(BASE_MEMORY), machine, is_vm);
        let largest_offer = match sandbox.disk {
            Some(_) => 0,
            // A virtual machine's disk has its whole length from the start, so its default is
            // smaller (X11).
            None if is_vm => memory.saturating_mul(STATE_FACTOR),
            None => u64::MAX,
        };
        let default = room_for_disk(sandbox).min(largest_offer);
        // The disk never shrinks, whatever the setting, because it would lose the blocks at its
        // end.
        let disk = sandbox.disk.unwrap_or(default).max(needed(BASE_DISK)).max(sandbox.disk_bytes());
        for (name, set, got) in [("memory", sandbox.memory, memory), ("disk", sandbox.disk, disk)] {
            let Some(set) = set.filter(|set| *set != got) else { continue };
            let why = if set < got { "least for its stored state" } else { "most on this machine" };
            let set = set >> 20;
            let got = got >> 20;
            warn(&format!("`{name}` is {set} MiB, but guest {me} gets {got} MiB: the {why}"));
        }
        if stored > share(memory) {
            let stored = stored >> 20;
            let memory = memory >> 20;
            warn(&format!(
                "guest {me} has {memory} MiB for a state of {stored} MiB, and may run out; raise \
                 `memory` in server.toml, or give the machine more"
            ));
        }
        // A virtual machine's disk is a block device, so its length is rounded up to whole MiB.
        let disk = if is_vm { disk.div_ceil(1 << 20).saturating_mul(1 << 20) } else { disk };
        Limits { memory, ceiling, disk, largest_offer }
    }
}

/// The part of `all` that guests get by default.
fn share(all: u64) -> u64 {
    all / 100 * GUEST_PERCENT
}

/// The memory that a guest gets without a setting, if its whole server may use `of_server` bytes.
pub fn default_guest_memory(of_server: u64, is_vm: bool) -> u64 {
    memory(None, 0, of_server, is_vm).0
}

/// Returns a guest's memory limit, and the ceiling that no later guest's limit passes (U15).
fn memory(set: Option<u64>, needed: u64, machine: u64, is_vm: bool) -> (u64, u64) {
    let left = machine.saturating_sub(HOST_MEMORY);
    // A virtual machine takes a fixed amount and a twentieth of its guest's memory. So the guest
    // can have 20 of the remaining 21 parts.
    let left = if is_vm { left.saturating_sub(MACHINE_MEMORY) / 21 * 20 } else { left };
    // On a very small machine, the guest's minimum comes before the host's reserve.
    let most = left.max(BASE_MEMORY.min(machine));
    // A setting with which no guest could run is no ceiling.
    let ceiling = set.filter(|set| *set >= BASE_MEMORY).map_or(most, |set| set.min(most));
    (set.unwrap_or(share(machine)).max(needed).min(ceiling), ceiling)
}

/// The memory of the machine, or the lowest limit of this process's control groups.
pub fn machine_memory() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"));
    let machine = kib.and_then(|kib| kib.trim().parse::<u64>().ok()).map(|kib| kib << 10);
    // A systemd unit may hide `/proc/meminfo`.
    let machine = machine.unwrap_or_else(|| sysinfo().map_or(0, |info| info.ram_total()));
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or("0::/".into());
    machine.min(group_memory(&groups, Path::new("/sys/fs/cgroup")))
}

/// The lowest memory limit of the control `groups` and their ancestors, since each of those limits
/// applies. `groups` is the text of `/proc/PID/cgroup`.
fn group_memory(groups: &str, root: &Path) -> u64 {
    let lowest = |line: &str| {
        // A line is `ID:CONTROLLERS:/GROUP`. Version 2 names no controller, and version 1 does.
        let (root, file, group) = match line.split_once(':')?.1.split_once(":/")? {
            ("", group) => (root.into(), "memory.max", group),
            ("memory", group) => (root.join("memory"), "memory.limit_in_bytes", group),
            _ => return None,
        };
        let limit = |at| fs::read_to_string(root.join(at).join(file)).ok()?.trim().parse().ok();
        Path::new(group).ancestors().filter_map(limit).min()
    };
    groups.lines().filter_map(lowest).min().unwrap_or(u64::MAX)
}

/// A guest's share of the free space. Its own disk counts as free, or the share would shrink as the
/// guest uses it.
pub(super) fn room_for_disk(sandbox: &Sandbox) -> u64 {
    let disk = sandbox.paths.snapshot_disk(sandbox.me);
    let free = statvfs(disk.parent().unwrap_or(&disk));
    let free = free.map_or(0, |free| free.blocks_available().saturating_mul(free.fragment_size()));
    let own = fs::metadata(disk).map_or(0, |disk| disk.blocks() * 512);
    share(free.saturating_add(own) / sandbox.servers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u15_memory_grows_with_the_state_up_to_the_setting_and_the_machine() {
        let mib = |set: Option<u64>, needed: u64, is_vm| {
            memory(set.map(|it| it << 20), needed << 20, 1000 << 20, is_vm).0 >> 20
        };
        assert_eq!([300, 800, 3000].map(|needed| mib(None, needed, false)), [750, 800, 936]);
        assert_eq!([1, 400, 3000].map(|set| mib(Some(set), 500, false)), [500, 400, 936]);
        assert_eq!(mib(None, 3000, true), 586);
        assert_eq!(memory(None, 1 << 30, 200 << 20, false).0, 200 << 20);
    }

    #[test]
    fn u15_the_lowest_limit_on_the_way_to_the_root_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("memory.max", "900\n"),
            ("a.slice/memory.max", "500\n"),
            ("a.slice/b:c/memory.max", "max\n"),
            ("a.slice/b:c/unit/memory.max", "700\n"),
            ("a.slice/other/memory.max", "100\n"),
            ("memory/old/memory.limit_in_bytes", "300\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        let groups = ["0::/a.slice/b:c/unit", "0::/", "4:memory:/old/unit\n0::/", "1:cpu:/old"];
        assert_eq!(groups.map(|it| group_memory(it, root.path())), [500, 900, 300, u64::MAX]);
    }
}
