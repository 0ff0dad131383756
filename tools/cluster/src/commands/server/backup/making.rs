//! Makes a host's backup if one is due, and deletes old ones. The server's need comes first.
//!
//! That need follows from the size of the stable snapshot, which is verified. The guest has no say.
//! Backups go for the sake of room only if that frees enough.

use std::io::{self, ErrorKind};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use cluster_folder::Folder;
use cluster_folder::daily::keeping::{self, Disk};
use cluster_folder::daily::notice::Failure;
use cluster_folder::daily::period::Period;
use cluster_folder::daily::{Stored, thinning};
use cluster_folder::state::planned::StableSnapshots;
use guest_replica::sizing;

use super::{Run, say};
use crate::units::mebibytes;

/// The time for a backup grows by a second for so many bytes.
const SLOWEST_BYTES_PER_SECOND: u64 = 4 << 20;

pub(super) fn make_if_due(run: &Run, period: Period, timeout: Duration) -> Result<()> {
    let Folder { paths, cluster } = &run.folder;
    let state = StableSnapshots::new(paths, cluster, run.id).bytes().unwrap_or(0);
    let needs_now = sizing::guest_needs(state, cluster).disk;
    if disk(run)?.is_shared() {
        give_way(run, disk(run)?.short(needs_now, 0), "the server")?;
    }
    let all = run.backups.list()?;
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    if !run.backups.is_wanted() && !period.is_due(&all, cluster, now) {
        return Ok(());
    }
    run.expect(Failure::NotMade);
    let size = sizing::backup_bytes(state, cluster);
    let lacking = give_way(run, disk(run)?.short(needs_now, size), "a new backup")?;
    if lacking > 0 {
        return Err(lacks_room(lacking).into());
    }
    let patience = timeout.saturating_add(Duration::from_secs(state / SLOWEST_BYTES_PER_SECOND));
    let new = run.backups.make(&run.folder, disk(run)?.reserved(needs_now), patience)?;
    say(&format!("Made and checked {} ({} bytes).", run.backups.file(&new).display(), new.bytes));
    let all = run.backups.list()?;
    let excess = disk(run)?.beyond_share(keeping::total(&all), new.bytes);
    let unneeded = thinning::surplus(&all, 0);
    thinning::surplus(&all, excess).iter().try_for_each(|old| match unneeded.contains(old) {
        true => remove(run, old, ""),
        false => remove(run, old, ", because the backups exceed their share of the disk"),
    })
}

fn lacks_room(bytes: u64) -> io::Error {
    let why = format!(
        "the disk lacks {} for the backup, in addition to what the server needs, even without \
         the older backups, so they stay; free some space",
        mebibytes(bytes)
    );
    io::Error::new(ErrorKind::StorageFull, why)
}

fn disk(run: &Run) -> Result<Disk> {
    Disk::measure(&run.folder.paths, run.id).context("cannot measure the free disk space")
}

/// Frees `short` bytes. If it cannot, it deletes nothing, and returns how many would still lack.
fn give_way(run: &Run, short: u64, to: &str) -> Result<u64> {
    if short == 0 {
        return Ok(0);
    }
    let spare = expendable(run)?;
    let Some(enough) = thinning::enough_for(&spare, short) else {
        return Ok(short - keeping::total(&spare));
    };
    let why = format!(" to make room for {to}");
    enough.iter().try_for_each(|stored| remove(run, stored, &why)).map(|()| 0)
}

/// The backups in the order in which they go. The newest whose digests are right always stays.
fn expendable(run: &Run) -> Result<Vec<Stored>> {
    let mut all = run.backups.list()?;
    let mut damaged = Vec::new();
    while let [_, .., newest] = all[..]
        && !run.backups.is_good(&newest)?
    {
        damaged.extend(all.pop());
    }
    Ok([damaged, thinning::expendable(&all)].concat())
}

fn remove(run: &Run, stored: &Stored, why: &str) -> Result<()> {
    run.backups.remove(stored).inspect(|()| say(&format!("Deleted {}{why}.", stored.name)))
}
