//! A simulated snapshot store that survives guest restarts (section 6). It takes reads and writes,
//! and returns completion events after a delay.
//!
//! A guest claims a checkpoint only after its snapshot is stored. Some writes fail and are retried.
//! A write in progress is lost when the guest crashes. The disk keeps a snapshot until the guest
//! releases it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use protocol::application::Bytes;
use protocol::guest::Event;
use protocol::limits::PIECE_BYTES;
use protocol::snapshot::Snapshot;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Micros, ServerId, Term};
use shared_registers::limits::CLAIMS_HELD;
use shared_registers::record::Checkpoint;

/// Snapshots kept on a disk: one per claim that hosts keep of a writer, plus the stable one.
pub const SNAPSHOTS_KEPT: usize = CLAIMS_HELD + 1;

/// One in this many writes fails.
const FAILS_EVERY: u64 = 5;

/// The disk of a guest's machine. Clones are one disk.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<VecDeque<Arc<Snapshot>>>>);

impl Disk {
    fn kept(&self) -> MutexGuard<'_, VecDeque<Arc<Snapshot>>> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Deletes all snapshots.
    pub fn wipe(&self) {
        self.kept().clear();
    }

    /// Whether the disk has a snapshot whose cut covers this many records of a stream.
    pub fn covers(&self, writer: ServerId, upto: u64) -> bool {
        let cut = |snapshot: &Arc<Snapshot>| snapshot.checkpoint().cut[writer.index()];
        self.kept().iter().any(|snapshot| cut(snapshot) >= upto)
    }

    /// Reads a piece of the data with this digest, for another guest.
    pub(super) fn piece_of(&self, digest: &Digest, from: u64) -> Option<(u64, Vec<u8>)> {
        self.kept().iter().find_map(|snapshot| snapshot.read_at(digest, from, PIECE_BYTES))
    }

    /// Reads all of the data with this digest.
    fn read(&self, digest: &Digest) -> Option<Bytes> {
        let kept = self.kept();
        let (_, bytes) = kept.iter().find_map(|kept| kept.read_at(digest, 0, usize::MAX))?;
        Some(bytes.into())
    }
}

fn at(snapshot: &Snapshot) -> (Term, Batch) {
    (snapshot.checkpoint().term, snapshot.checkpoint().batch)
}

/// A running guest's access to its disk.
pub(super) struct Store {
    disk: Disk,
    /// How long it takes to write a snapshot.
    takes: Micros,
    /// What is being read, and until when.
    reading: VecDeque<(Micros, Digest)>,
    /// What is being written, and until when.
    writing: Option<(Micros, Arc<Snapshot>)>,
    /// The newest snapshot that waits to be written.
    waiting: Option<Arc<Snapshot>>,
    settled: Option<(Term, Batch)>,
    /// Snapshots that it began to write.
    tries: u64,
}

impl Store {
    pub(super) fn new(disk: Disk, takes: Micros) -> Store {
        Store {
            disk,
            takes,
            reading: VecDeque::new(),
            writing: None,
            waiting: None,
            settled: None,
            tries: 0,
        }
    }

    pub(super) fn put(&mut self, now: Micros, snapshot: Arc<Snapshot>) {
        match self.writing {
            None => self.writing = Some((now.plus(self.takes), snapshot)),
            Some(_) => self.waiting = Some(snapshot),
        }
    }

    /// Begins to read what has this digest, whatever its size.
    pub(super) fn load(&mut self, now: Micros, digest: Digest, _: Option<u64>) {
        self.reading.push_back((now.plus(Micros(self.takes.0 / 8)), digest));
    }

    /// Returns an event for each read and write that has completed.
    pub(super) fn take_completions(&mut self, now: Micros) -> Vec<Event<'static>> {
        let mut news = Vec::new();
        while self.reading.front().is_some_and(|(until, _)| *until <= now)
            && let Some((_, digest)) = self.reading.pop_front()
        {
            news.push(Event::Loaded(digest, self.disk.read(&digest)));
        }
        while let Some(checkpoint) = self.take_stored(now) {
            news.push(Event::Stored(checkpoint));
        }
        news
    }

    fn take_stored(&mut self, now: Micros) -> Option<Checkpoint> {
        let (_, snapshot) = self.writing.take_if(|(until, _)| *until <= now)?;
        self.tries += 1;
        if self.tries.is_multiple_of(FAILS_EVERY) {
            self.writing = Some((now.plus(self.takes), snapshot));
            return None;
        }
        let next = self.waiting.take();
        self.writing = next.map(|next| (now.plus(self.takes), next));
        let checkpoint = snapshot.checkpoint().clone();
        let mut kept = self.disk.kept();
        kept.retain(|other| other.checkpoint() != &checkpoint);
        let place = kept.partition_point(|other| at(other) <= at(&snapshot));
        kept.insert(place, snapshot);
        if kept.len() > SNAPSHOTS_KEPT {
            // The very first is the stable one.
            kept.remove(if place == 1 { 2 } else { 1 });
        }
        drop(kept);
        self.prune();
        Some(checkpoint)
    }

    /// Allows snapshots before this stable checkpoint to be deleted once newer ones are stored.
    pub(super) fn settle(&mut self, settled: (Term, Batch)) {
        self.settled = self.settled.max(Some(settled));
        self.prune();
    }

    fn prune(&mut self) {
        if self.writing.is_none()
            && let Some(settled) = self.settled.take()
        {
            self.disk.kept().retain(|snapshot| at(snapshot) >= settled);
        }
    }

    pub(super) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// When something will have been read or written.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        let writing = self.writing.as_ref().map(|(until, _)| *until);
        writing.into_iter().chain(self.reading.front().map(|(until, _)| *until)).min()
    }
}
