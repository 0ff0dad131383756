//! Decides when a backup is due, and which old ones go. A host's backups go in, the oldest first.
//!
//! A backup never goes because of its age. So neither a clock that jumps nor a long pause empties
//! the folder.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;

use super::Stored;
use crate::files::free_bytes;

pub const DAY: Duration = Duration::from_secs(24 * 3600);
/// Today's backup, and those of the seven days before.
const KEPT: usize = 8;
/// No backup takes the last bytes of a disk.
const MARGIN: u64 = 32 << 20;
/// A clock may be set back by this much without a new backup.
const CLOCK_STEP: Duration = Duration::from_secs(60);
/// Backups get one of so many parts of the room that they share with the guest. On a machine that
/// meets the sizing, the rest holds the full capacity.
const SHARE: u64 = 4;

/// A restore refuses a backup from the future, so such a backup does not count.
pub fn is_due(all: &[Stored], cluster: &Cluster, now: Duration) -> bool {
    let is_fresh = |taken| taken <= now + CLOCK_STEP && now < taken + DAY;
    !all.last().is_some_and(|newest| newest.name.is_of(cluster) && is_fresh(newest.name.taken))
}

/// The backups that go once the last of `all` has been made and checked. Together they take
/// `excess` bytes too many.
pub fn surplus(all: &[Stored], excess: u64) -> Vec<Stored> {
    let mut kept = all.to_vec();
    let mut gone = Vec::new();
    // Further backups within a day replace each other, and so leave the week alone.
    if let [.., first, second, new] = all
        && second.name.generation == new.name.generation
        && first.name.taken.abs_diff(new.name.taken) < DAY
    {
        gone.push(kept.remove(all.len() - 2));
    }
    while kept.len() > KEPT || kept.len() > 1 && total(&gone) < excess {
        gone.push(kept.remove(0));
    }
    gone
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
    use crate::daily::name::BackupName;

    fn at_hours(hours: impl IntoIterator<Item = u32>) -> Vec<Stored> {
        let stored = |(number, hour)| {
            let name = BackupName { number, taken: DAY / 24 * hour, generation: [0; 4] };
            Stored { name, bytes: 10 }
        };
        (0..).zip(hours).map(stored).collect()
    }

    fn gone(all: &[Stored], short: u64) -> Vec<u64> {
        surplus(all, short).iter().map(|stored| stored.name.number).collect()
    }

    #[test]
    fn a_jump_of_the_clock_costs_one_backup_and_the_newest_always_stays() {
        let week = || (1..=8).map(|day| 24 * day);
        for hour in [0, 216, 1_000_000] {
            assert_eq!(gone(&at_hours(week().chain([hour])), 0), [0]);
        }
        assert_eq!(gone(&at_hours(week()), 10), [0]);
        assert_eq!(gone(&at_hours(week()), 11), [0, 1]);
        assert_eq!(gone(&at_hours([0, 24]), u64::MAX), [0]);
    }

    #[test]
    fn a_further_backup_replaces_neither_the_days_first_nor_a_generations_last() {
        let mut all = at_hours([0, 24, 25, 26]);
        assert_eq!(gone(&all, 0), [2]);
        all[3].name.generation = [1; 4];
        assert!(gone(&all, 0).is_empty());
    }

    #[test]
    fn a_guest_that_fills_the_disk_pushes_no_backup_out() {
        let short = |guest| Disk { free: 1000 - guest, guest: Some(guest) }.short(900, 150);
        assert_eq!([0, 500, 1000].map(short), [50; 3]);
        let excess = |guest| Disk { free: 900 - guest, guest: Some(guest) }.beyond_share(300, 100);
        assert_eq!([0, 500, 900].map(excess), [100; 3]);
    }
}
