//! Measures the room that a host's backups may take beside its server.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use super::Stored;
use super::period::Period;
pub use super::thinning::surplus;
use crate::files::free_bytes;

pub(crate) const DAY: Duration = Duration::from_secs(24 * 3600);
/// No backup takes the last bytes of a disk.
const MARGIN: u64 = 32 << 20;
/// Backups get one of so many parts of the room that they share with the guest. On a machine that
/// meets the sizing, the rest holds the full capacity.
const SHARE: u64 = 4;

/// [`Period::is_due`] for the default period.
pub fn is_due(all: &[Stored], cluster: &Cluster, now: Duration) -> bool {
    Period::DAILY.is_due(all, cluster, now)
}

pub fn total(backups: &[Stored]) -> u64 {
    backups.iter().map(|stored| stored.bytes).sum()
}

/// The disk that has a host's backups.
pub struct Disk {
    pub free: u64,
    /// What the guest's snapshots take, if they are on this disk too.
    guest: Option<u64>,
}

impl Disk {
    pub fn measure(paths: &Paths, id: ServerId) -> io::Result<Disk> {
        let backups = super::path(paths);
        let free = free_bytes(&backups)?;
        let guests_disk = paths.snapshot_disk(id);
        let snapshots = guests_disk.ancestors().find(|it| it.exists()).unwrap_or(paths.dir());
        // The subvolumes of btrfs and ZFS are different devices with the same free space.
        let is_shared = backups.metadata()?.dev() == snapshots.metadata()?.dev()
            || free_bytes(snapshots)?.abs_diff(free) < MARGIN;
        let taken = |file: &Path| file.metadata().map_or(0, |file| file.blocks() * 512);
        let files = fs::read_dir(paths.snapshots(id)).into_iter().flatten().flatten();
        let guest = taken(&guests_disk) + files.map(|file| taken(&file.path())).sum::<u64>();
        Ok(Disk { free, guest: is_shared.then_some(guest) })
    }

    /// Whether the server needs this disk too.
    pub fn is_shared(&self) -> bool {
        self.guest.is_some()
    }

    /// By how many bytes the `stored` backups and the `next` one would exceed their share.
    pub fn beyond_share(&self, stored: u64, next: u64) -> u64 {
        let share = self.guest.map_or(u64::MAX, |guest| (self.free + guest + stored) / SHARE);
        (stored + next).saturating_sub(share)
    }

    /// What must stay free if the guest needs so many bytes in all.
    pub fn reserved(&self, guest_needs: u64) -> u64 {
        self.guest.map_or(0, |has| guest_needs.saturating_sub(has)).max(MARGIN)
    }

    /// How many bytes must be freed for that and for `more`. The guest's own files count as free,
    /// so that it cannot push backups out by filling the disk.
    pub fn short(&self, guest_needs: u64, more: u64) -> u64 {
        let needed = if self.guest.is_some() { guest_needs } else { MARGIN };
        needed.saturating_add(more).saturating_sub(self.free + self.guest.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_that_fills_the_disk_pushes_no_backup_out() {
        let short = |guest| Disk { free: 1000 - guest, guest: Some(guest) }.short(900, 150);
        assert_eq!([0, 500, 1000].map(short), [50; 3]);
        let excess = |guest| Disk { free: 900 - guest, guest: Some(guest) }.beyond_share(300, 100);
        assert_eq!([0, 500, 900].map(excess), [100; 3]);
    }
}
