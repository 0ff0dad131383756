//! Spools the application's parts of a snapshot to an unnamed temporary file, until they are copied
//! into a backup. They may not fit into memory, and a busy guest would delete them meanwhile.
//!
//! A part that leaves frees its room at once, by hole punching. This file and the backup together
//! thus take the room of one backup.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};
use shared_registers::crypto::Digest;

use crate::files::free_bytes;

/// Only whole blocks can be freed.
const BLOCK_BYTES: u64 = 4096;

pub(super) struct SpoolFile {
    file: File,
    dir: PathBuf,
    /// So many bytes of the disk are not for backups.
    keep_free: u64,
    /// The offset and the size of each part. It has those of one manifest.
    places: BTreeMap<Digest, (u64, u64)>,
    end: u64,
    /// After an error, nothing more is stored.
    error: Option<io::Error>,
}

impl SpoolFile {
    pub(super) fn new(dir: &Path, keep_free: u64) -> io::Result<SpoolFile> {
        let file = tempfile::tempfile_in(dir)?;
        Ok(SpoolFile {
            file,
            dir: dir.into(),
            keep_free,
            places: BTreeMap::new(),
            end: 0,
            error: None,
        })
    }

    /// Other programs may fill the disk at any time, so this precedes each write.
    pub(super) fn check_room(&self, bytes: u64) -> io::Result<()> {
        if free_bytes(&self.dir)?.saturating_sub(self.keep_free) < bytes {
            return Err(io::Error::new(ErrorKind::StorageFull, "the disk has no room for it"));
        }
        Ok(())
    }

    /// [`Self::finish`] returns any error.
    pub(super) fn put(&mut self, digest: Digest, bytes: &[u8]) {
        if self.error.is_none() {
            let size = bytes.len() as u64;
            let write = |()| self.file.write_all_at(bytes, self.end);
            self.error = self.check_room(size).and_then(write).err();
            self.places.insert(digest, (self.end, size));
            self.end += size.next_multiple_of(BLOCK_BYTES);
        }
    }

    pub(super) fn finish(mut self) -> io::Result<SpoolFile> {
        self.error.take().map_or(Ok(self), Err)
    }

    pub(super) fn get(&self, digest: &Digest) -> io::Result<Vec<u8>> {
        let (at, size) = *self.places.get(digest).ok_or(ErrorKind::NotFound)?;
        let mut bytes = vec![0; size as usize];
        self.file.read_exact_at(&mut bytes, at).map(|()| bytes)
    }

    pub(super) fn free(&mut self, digest: &Digest) {
        let Some((at, size)) = self.places.remove(digest) else { return };
        let how = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        // Some file systems free the room only at the end.
        let _ = fallocate(&self.file, how, at as i64, size.next_multiple_of(BLOCK_BYTES) as i64);
    }
}
