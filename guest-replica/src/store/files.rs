//! The interface of a storage backend: it reads, lists, deletes and atomically writes files that
//! are named by digest.

use std::io;

use shared_registers::crypto::Digest;

/// A file's name: its kind and the expected digest of its contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    /// A snapshot's manifest.
    Manifest(Digest),
    /// A part of snapshots.
    Part(Digest),
}

/// A storage backend. One thread writes. Others may read concurrently, and verify what they read.
pub(super) trait Files: Send + Sync {
    /// The names of all files.
    fn names(&self) -> io::Result<Vec<Name>>;

    /// How long a file is, if it is there.
    fn size(&self, name: Name) -> Option<u64>;

    /// Reads at most `max` bytes from offset `from`. A damaged file may give fewer.
    fn read(&self, name: Name, from: u64, max: u64) -> io::Result<Vec<u8>>;

    /// Writes a file, in place of one that has this name.
    fn write(&self, name: Name, pieces: &[&[u8]]) -> io::Result<()>;

    /// Deletes a file, unless it is gone already.
    fn delete(&self, name: Name) -> io::Result<()>;

    /// Makes all files survive a crash of the machine.
    fn sync(&self) -> io::Result<()>;

    /// Gives the space of deleted files back, if that does not happen by itself (U16).
    fn trim(&self) -> io::Result<()> {
        Ok(())
    }

    /// Erases some of the bytes that deleted files have left, beginning at the offset `from` (S16).
    /// Returns where to go on, or `None` at the end. The default is for a backend that shows no
    /// deleted bytes, such as a file system.
    fn erase_deleted(&self, _from: u64) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// The bytes in use and the size, if the backend has a fixed one.
    fn usage(&self) -> Option<(u64, u64)> {
        None
    }

    /// How many of the backend's own indexes are damaged.
    fn damaged_indexes(&self) -> usize {
        0
    }

    /// Advice for the operator when writes fail.
    fn remedy(&self) -> &'static str;
}
