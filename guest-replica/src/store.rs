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
//! | `files` | the interface of both storage backends |
//! | `folder` | the backend for a folder |
//! | `uncached` | writes its files past the page cache |
//! | `disk` | the backend for the raw disk of a virtual machine |
//! | `timed` | shows the event loop when the writer waits for the disk |
//! | `offline` | access from the host, for backups |

mod disk;
mod files;
mod folder;
pub(crate) mod missing;
pub mod offline;
pub(crate) mod owner;
mod snapshots;
mod timed;
mod uncached;

use std::collections::BTreeSet;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use nix::sys::eventfd::{EfdFlags, EventFd};
use protocol::limits::PIECE_BYTES;
use protocol::snapshot::Snapshot;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;

use crate::counters::Counters;
use crate::error::GuestError;
use crate::limits::{STORE_LOG_EVERY, STORE_RETRY_MS};
use disk::Disk;
use files::Files;
use folder::Folder;
use owner::Owner;
use snapshots::{Snapshots, VerifiedParts};
use timed::{Operations, TimedFiles};

/// Work for the writer thread. In each field, a newer value replaces the older one.
#[derive(Default)]
struct PendingWork {
    snapshot: Option<Arc<Snapshot>>,
    settled: Option<(Term, Batch)>,
    /// The application's name, and whether it is to be written at once.
    owner: Option<(String, bool)>,
}

impl PendingWork {
    fn has_work(&self) -> bool {
        self.snapshot.is_some() || self.settled.is_some() || self.owner.is_some()
    }
}

/// Locks a mutex and ignores poisoning. This is safe because every update under these locks happens
/// completely or not at all.
fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Shared {
    wanted: Mutex<PendingWork>,
    work_ready: Condvar,
    /// The checkpoints stored since the event loop last checked, one per submitted snapshot.
    stored: Mutex<Vec<Checkpoint>>,
    /// The loop sleeps on this.
    wake: EventFd,
    stop: AtomicBool,
    bytes: AtomicU64,
    failures: AtomicU64,
    /// The last try failed.
    fails: AtomicBool,
    verified_parts: VerifiedParts,
    operations: Operations,
}

impl Shared {
    fn wanted(&self) -> MutexGuard<'_, PendingWork> {
        lock(&self.wanted)
    }

    fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// A guest's store.
pub(crate) struct Store {
    path: PathBuf,
    files: Arc<dyn Files>,
    /// How many servers the cluster has.
    n: usize,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Store {
    /// Opens the store, a folder or a disk, for a cluster of `n` servers.
    ///
    /// Snapshots replace reclaimed records, so they are synced before they are claimed, whatever
    /// the durability setting (R6).
    pub(crate) fn open(path: PathBuf, n: usize) -> Result<Store, GuestError> {
        let failed = |source| GuestError::Store { path: path.clone(), source };
        let (files, owner): (Arc<dyn Files>, _) = if disk::is_disk(&path) {
            (Arc::new(Disk::open(&path).map_err(failed)?), None)
        } else {
            let folder = Folder::new(&path);
            (Arc::new(folder.clone()), Some(Owner::of(folder)))
        };
        let operations = Operations::default();
        let timed = Arc::new(TimedFiles(files.clone(), operations.clone()));
        let snapshots = Snapshots::open(timed, owner, n).map_err(failed)?;
        let wake = EventFd::from_value_and_flags(0, EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)
            .map_err(|error| GuestError::system("create an eventfd")(error.into()))?;
        let shared = Arc::new(Shared {
            wanted: Mutex::default(),
            work_ready: Condvar::new(),
            stored: Mutex::default(),
            wake,
            stop: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            fails: AtomicBool::new(false),
            verified_parts: Mutex::new(BTreeSet::new()),
            operations,
        });
        let thread = thread::Builder::new().name("store".to_owned()).spawn({
            let (shared, path, files) = (shared.clone(), path.clone(), files.clone());
            move || run_writer(snapshots, (&path, files.remedy()), &shared)
        });
        let thread = thread.map_err(GuestError::system("start the store's thread"))?;
        Ok(Store { path, files, n, shared, thread: Some(thread) })
    }

    /// Becomes readable when a snapshot has been stored.
    pub(crate) fn event(&self) -> impl AsFd + '_ {
        self.shared.wake.as_fd()
    }

    /// Whether any whole snapshot is here.
    pub(crate) fn has_snapshots(&self) -> bool {
        snapshots::manifests(&*self.files, self.n).is_ok_and(|(whole, _)| !whole.is_empty())
    }

    /// Queues a snapshot for writing, in place of any snapshot that is still queued.
    pub(crate) fn put(&self, snapshot: Arc<Snapshot>) {
        self.shared.wanted().snapshot = Some(snapshot);
        self.shared.work_ready.notify_one();
    }

    /// Records that the application `name` owns the state. If requests were delivered before an
    /// owner was recorded, a built-in application may be running by mistake. Its name is then
    /// written only with its first snapshot.
    pub(crate) fn set_owner(&self, name: &str, fresh: bool) {
        let at_once = fresh || !crate::built_in::is_built_in(name);
        self.shared.wanted().owner = Some((name.to_owned(), at_once));
        self.shared.work_ready.notify_one();
    }

    /// Allows the snapshots before this checkpoint to be deleted.
    pub(crate) fn settle(&self, at: (Term, Batch)) {
        self.shared.wanted().settled = Some(at);
        self.shared.work_ready.notify_one();
    }

    /// Takes the checkpoints stored since the last call.
    pub(crate) fn take_stored(&self, counters: &mut Counters) -> Vec<Checkpoint> {
        // An empty eventfd is not an error.
        let _ = self.shared.wake.read();
        let stored = std::mem::take(&mut *lock(&self.shared.stored));
        counters.snapshots_stored += stored.len() as u64;
        stored
    }

    /// Reads a piece of a manifest or part for another guest. The receiver verifies it.
    pub(crate) fn piece_of(&self, digest: &Digest, from: u64) -> Option<(u64, Vec<u8>)> {
        snapshots::read_piece(&*self.files, digest, from, PIECE_BYTES)
    }

    /// Fails if the writer thread has died. Only a fault causes that, and it stops all claims.
    pub(crate) fn check(&self) -> Result<(), GuestError> {
        match &self.thread {
            Some(thread) if !thread.is_finished() => Ok(()),
            _ => Err(GuestError::StoreThread { path: self.path.clone() }),
        }
    }

    /// Odd while the writer thread waits for the disk, and new for each operation.
    pub(crate) fn operation(&self) -> u64 {
        self.shared.operations.number()
    }

    /// Copies the writer thread's counts into `counters`.
    pub(crate) fn count(&self, counters: &mut Counters) {
        counters.snapshot_bytes_stored = self.shared.bytes.load(Ordering::Relaxed);
        counters.snapshot_store_failures = self.shared.failures.load(Ordering::Relaxed);
        counters.snapshots_fail = self.shared.fails.load(Ordering::Relaxed).into();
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
        let mut verified_parts = lock(&self.shared.verified_parts);
        if whole {
            verified_parts.insert(digest);
        } else {
            verified_parts.remove(&digest);
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // Hold the lock, so that the thread cannot miss the wake-up between its check and its wait.
        let wanted = self.shared.wanted();
        self.shared.stop.store(true, Ordering::Relaxed);
        drop(wanted);
        self.shared.work_ready.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The writer thread's loop. `path` and `remedy` appear in the warning about a failed write.
fn run_writer(mut snapshots: Snapshots, (path, remedy): (&Path, &str), shared: &Shared) {
    let mut failed = 0;
    while let Some(wanted) = wait_for_work(shared) {
        let done = write_pending(&mut snapshots, &wanted, shared);
        shared.fails.store(done.is_err(), Ordering::Relaxed);
        match done {
            Ok(()) => failed = 0,
            Err(error) => {
                if failed % STORE_LOG_EVERY == 0 {
                    tracing::warn!(
                        "cannot store a snapshot in {}: {error}; trying again. Without snapshots \
                         this server cannot claim checkpoints, and the cluster stops once fewer \
                         than f + 1 servers can. To fix this, {remedy}",
                        path.display()
                    );
                }
                failed += 1;
                shared.failures.fetch_add(1, Ordering::Relaxed);
                retry(wanted, shared);
            }
        }
    }
}

/// Waits for something to do; `None` if the store is to be closed.
fn wait_for_work(shared: &Shared) -> Option<PendingWork> {
    let mut wanted = shared.wanted();
    loop {
        if shared.stopped() {
            return None;
        }
        if wanted.has_work() {
            return Some(std::mem::take(&mut *wanted));
        }
        wanted = shared.work_ready.wait(wanted).unwrap_or_else(PoisonError::into_inner);
    }
}

fn write_pending(
    snapshots: &mut Snapshots,
    wanted: &PendingWork,
    shared: &Shared,
) -> io::Result<()> {
    let own = |(name, at_once): &(String, bool)| snapshots.set_owner(name, *at_once);
    let owned = shared.operations.run(|| wanted.owner.as_ref().map_or(Ok(()), own));
    let put = |snapshot: &Arc<Snapshot>| {
        let bytes = snapshots.put(snapshot, &shared.verified_parts, || shared.stopped())?;
        if let Some(bytes) = bytes {
            shared.bytes.fetch_add(bytes, Ordering::Relaxed);
            let checkpoint = snapshot.checkpoint().clone();
            lock(&shared.stored).push(checkpoint);
            let _ = shared.wake.write(1);
        }
        Ok(())
    };
    let put = wanted.snapshot.as_ref().map_or(Ok(()), put);
    // Delete old snapshots after writing the new one, even if there was no space for it.
    let settled = wanted.settled.map_or(Ok(()), |at| snapshots.settle(at, &shared.verified_parts));
    owned.and(put).and(settled)
}

/// Waits, then requeues the failed work unless newer work has replaced it. New work does not
/// shorten the wait, because each attempt may fill the disk.
fn retry(failed: PendingWork, shared: &Shared) {
    let pause = Duration::from_millis(STORE_RETRY_MS);
    let waiting =
        shared.work_ready.wait_timeout_while(shared.wanted(), pause, |_| !shared.stopped());
    let (mut wanted, _) = waiting.unwrap_or_else(PoisonError::into_inner);
    let PendingWork { snapshot, settled, owner } = failed;
    wanted.snapshot = wanted.snapshot.take().or(snapshot);
    wanted.settled = wanted.settled.max(settled);
    wanted.owner = wanted.owner.take().or(owner);
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let store = Store::open(temp.path().to_owned(), 3).unwrap();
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
        let store = Store::open(folder.path().to_owned(), 3).unwrap();
        store.check().unwrap();
        // As if it had panicked.
        store.shared.stop.store(true, Ordering::Relaxed);
        let until = std::time::Instant::now() + Duration::from_secs(10);
        while store.check().is_ok() {
            assert!(std::time::Instant::now() < until, "the thread goes on");
            store.shared.work_ready.notify_one();
            thread::yield_now();
        }
        let said = store.check().unwrap_err().to_string();
        assert!(said.contains(&folder.path().display().to_string()), "{said}");
    }
}
