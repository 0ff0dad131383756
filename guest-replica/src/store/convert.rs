//! Moves the snapshots of a folder onto the disk of a sandboxed guest (W5).
//!
//! The new disk gets its name only when it is whole, and the folder is emptied after that. So a
//! conversion that a crash has interrupted loses nothing, and the next start finishes it.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use protocol::limits::MAX_MANIFEST_BYTES;

use super::disk::Disk;
use super::files::{Files, Name};
use super::folder::Folder;
use super::snapshots::{manifests, read_part};
use crate::error::GuestError;
use crate::limits::SNAPSHOTS_STORED;
use crate::setup::Setup;

fn failed(setup: &Setup) -> impl FnOnce(io::Error) -> GuestError {
    let path = setup.folder();
    |source| GuestError::Store { path, source }
}

/// Whether the folder has files of snapshots.
pub(crate) fn is_needed(setup: &Setup) -> Result<bool, GuestError> {
    Ok(!Folder::new(&setup.folder()).names().map_err(failed(setup))?.is_empty())
}

/// Keeps the snapshots of the folder, or those of an existing disk if they are as new.
pub(crate) fn folder_to_disk(setup: &Setup) -> Result<(), GuestError> {
    let (folder, disk) = (Folder::new(&setup.folder()), setup.paths.snapshot_disk(setup.me));
    convert(&folder, &disk, setup.cluster.n()).map_err(failed(setup))
}

fn convert(folder: &Folder, path: &Path, n: usize) -> io::Result<()> {
    let newest = |files: &dyn Files| -> io::Result<_> {
        Ok(manifests(files, n)?.0.iter().map(|(at, _)| (at.term, at.batch)).max())
    };
    let on_disk = match File::open(path) {
        Ok(file) => newest(&Disk::on(file, u64::MAX))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if newest(folder)? > on_disk {
        let unfinished = path.with_extension("disk.new");
        copy(folder, &unfinished, n).inspect_err(|_| _ = fs::remove_file(&unfinished))?;
        fs::rename(&unfinished, path)?;
        sync_names(path)?;
        tracing::info!("moved the snapshots of {} to {}", folder.path().display(), path.display());
    }
    // Manifests come first. Without one, no guest uses the folder.
    let mut names = folder.names()?;
    names.sort_unstable();
    names.into_iter().try_for_each(|name| folder.delete(name))?;
    folder.sync()
}

fn copy(folder: &Folder, path: &Path, n: usize) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true).mode(0o600);
    let disk = Disk::on(options.open(path)?, u64::MAX);
    let (mut found, _) = manifests(folder, n)?;
    found.sort_by_key(|(at, _)| (at.term, at.batch));
    // As in the store, the oldest is the stable one, and stays.
    found.drain(found.len().min(1)..found.len().saturating_sub(SNAPSHOTS_STORED - 1).max(1));
    for (checkpoint, manifest) in found {
        for entry in &manifest.parts {
            // The guest fetches a missing part from another server.
            if disk.size(Name::Part(entry.digest)).is_none()
                && let Some(bytes) = read_part(folder, &entry.digest, entry.size)
            {
                disk.write(Name::Part(entry.digest), &[&bytes])?;
            }
        }
        let name = Name::Manifest(checkpoint.digest);
        disk.write(name, &[&folder.read(name, 0, MAX_MANIFEST_BYTES)?])?;
    }
    disk.sync()
}

/// Makes the name of a disk, and of its folder, survive a power failure.
pub(crate) fn sync_names(disk: &Path) -> io::Result<()> {
    Folder::new(disk.parent().unwrap_or(disk)).sync()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use protocol::snapshot::Snapshot;

    use super::super::snapshots::{Snapshots, VerifiedParts};
    use super::*;

    fn snapshot(batch: u64) -> Snapshot {
        Snapshot::of_chunks(3, batch, ["shared".into(), batch.to_string().into()])
    }

    fn fill(folder: &Folder, batches: &[u64]) {
        let mut snapshots = Snapshots::open(Arc::new(folder.clone()), None, 3).unwrap();
        for batch in batches {
            snapshots.put(&snapshot(*batch), &VerifiedParts::default(), || false).unwrap();
        }
    }

    /// The batches of the snapshots that are whole on the disk.
    fn batches(path: &Path) -> Vec<u64> {
        let disk = Disk::on(File::open(path).unwrap(), u64::MAX);
        let mut found = Vec::new();
        for (checkpoint, manifest) in manifests(&disk, 3).unwrap().0 {
            for (entry, part) in manifest.parts.iter().zip(snapshot(checkpoint.batch.0).parts()) {
                assert_eq!(read_part(&disk, &entry.digest, entry.size).unwrap(), part.head()[..]);
            }
            found.push(checkpoint.batch.0);
        }
        found.sort_unstable();
        found
    }

    #[test]
    fn the_newer_store_wins_and_the_folder_is_emptied() {
        let temp = tempfile::tempdir().unwrap();
        let (folder, disk) = (Folder::new(&temp.path().join("0")), temp.path().join("0.disk"));
        fs::write(temp.path().join("0.disk.new"), "left by a crash").unwrap();
        // The second folder is what a crash while emptying leaves. The third is an old copy.
        for (in_folder, on_disk) in
            [(&[2, 3][..], [2, 3]), (&[3], [2, 3]), (&[1], [2, 3]), (&[4, 5], [4, 5])]
        {
            fill(&folder, in_folder);
            convert(&folder, &disk, 3).unwrap();
            assert_eq!(batches(&disk), on_disk);
            assert_eq!(folder.names().unwrap(), []);
        }
    }
}
