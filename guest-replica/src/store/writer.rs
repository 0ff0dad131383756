//! The thread that writes snapshots. The newest pending work goes in. Stored checkpoints come out,
//! and an eventfd announces them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::sys::eventfd::{EfdFlags, EventFd};
use protocol::snapshot::Snapshot;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;

use super::disk::is_too_small;
use super::lock;
use super::snapshots::{Snapshots, VerifiedParts};
use super::timed::Operations;
use crate::error::GuestError;
use crate::limits::{STORE_LOG_EVERY, STORE_RETRY_MS, TRIM_AFTER_MS};

/// Work for the writer thread. In each field, a newer value replaces the older one.
#[derive(Default)]
pub(super) struct PendingWork {
    pub(super) snapshot: Option<Arc<Snapshot>>,
    pub(super) settled: Option<(Term, Batch)>,
    /// The application's name, and whether it is to be written at once.
    pub(super) owner: Option<(String, bool)>,
    pub(super) erasure: Option<Erasure>,
}

/// The rest of one round of erasing deleted files. It goes in steps, so that snapshots need not wait.
#[derive(Clone, Copy)]
pub(super) struct Erasure {
    pub(super) round: u64,
    /// Where the next step begins. See [`Files::erase_deleted`](super::files::Files::erase_deleted).
    pub(super) from: u64,
}

impl PendingWork {
    fn has_work(&self) -> bool {
        self.snapshot.is_some()
            || self.settled.is_some()
            || self.owner.is_some()
            || self.erasure.is_some()
    }
}

pub(super) struct Shared {
    pub(super) wanted: Mutex<PendingWork>,
    pub(super) work_ready: Condvar,
    /// The checkpoints stored since the event loop last checked, one per submitted snapshot.
    pub(super) stored: Mutex<Vec<Checkpoint>>,
    /// The loop sleeps on this.
    pub(super) wake: EventFd,
    pub(super) stop: AtomicBool,
    /// The snapshot that is being written is of no use any more.
    pub(super) abandoned: AtomicBool,
    pub(super) bytes: AtomicU64,
    pub(super) failures: AtomicU64,
    /// How many tries in a row have found the disk too small.
    pub(super) too_small: AtomicU64,
    /// The last try failed.
    pub(super) fails: AtomicBool,
    /// The last round of an [`Erasure`] that has ended.
    pub(super) erased: AtomicU64,
    pub(super) verified_parts: VerifiedParts,
    pub(super) operations: Operations,
}

impl Shared {
    pub(super) fn wanted(&self) -> MutexGuard<'_, PendingWork> {
        lock(&self.wanted)
    }

    pub(super) fn stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// The store to write to, and its path and remedy for the warning about a failed write.
type Job = (Snapshots, PathBuf, &'static str);

/// The thread. It exists before its store, because a sandboxed guest cannot start one later (W2).
pub(crate) struct Writer {
    pub(super) shared: Arc<Shared>,
    job: Option<SyncSender<Job>>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Returns once the thread runs.
    pub(crate) fn start() -> Result<Writer, GuestError> {
        let wake = EventFd::from_value_and_flags(0, EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)
            .map_err(|error| GuestError::system("create an eventfd")(error.into()))?;
        let shared = Arc::new(Shared {
            wanted: Mutex::default(),
            work_ready: Condvar::new(),
            stored: Mutex::default(),
            wake,
            stop: AtomicBool::new(false),
            abandoned: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            too_small: AtomicU64::new(0),
            fails: AtomicBool::new(false),
            erased: AtomicU64::new(0),
            verified_parts: Mutex::default(),
            operations: Operations::default(),
        });
        let ((job, jobs), (running, runs)) = (sync_channel::<Job>(1), sync_channel(1));
        let theirs = shared.clone();
        let thread = thread::Builder::new().name("store".to_owned()).spawn(move || {
            let _ = running.send(());
            if let Ok((snapshots, path, remedy)) = jobs.recv() {
                run_writer(snapshots, (&path, remedy), &theirs);
            }
        });
        let thread = thread.map_err(GuestError::system("start the store's thread"))?;
        let _ = runs.recv();
        Ok(Writer { shared, job: Some(job), thread: Some(thread) })
    }

    /// Gives the thread its store.
    pub(super) fn assign(&mut self, job: Job) {
        if let Some(thread) = self.job.take() {
            // A thread that has died shows in `is_alive`.
            let _ = thread.send(job);
        }
    }

    pub(super) fn is_alive(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Hold the lock, so that the thread cannot miss the wake-up between its check and its wait.
        let wanted = self.shared.wanted();
        self.shared.stop.store(true, Ordering::Relaxed);
        drop((wanted, self.job.take()));
        self.shared.work_ready.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The writer thread's loop. `path` and `remedy` appear in the warning about a failed write.
fn run_writer(mut snapshots: Snapshots, (path, remedy): (&Path, &str), shared: &Shared) {
    let (mut failed, mut trim_at) = (0, None);
    while let Some(mut wanted) = wait_for_work(shared, trim_at) {
        let done = write_pending(&mut snapshots, &mut wanted, shared);
        if trim_at.take_if(|at| Instant::now() >= *at).is_some()
            && let Err(error) = snapshots.trim()
        {
            tracing::debug!(%error, "cannot give free blocks back");
        } else if wanted.settled.is_some() {
            trim_at.get_or_insert(Instant::now() + Duration::from_millis(TRIM_AFTER_MS));
        }
        shared.fails.store(done.is_err(), Ordering::Relaxed);
        match done.as_ref().is_err_and(is_too_small) {
            true => _ = shared.too_small.fetch_add(1, Ordering::Relaxed),
            false => shared.too_small.store(0, Ordering::Relaxed),
        }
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

/// Waits for something to do, at most `until` then; `None` if the store is to be closed.
fn wait_for_work(shared: &Shared, until: Option<Instant>) -> Option<PendingWork> {
    let mut wanted = shared.wanted();
    loop {
        if shared.stopped() {
            return None;
        }
        let left = until.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
        if wanted.has_work() || left.is_zero() {
            shared.abandoned.store(false, Ordering::Relaxed);
            return Some(std::mem::take(&mut *wanted));
        }
        wanted =
            shared.work_ready.wait_timeout(wanted, left).unwrap_or_else(PoisonError::into_inner).0;
    }
}

fn write_pending(
    snapshots: &mut Snapshots,
    wanted: &mut PendingWork,
    shared: &Shared,
) -> io::Result<()> {
    let own = |(name, at_once): &(String, bool)| snapshots.set_owner(name, *at_once);
    let owned = shared.operations.run(|| wanted.owner.as_ref().map_or(Ok(()), own));
    let stopped = || shared.stopped() || shared.abandoned.load(Ordering::Relaxed);
    let put = |snapshot: &Arc<Snapshot>| snapshots.put(snapshot, &shared.verified_parts, stopped);
    let put = wanted.snapshot.as_ref().map_or(Ok(None), put);
    if let (Ok(Some(bytes)), Some(snapshot)) = (&put, &wanted.snapshot) {
        shared.bytes.fetch_add(*bytes, Ordering::Relaxed);
        let checkpoint = snapshot.checkpoint().clone();
        // U14: the replica counts its memory as free from now on.
        wanted.snapshot = None;
        lock(&shared.stored).push(checkpoint);
        let _ = shared.wake.write(1);
    }
    // Delete old snapshots after writing the new one, even if there was no space for it.
    let settled = wanted.settled.map_or(Ok(()), |at| snapshots.settle(at, &shared.verified_parts));
    // A server that cannot store a snapshot must still erase the deleted ones.
    let erase = |erasure| erase_some(snapshots, erasure, shared);
    let erased = settled.and_then(|()| wanted.erasure.map_or(Ok(()), erase));
    owned.and(put).and(erased)
}

/// Does one step of an erasure, and queues the next one unless a newer round has replaced it.
fn erase_some(snapshots: &Snapshots, erasure: Erasure, shared: &Shared) -> io::Result<()> {
    match snapshots.erase_deleted(erasure.from)? {
        Some(from) => _ = shared.wanted().erasure.get_or_insert(Erasure { from, ..erasure }),
        None => shared.erased.store(erasure.round, Ordering::Relaxed),
    }
    Ok(())
}

/// Waits, then requeues the failed work unless newer work has replaced it. New work does not
/// shorten the wait, because each attempt may fill the disk.
fn retry(failed: PendingWork, shared: &Shared) {
    let pause = Duration::from_millis(STORE_RETRY_MS);
    let waiting =
        shared.work_ready.wait_timeout_while(shared.wanted(), pause, |_| !shared.stopped());
    let (mut wanted, _) = waiting.unwrap_or_else(PoisonError::into_inner);
    let PendingWork { snapshot, settled, owner, erasure } = failed;
    let snapshot = snapshot.filter(|_| !shared.abandoned.load(Ordering::Relaxed));
    wanted.snapshot = wanted.snapshot.take().or(snapshot);
    wanted.settled = wanted.settled.max(settled);
    wanted.owner = wanted.owner.take().or(owner);
    wanted.erasure = wanted.erasure.or(erasure);
}
