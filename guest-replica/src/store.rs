//! The guest's local snapshot store. Takes snapshots from the core, reports when they are stored,
//! and loads their parts by digest. A guest stores a snapshot before it claims it, so a stable
//! snapshot survives a crash of all processes (section 6).
//!
//! A separate thread writes, so the event loop does not wait for the disk. Only the newest pending
//! snapshot is kept.
//!
//! The store is untrusted. A guest checks what it loads against the digests that `f + 1` claims
//! vouch for, and fetches missing or damaged parts from other guests. You may therefore delete the
//! folders of up to `f` servers at a time.
//!
//! | module | job |
//! |---|---|
//! | `snapshots` | decides which snapshots to keep, and writes and deletes their files |
//! | `owner` | records which application owns the state |
//! | `missing` | names the files that a cluster cannot start without |
//! | `damage` | counts and logs damaged files |
//! | `files` | the interface of both storage backends |
//! | `folder` | the backend for a folder |
//! | `uncached` | writes its files past the page cache |
//! | `disk` | the backend for the raw disk of a guest behind a wall |
//! | `convert` | moves a folder's snapshots onto a disk |
//! | `survey` | asks a decoder about that folder first |
//! | `writer` | the thread that writes |
//! | `timed` | shows the event loop when the writer waits for the disk |
//! | `offline` | access from the host, for backups |

pub(crate) mod convert;
pub(crate) mod damage;
mod disk;
mod files;
mod folder;
pub(crate) mod missing;
pub mod offline;
pub(crate) mod owner;
mod snapshots;
pub(crate) mod survey;
mod timed;
mod uncached;
mod writer;

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use protocol::counters::ProcessCounters;
use protocol::limits::PIECE_BYTES;
use protocol::snapshot::Snapshot;
use shared_registers::cluster::Paths;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ServerId, Term};
use shared_registers::record::Checkpoint;
use shared_registers::words::WordsMut;

use crate::error::GuestError;
use crate::limits::DISK_TOO_SMALL_TRIES;
use damage::{Damage, Damaged};
use disk::Disk;
pub use disk::fuzzing;
use files::{Files, Name};
use folder::Folder;
use owner::Owner;
use snapshots::Snapshots;
use timed::TimedFiles;
use writer::Erasure;
pub(crate) use writer::Writer;

/// Locks a mutex and ignores poisoning. This is safe because every update under these locks happens
/// completely or not at all.
fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Where a guest without the sandbox keeps its snapshots: in its folder, unless that has none and a
/// walled guest has left a disk.
pub(crate) fn find(paths: &Paths, me: ServerId) -> PathBuf {
    let (folder, disk) = (paths.snapshots(me), paths.snapshot_disk(me));
    let names = Folder::new(&folder).names().unwrap_or_default();
    let in_use = names.iter().any(|name| matches!(name, Name::Manifest(_)));
    if disk.is_file() && !in_use { disk } else { folder }
}

/// A guest's store.
///
/// Snapshots replace reclaimed records, so they are synced before they are claimed, whatever the
/// durability setting (R6).
pub(crate) struct Store {
    path: PathBuf,
    files: Arc<dyn Files>,
    /// How many servers the cluster has.
    n: usize,
    writer: Writer,
    damage: Arc<Damage>,
    /// The guard gives the next guest a larger disk if the state needs one.
    can_outgrow: bool,
    /// The size of the newest snapshot that was queued.
    newest_bytes: u64,
    /// How often [`Self::erase_deleted`] was called.
    erasures: u64,
}

impl Store {
    /// Opens the store at `path` for a cluster of `n` servers. It is a device, a disk file, or the
    /// `folder` that also names the owner.
    pub(crate) fn open(
        (path, folder): (&Path, &Path),
        n: usize,
        writer: Writer,
    ) -> Result<Store, GuestError> {
        let failed = |source| GuestError::Store { path: path.to_owned(), source };
        let (files, has_owner): (Arc<dyn Files>, _) = if disk::is_disk(path) {
            (Arc::new(Disk::open(path).map_err(failed)?), false)
        } else if path == folder {
            (Arc::new(Folder::new(path)), true)
        } else {
            let file = File::options().read(true).write(true).open(path).map_err(failed)?;
            (Arc::new(Disk::on(file, u64::MAX).with_holes(0)), true)
        };
        Store::with(path, files, has_owner.then(|| Owner::of(Folder::new(folder))), n, writer)
    }

    /// Opens the disk of a sandboxed guest, which may grow to `bytes`.
    pub(crate) fn on_disk(
        path: &Path,
        (file, bytes): (File, u64),
        holes_from: u64,
        n: usize,
        writer: Writer,
    ) -> Result<Store, GuestError> {
        let store = Store::with(
            path,
            Arc::new(Disk::on(file, bytes).with_holes(holes_from)),
            None,
            n,
            writer,
        )?;
        Ok(Store { can_outgrow: true, ..store })
    }

    fn with(
        path: &Path,
        files: Arc<dyn Files>,
        owner: Option<Owner>,
        n: usize,
        mut writer: Writer,
    ) -> Result<Store, GuestError> {
        let timed = Arc::new(TimedFiles(files.clone(), writer.shared.operations.clone()));
        let snapshots = Snapshots::open(timed, owner, n)
            .map_err(|source| GuestError::Store { path: path.to_owned(), source })?;
        let damage = snapshots.damage.clone();
        (0..files.damaged_indexes()).for_each(|index| damage.add(Damaged::Index(index)));
        writer.assign((snapshots, path.to_owned(), files.remedy()));
        let path = path.to_owned();
        Ok(Store {
            path,
            files,
            n,
            writer,
            damage,
            can_outgrow: false,
            newest_bytes: 0,
            erasures: 0,
        })
    }

    /// The bytes in use and the size, if the store has a fixed one.
    pub(crate) fn usage(&self) -> Option<(u64, u64)> {
        self.files.usage()
    }

    pub(crate) fn newest_bytes(&self) -> u64 {
        self.newest_bytes
    }

    /// Closes the store, and leaves a manifest in it. That shows the next guest's limits how large
    /// the state is.
    pub(crate) fn leave_manifest(self, manifest: &[u8]) -> io::Result<()> {
        let Store { files, n, writer, .. } = self;
        drop(writer);
        Snapshots::open(files, None, n)?.put_manifest(manifest, n)
    }

    /// Becomes readable when a snapshot has been stored.
    pub(crate) fn event(&self) -> impl AsFd + '_ {
        self.writer.shared.wake.as_fd()
    }

    /// Whether any whole snapshot is here.
    pub(crate) fn has_snapshots(&self) -> bool {
        snapshots::manifests(&*self.files, self.n).is_ok_and(|(whole, _)| !whole.is_empty())
    }

    /// Queues a snapshot for writing, in place of any snapshot that is still queued.
    pub(crate) fn put(&mut self, snapshot: Arc<Snapshot>) {
        self.newest_bytes = snapshot.bytes();
        self.writer.shared.wanted().snapshot = Some(snapshot);
        self.writer.shared.work_ready.notify_one();
    }

    /// Makes the next snapshot write all its parts, also those that were stored before (U18).
    pub(crate) fn distrust_parts(&self) {
        lock(&self.writer.shared.verified_parts).clear();
    }

    /// Gives up the snapshots that are not written yet, so that they pin no outdated state (U14).
    pub(crate) fn abandon(&self) {
        let mut wanted = self.writer.shared.wanted();
        wanted.snapshot = None;
        self.writer.shared.abandoned.store(true, Ordering::Relaxed);
    }

    /// Records that the application `name` owns the state. If requests were delivered before an
    /// owner was recorded, a built-in application may be running by mistake. Its name is then
    /// written only with its first snapshot.
    pub(crate) fn set_owner(&self, name: &str, fresh: bool) {
        let at_once = fresh || !crate::built_in::is_built_in(name);
        self.writer.shared.wanted().owner = Some((name.to_owned(), at_once));
        self.writer.shared.work_ready.notify_one();
    }

    /// Allows the snapshots before this checkpoint to be deleted.
    pub(crate) fn settle(&self, at: (Term, Batch)) {
        self.writer.shared.wanted().settled = Some(at);
        self.writer.shared.work_ready.notify_one();
    }

    /// Has the bytes of all deleted files erased, after the deletions that are queued (S16). Returns
    /// the number of this round.
    pub(crate) fn erase_deleted(&mut self) -> u64 {
        self.erasures += 1;
        self.writer.shared.wanted().erasure = Some(Erasure { round: self.erasures, from: 0 });
        self.writer.shared.work_ready.notify_one();
        self.erasures
    }

    /// Whether this round of [`Self::erase_deleted`] has ended.
    pub(crate) fn has_erased(&self, round: u64) -> bool {
        self.writer.shared.erased.load(Ordering::Relaxed) >= round
    }

    /// Takes the checkpoints stored since the last call.
    pub(crate) fn take_stored(&self, counters: &mut ProcessCounters) -> Vec<Checkpoint> {
        // An empty eventfd is not an error.
        let _ = self.writer.shared.wake.read();
        let stored = std::mem::take(&mut *lock(&self.writer.shared.stored));
        counters.snapshots_stored += stored.len() as u64;
        stored
    }

    /// Logs the damaged files that a stored snapshot has replaced, and counts them in the write
    /// file's `header`.
    pub(crate) fn report_mended(&self, header: &impl WordsMut) {
        self.damage.report_mended(&self.path, header);
    }

    /// Reads a piece of a manifest or part for another guest. The receiver verifies it.
    pub(crate) fn piece_of(&self, digest: &Digest, from: u64) -> Option<(u64, Vec<u8>)> {
        snapshots::read_piece(&*self.files, digest, from, PIECE_BYTES)
    }

    /// Fails if the writer thread has died, which only a fault causes, or if the state has outgrown
    /// the sandbox's disk. Both stop all claims.
    pub(crate) fn check(&self) -> Result<(), GuestError> {
        if !self.writer.is_alive() {
            return Err(GuestError::StoreThread { path: self.path.clone() });
        }
        if self.can_outgrow
            && self.writer.shared.too_small.load(Ordering::Relaxed) > DISK_TOO_SMALL_TRIES
        {
            let source = io::Error::other("the state has outgrown its limit `disk`");
            return Err(GuestError::System { what: "store a snapshot", source });
        }
        Ok(())
    }

    /// Odd while the writer thread waits for the disk, and new for each operation.
    pub(crate) fn operation(&self) -> u64 {
        self.writer.shared.operations.number()
    }

    /// Copies the writer thread's counts into `counters`.
    pub(crate) fn count(&self, counters: &mut ProcessCounters) {
        counters.snapshot_bytes_stored = self.writer.shared.bytes.load(Ordering::Relaxed);
        counters.snapshot_store_failures = self.writer.shared.failures.load(Ordering::Relaxed);
        counters.snapshot_files_damaged = self.damage.found();
        counters.snapshots_fail = self.fails().into();
    }

    /// Whether the last write has failed.
    pub(crate) fn fails(&self) -> bool {
        self.writer.shared.fails.load(Ordering::Relaxed)
    }

    /// Loads a part (if `size` is given) or a manifest, without verifying it. Report the result of
    /// the verification to [`Self::on_checked`].
    pub(crate) fn load(&self, digest: &Digest, size: Option<u64>) -> Option<Bytes> {
        let found = match size {
            Some(size) => snapshots::read_part(&*self.files, digest, size),
            None => snapshots::read_manifest(&*self.files, digest),
        };
        found.map(Bytes::from)
    }

    /// Records whether a loaded file was intact. A damaged file is rewritten with the next snapshot
    /// that contains it.
    pub(crate) fn on_checked(&self, digest: Digest, whole: bool) {
        let mut verified_parts = lock(&self.writer.shared.verified_parts);
        if whole {
            verified_parts.insert(digest);
        } else {
            verified_parts.remove(&digest);
            let is_manifest = self.files.size(Name::Manifest(digest)).is_some();
            let name = if is_manifest { Name::Manifest(digest) } else { Name::Part(digest) };
            self.damage.add(Damaged::File(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::snapshots::VerifiedParts;
    use super::*;

    fn open(folder: &Path) -> Store {
        Store::open((folder, folder), 3, Writer::start().unwrap()).unwrap()
    }

    #[test]
    fn what_is_old_goes_although_nothing_can_be_written() {
        let temp = tempfile::tempdir().unwrap();
        let (old, new) = (Snapshot::of_chunks(3, 1, []), Snapshot::of_chunks(3, 2, []));
        let files = Arc::new(Folder::new(temp.path()));
        let mut snapshots = Snapshots::open(files.clone(), None, 3).unwrap();
        for snapshot in [&old, &new] {
            snapshots.put(snapshot, &VerifiedParts::default(), || false).unwrap().unwrap();
        }
        // Nothing can take the place of a folder that is not empty.
        std::fs::create_dir_all(temp.path().join(owner::OWNER).join("in the way")).unwrap();
        let store = open(temp.path());
        store.set_owner("counter", true);
        store.settle((Term(0), Batch(2)));
        let until = std::time::Instant::now() + Duration::from_secs(10);
        let is_there = |snapshot: &Snapshot| {
            snapshots::read_manifest(&*files, &snapshot.checkpoint().digest).is_some()
        };
        while is_there(&old) {
            assert!(std::time::Instant::now() < until, "it keeps the old one");
            thread::yield_now();
        }
        assert!(is_there(&new));
    }

    #[test]
    fn it_is_told_when_the_thread_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let store = open(folder.path());
        store.check().unwrap();
        // As if it had panicked.
        store.writer.shared.stop.store(true, Ordering::Relaxed);
        let until = std::time::Instant::now() + Duration::from_secs(10);
        while store.check().is_ok() {
            assert!(std::time::Instant::now() < until, "the thread goes on");
            store.writer.shared.work_ready.notify_one();
            thread::yield_now();
        }
        let said = store.check().unwrap_err().to_string();
        assert!(said.contains(&folder.path().display().to_string()), "{said}");
    }
}
