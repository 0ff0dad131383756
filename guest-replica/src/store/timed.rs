//! Marks each operation of the store that waits for the disk, so that the event loop can time it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::files::{Files, Name};

/// A number that is odd while the writer thread waits for the disk, and new for each operation.
#[derive(Clone, Default)]
pub(super) struct Operations(Arc<AtomicU64>);

impl Operations {
    /// Runs an operation. Calls must not be nested.
    pub(super) fn run<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.0.fetch_add(1, Ordering::Relaxed);
        let result = operation();
        self.0.fetch_add(1, Ordering::Relaxed);
        result
    }

    pub(super) fn number(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A backend whose changes count as [`Operations`].
pub(super) struct TimedFiles(pub(super) Arc<dyn Files>, pub(super) Operations);

impl Files for TimedFiles {
    fn names(&self) -> io::Result<Vec<Name>> {
        self.0.names()
    }

    fn size(&self, name: Name) -> Option<u64> {
        self.0.size(name)
    }

    fn read(&self, name: Name, from: u64, max: u64) -> io::Result<Vec<u8>> {
        self.0.read(name, from, max)
    }

    fn write(&self, name: Name, pieces: &[&[u8]]) -> io::Result<()> {
        self.1.run(|| self.0.write(name, pieces))
    }

    fn delete(&self, name: Name) -> io::Result<()> {
        self.1.run(|| self.0.delete(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.1.run(|| self.0.sync())
    }

    fn trim(&self) -> io::Result<()> {
        self.1.run(|| self.0.trim())
    }

    fn erase_deleted(&self, from: u64) -> io::Result<Option<u64>> {
        self.1.run(|| self.0.erase_deleted(from))
    }

    fn remedy(&self) -> &'static str {
        self.0.remedy()
    }
}
