//! The memory and the free disk space of a machine, and the capacity that fits them (U11).

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cluster_folder::fitting::Held;
use coordination::level::LEVEL;
use coordination::limits::{DEFAULT_CAPACITY, MIN_CAPACITY};
use guard::sandbox::{default_guest_memory, machine_memory};
use guest_replica::sizing::{self, Needs};
use nix::sys::statvfs::statvfs;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use crate::health::fit;
use crate::remote::unit;
use crate::units::mebibytes;

/// A comment in a host's offer begins with this. Release 0.7.0 would refuse a further key.
const PREFIX: &str = "# Memory and free disk space in MiB:";

/// What one server can have of its machine, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    memory: u64,
    disk: u64,
}

impl Room {
    /// The room of each of so many servers in `dir`, which need not exist yet. What cannot be
    /// measured is no limit.
    pub(crate) fn here(dir: &Path, servers: usize) -> Room {
        let of_unit = (dir == Path::new(unit::DIR)).then(unit::memory_max).flatten();
        // The formula leaves a tenth of the machine outside the unit.
        let of_unit = of_unit.map(|bytes| bytes.saturating_add(bytes / 9));
        let memory = of_unit.into_iter().chain([machine_memory()]).filter(|it| *it > 0).min();
        let disk = Path::new(".").join(dir).ancestors().find_map(|it| statvfs(it).ok());
        let disk = disk.map(|it| it.blocks_available().saturating_mul(it.fragment_size()));
        let [memory, disk] = [memory, disk].map(|it| it.unwrap_or(u64::MAX) / servers as u64);
        Room { memory, disk }
    }

    /// The room of each server, if all run in this folder. Their own files count as free.
    pub(crate) fn of_trial(paths: &Paths, cluster: &Cluster) -> Option<Room> {
        let mut blocks = 0;
        for id in ServerId::all(cluster.n()) {
            blocks += paths.read_file(id).metadata().ok()?.blocks();
            let parts = paths.snapshots(id).read_dir().into_iter().flatten().flatten();
            let files =
                parts.map(|it| it.path()).chain([paths.write_file(id), paths.snapshot_disk(id)]);
            blocks += files.flat_map(|file| file.metadata()).map(|it| it.blocks()).sum::<u64>();
        }
        let room = Room::here(paths.dir(), cluster.n());
        Some(Room { disk: room.disk.saturating_add(blocks * 512 / cluster.n() as u64), ..room })
    }

    pub(crate) fn needed_for(capacity: u64, cluster: &Cluster, is_vm: bool) -> Room {
        let Needs { memory, disk } = sizing::needs(capacity, cluster, is_vm);
        Room { memory, disk }
    }

    /// The line that [`Room::find_in`] reads. Its last number is for [`Room::level_in`].
    pub(crate) fn to_comment(self) -> String {
        format!("{PREFIX} {} {} {LEVEL}", self.memory >> 20, self.disk >> 20)
    }

    pub(crate) fn find_in(text: &str) -> Option<Room> {
        let mut words = text.split_once(PREFIX)?.1.split_whitespace();
        let mut next = || words.next()?.parse::<u64>().ok()?.checked_mul(1 << 20);
        let memory = next()?;
        let disk = next()?;
        Some(Room { memory, disk })
    }

    /// The highest level that the machine knows which has written the comment.
    pub(crate) fn level_in(text: &str) -> Option<u32> {
        text.split_once(PREFIX)?.1.split_whitespace().nth(2)?.parse().ok()
    }

    fn holds(self, cluster: &Cluster, is_vm: bool) -> u64 {
        sizing::capacity_for(Needs { memory: self.memory, disk: self.disk }, cluster, is_vm)
    }

    pub(crate) fn held(self, cluster: &Cluster, is_vm: bool) -> Held {
        Held {
            by_memory: Room { disk: u64::MAX, ..self }.holds(cluster, is_vm),
            by_memory_and_disk: self.holds(cluster, is_vm),
        }
    }

    /// The default capacity, or less if that does not fit.
    pub(crate) fn choose(self, cluster: &Cluster, is_vm: bool) -> u64 {
        fit::rounded(self.holds(cluster, is_vm)).min(DEFAULT_CAPACITY)
    }

    /// The lower capacity that fits, if this one does not.
    pub(crate) fn lower(self, capacity: u64, (cluster, is_vm): (&Cluster, bool)) -> Option<u64> {
        let holds = self.holds(cluster, is_vm);
        (MIN_CAPACITY..capacity).contains(&holds).then(|| fit::rounded(holds))
    }

    /// The memory that a guest gets by default on a machine of its own, under the package's unit.
    pub(crate) fn guest_memory(self, is_vm: bool) -> u64 {
        default_guest_memory(sizing::unit_memory(self.memory), is_vm)
    }

    /// The memory that a guest gets by default in a trial, which has no unit.
    pub(crate) fn guest_memory_in_trial(self, is_vm: bool) -> u64 {
        default_guest_memory(self.memory, is_vm)
    }

    /// The warning if `who`, which has this room, is too small for the capacity.
    pub(crate) fn warning(
        self,
        who: &str,
        capacity: u64,
        (cluster, is_vm): (&Cluster, bool),
    ) -> Option<String> {
        let holds = Some(self.holds(cluster, is_vm)).filter(|holds| *holds < capacity)?;
        Some(format!(
            "{who} has {self}, but a capacity of {} needs {}; enlarge the machine{}",
            mebibytes(capacity),
            Room::needed_for(capacity, cluster, is_vm),
            fit::or_lower(holds, capacity)
        ))
    }
}

impl fmt::Display for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of memory and {} on disk", mebibytes(self.memory), mebibytes(self.disk))
    }
}
