//! Makes a host's backup if one is due, and deletes old ones. The server's need comes first.
//!
//! That need follows from the size of the stable snapshot, which is verified. The guest has no say.

use std::io::{self, ErrorKind};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use cluster_folder::Folder;
use cluster_folder::daily::Stored;
use cluster_folder::daily::keeping::{self, Disk};
use cluster_folder::daily::notice::Failure;
use cluster_folder::state::planned::StableSnapshots;
use guest_replica::sizing;

use super::{Run, say};
use crate::units::mebibytes;

/// The time for a backup grows by a second for so many bytes.
const SLOWEST_BYTES_PER_SECOND: u64 = 4 << 20;

pub(super) fn make_if_due(run: &Run, timeout: Duration) -> Result<()> {
    let Folder { paths, cluster } = &run.folder;
    let state = StableSnapshots::new(paths, cluster, run.id).bytes().unwrap_or(0);
    let needs_now = sizing::guest_needs(state, cluster).disk;
    give_way(run, disk(run)?.short(needs_now, 0))?;
    let all = run.backups.list()?;
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    if !run.backups.is_wanted() && !keeping::is_due(&all, cluster, now) {
        return Ok(());
    }
    run.expect(Failure::NotMade);
    let size = sizing::backup_bytes(state, cluster);
    let spare = all.split_last().map_or(0, |(_, older)| keeping::total(older));
    let short = disk(run)?.short(needs_now, size);
    if short > spare {
        return Err(lacks_room(short - spare).into());
    }
    give_way(run, short)?;
    let patience = timeout.saturating_add(Duration::from_secs(state / SLOWEST_BYTES_PER_SECOND));
    let new = run.backups.make(&run.folder, disk(run)?.reserved(needs_now), patience)?;
    say(&format!("Made and checked {} ({} bytes).", run.backups.file(&new).display(), new.bytes));
    let all = run.backups.list()?;
    let excess = disk(run)?.beyond_share(keeping::total(&all), new.bytes);
    keeping::surplus(&all, excess).iter().try_for_each(|old| remove(run, old))
}

fn lacks_room(bytes: u64) -> io::Error {
    let why = format!(
        "the disk lacks {} for the backup, in addition to what the server needs; free some space",
        mebibytes(bytes)
    );
    io::Error::new(ErrorKind::StorageFull, why)
}

fn disk(run: &Run) -> Result<Disk> {
    Disk::measure(&run.folder.paths, run.id).context("cannot measure the free disk space")
}

/// Frees `short` bytes if it can. The newest backup whose digests are still right always stays.
fn give_way(run: &Run, mut short: u64) -> Result<()> {
    let mut all = run.backups.list()?;
    if short == 0 || all.len() < 2 {
        return Ok(());
    }
    let mut damaged = Vec::new();
    while let Some(newest) = all.pop() {
        if all.is_empty() || run.backups.is_good(&newest)? {
            break;
        }
        damaged.push(newest);
    }
    for stored in damaged.iter().chain(&all) {
        if short > 0 {
            remove(run, stored)?;
            short = short.saturating_sub(stored.bytes);
        }
    }
    Ok(())
}

fn remove(run: &Run, stored: &Stored) -> Result<()> {
    run.backups.remove(stored).inspect(|()| say(&format!("Deleted {}.", stored.name)))
}
