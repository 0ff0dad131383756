//! Stores snapshot files on a raw disk, in a custom format. It is a device in a virtual machine,
//! and a file in the sandbox.
//!
//! A compromised guest may have written the disk, so the kernel must not mount it. This module
//! reads the disk itself and tolerates any contents. An [index](index) maps files to blocks:
//!
//! ```text
//! 1 MiB unused | index | index | blocks
//! ```
//!
//! Kernels look for partitions in the first MiB, so the host zeroes it before each start.
//!
//! The index alternates between two slots. It is written after all its files are on the disk.
//! Blocks in the last index are not overwritten until the next index is stored. A power failure
//! therefore loses only the changes since the last index. A disk without a valid index counts as
//! empty.

mod erasing;
pub mod fuzzing;
mod index;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::path::Path;
use std::sync::Mutex;

use nix::fcntl::{FallocateFlags, fallocate};
use shared_registers::codec::Malformed;

use super::files::{Files, Name};
use super::lock;
use crate::limits::{DISK_INDEX_BYTES, STORE_BUFFER_BYTES, TRIMMED_PART};
use index::{Allocation, HEAD_BYTES, Head, Index, Run, gaps};

/// Bytes of a block.
const BLOCK: u64 = 4096;
/// Unused bytes at the start of the disk.
const START: u64 = 1 << 20;
/// The offsets of the two index slots.
const INDEX_AT: [u64; 2] = [START, START + DISK_INDEX_BYTES as u64];
/// The first block for files.
const FIRST_BLOCK: u32 = ((START + 2 * DISK_INDEX_BYTES as u64) / BLOCK) as u32;

/// Whether this is a disk, or a link to one.
pub(super) fn is_disk(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.file_type().is_block_device())
}

/// The operations of a block device.
pub(super) trait Device: Send + Sync {
    /// Fills `bytes` from offset `at`.
    fn read_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;
    /// Writes `bytes` at offset `at`.
    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;
    /// Makes all earlier writes survive a power failure.
    fn sync(&self) -> io::Result<()>;
    /// Frees the storage of these bytes, if it can. Their content is lost.
    fn discard(&self, _at: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
}

impl Device for File {
    fn read_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn discard(&self, at: u64, bytes: u64) -> io::Result<()> {
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(fallocate(self, hole, at as i64, bytes as i64)?)
    }
}

/// This process's view of the disk.
struct State {
    files: BTreeMap<Name, Allocation>,
    /// Files written since the last index. They are lost if the next index cannot be written.
    fresh: BTreeSet<Name>,
    /// Whether `files` differs from the last index.
    changed: bool,
    /// The blocks that the last index uses.
    indexed: Vec<Run>,
    /// The blocks that neither the last index nor `files` uses, lowest first.
    free: Vec<Run>,
    generation: u64,
    /// The slot that holds the last index.
    side: usize,
    /// Which slots are damaged.
    damaged: [bool; 2],
    /// Whether the slot `side` holds a valid index.
    has_index: bool,
    /// The most blocks in use since the last trim. An earlier process may have used all.
    most_used: u64,
    /// From this block on, none was written since then.
    untouched: u32,
}

/// A disk with files.
pub(super) struct Disk<D = File> {
    device: D,
    /// The number of blocks.
    end: u32,
    /// The offset from which free blocks are discarded.
    holes_from: u64,
    /// The writer thread changes this. It does not hold the lock during I/O.
    state: Mutex<State>,
}

impl Disk {
    pub(super) fn open(path: &Path) -> io::Result<Disk> {
        let mut file = OpenOptions::new().read(true).write(true).open(path)?;
        let bytes = file.seek(SeekFrom::End(0))?;
        Ok(Disk::on(file, bytes))
    }
}

impl<D: Device> Disk<D> {
    /// Reads the newest valid index from a device of size `bytes`.
    pub(super) fn on(device: D, bytes: u64) -> Disk<D> {
        let end = u32::try_from(bytes / BLOCK).unwrap_or(u32::MAX);
        let slots = [0, 1].map(|side| read_index(&device, side, end));
        let damaged = slots.each_ref().map(Result::is_err);
        let found = slots.into_iter().zip(0..).filter_map(|(slot, side)| Some((slot.ok()??, side)));
        let newest = found.max_by(|((a, _), _), ((b, _), _)| a.cmp_generation(b));
        let has_index = newest.is_some();
        let ((index, free), side) = newest.unwrap_or_else(|| {
            let empty = Index { generation: 0, files: BTreeMap::new() };
            let free = gaps(Vec::new(), end).unwrap_or_default();
            ((empty, free), 1)
        });
        let Index { generation, files } = index;
        let indexed = runs(&files);
        let fresh = BTreeSet::new();
        let state = State {
            files,
            fresh,
            changed: false,
            indexed,
            free,
            generation,
            side,
            damaged,
            has_index,
            most_used: end.into(),
            untouched: end,
        };
        Disk { device, end, holes_from: u64::MAX, state: Mutex::new(state) }
    }

    /// Lets [`Files::trim`] discard free blocks, `from` this offset on.
    pub(super) fn with_holes(self, from: u64) -> Disk<D> {
        Disk { holes_from: from, ..self }
    }

    /// Writes an index of all files, if there is anything new.
    fn write_index(&self) -> io::Result<()> {
        let (bytes, side) = {
            let state = lock(&self.state);
            if !state.changed {
                return Ok(());
            }
            (index::encode(state.generation.wrapping_add(1), &state.files), 1 - state.side)
        };
        if bytes.len() > DISK_INDEX_BYTES {
            return Err(full("too many files for the disk's index".to_owned()));
        }
        self.device.sync()?;
        self.device.write_at(&bytes, INDEX_AT[side])?;
        if !lock(&self.state).has_index {
            // Otherwise the next guest would report the damage again. Or it would take an index that
            // an intruder has left, and that fits once the disk has grown.
            self.device.write_at(&[0; HEAD_BYTES], INDEX_AT[1 - side])?;
        }
        self.device.sync()?;
        let mut state = lock(&self.state);
        state.generation = state.generation.wrapping_add(1);
        state.side = side;
        state.damaged = [false; 2];
        state.has_index = true;
        state.changed = false;
        state.fresh.clear();
        state.most_used = state.most_used.max(state.used(self.end));
        state.indexed = runs(&state.files);
        state.count_free(self.end);
        Ok(())
    }

    /// Allocates blocks for `bytes` bytes. A deleted file's blocks become free with the next index.
    fn allocate(&self, bytes: u64) -> io::Result<Vec<Run>> {
        let blocks = bytes.div_ceil(BLOCK);
        if let Some(found) = lock(&self.state).take(blocks) {
            return Ok(found);
        }
        self.sync()?;
        lock(&self.state).take(blocks).ok_or_else(|| {
            let mib = |bytes: u64| bytes.div_ceil(1 << 20);
            let all = mib(u64::from(self.end) * BLOCK);
            full(format!("a file of {} MiB does not fit on this disk of {all} MiB", mib(bytes)))
        })
    }

    fn write_to(&self, runs: &[Run], pieces: &[&[u8]]) -> io::Result<()> {
        let to = Runs { device: &self.device, runs: runs.iter(), at: 0, end: 0 };
        let mut to = BufWriter::with_capacity(STORE_BUFFER_BYTES, to);
        pieces.iter().try_for_each(|piece| to.write_all(piece))?;
        // Pad to whole blocks to avoid a read-modify-write.
        let size: usize = pieces.iter().map(|piece| piece.len()).sum();
        let rest = size.next_multiple_of(BLOCK as usize) - size;
        to.write_all(&[0; BLOCK as usize][..rest])?;
        to.flush()
    }
}

impl State {
    /// The blocks that files take.
    fn used(&self, end: u32) -> u64 {
        let free: u64 = self.free.iter().map(|run| u64::from(run.blocks)).sum();
        u64::from(end.saturating_sub(FIRST_BLOCK)) - free
    }

    /// Forgets the files written since the last index, because they may be incomplete on the disk.
    fn forget_fresh(&mut self, end: u32) {
        for name in std::mem::take(&mut self.fresh) {
            self.files.remove(&name);
        }
        self.count_free(end);
    }

    fn count_free(&mut self, end: u32) {
        let mut taken = self.indexed.clone();
        let fresh = self.fresh.iter().filter_map(|name| self.files.get(name));
        taken.extend(fresh.flat_map(|place| &place.runs));
        self.free = gaps(taken, end).expect("what was free is taken once");
    }

    /// Takes free blocks from the first run that is large enough, or else the lowest ones.
    fn take(&mut self, blocks: u64) -> Option<Vec<Run>> {
        let free: u64 = self.free.iter().map(|run| u64::from(run.blocks)).sum();
        let mut missing = u32::try_from(blocks).ok().filter(|_| blocks <= free)?;
        let start = self.free.iter().position(|run| run.blocks >= missing).unwrap_or(0);
        let (mut taken, mut next) = (Vec::new(), start);
        while missing > 0 {
            let run = &mut self.free[next];
            let part = run.split_off(missing);
            missing -= part.blocks;
            next += usize::from(run.blocks == 0);
            self.untouched = self.untouched.max(part.first + part.blocks);
            taken.push(part);
        }
        self.free.drain(start..next);
        Some(taken)
    }
}

/// Whether a write has failed for the size of the disk, and not for the file system below it.
pub(super) fn is_too_small(error: &io::Error) -> bool {
    error.kind() == ErrorKind::StorageFull && error.raw_os_error().is_none()
}

fn full(why: String) -> io::Error {
    io::Error::new(ErrorKind::StorageFull, why)
}

fn runs(files: &BTreeMap<Name, Allocation>) -> Vec<Run> {
    files.values().flat_map(|place| &place.runs).copied().collect()
}

/// Returns the index in one slot and its free blocks, or `None` if the slot is unused or its index
/// does not fit this disk. Fails if the slot is damaged.
fn read_index(
    device: &impl Device,
    side: usize,
    end: u32,
) -> Result<Option<(Index, Vec<Run>)>, Malformed> {
    let mut head = [0; HEAD_BYTES];
    let head = match device.read_at(&mut head, INDEX_AT[side]) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        Err(_) => return Err(Malformed),
        Ok(()) if head == [0; HEAD_BYTES] => return Ok(None),
        Ok(()) => Head::decode(&head)?,
    };
    let mut bytes = vec![0; head.len];
    device.read_at(&mut bytes, INDEX_AT[side] + HEAD_BYTES as u64).map_err(|_| Malformed)?;
    match index::decode(&head, &bytes, end) {
        Err(Malformed) if head.covers(&bytes) => Ok(None),
        decoded => decoded.map(Some),
    }
}

impl<D: Device> Files for Disk<D> {
    fn names(&self) -> io::Result<Vec<Name>> {
        Ok(lock(&self.state).files.keys().copied().collect())
    }

    fn size(&self, name: Name) -> Option<u64> {
        lock(&self.state).files.get(&name).map(|place| place.size)
    }

    /// An I/O error counts as damage and gives a short result.
    fn read(&self, name: Name, from: u64, max: u64) -> io::Result<Vec<u8>> {
        let place = lock(&self.state).files.get(&name).cloned();
        let place = place.ok_or(ErrorKind::NotFound)?;
        let mut bytes = vec![0; place.size.saturating_sub(from).min(max) as usize];
        let (mut skip, mut done) = (from, 0);
        for run in &place.runs {
            let size = u64::from(run.blocks) * BLOCK;
            if skip >= size {
                skip -= size;
                continue;
            }
            let len = (bytes.len() - done).min((size - skip) as usize);
            let at = u64::from(run.first) * BLOCK + skip;
            if self.device.read_at(&mut bytes[done..done + len], at).is_err() {
                bytes.truncate(done);
                break;
            }
            (skip, done) = (0, done + len);
        }
        Ok(bytes)
    }

    fn write(&self, name: Name, pieces: &[&[u8]]) -> io::Result<()> {
        let size = pieces.iter().map(|piece| piece.len() as u64).sum();
        let runs = self.allocate(size)?;
        let written = self.write_to(&runs, pieces);
        let mut state = lock(&self.state);
        if let Err(error) = written {
            state.count_free(self.end);
            return Err(error);
        }
        state.files.insert(name, Allocation { size, runs });
        state.fresh.insert(name);
        state.changed = true;
        Ok(())
    }

    fn delete(&self, name: Name) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.changed |= state.files.remove(&name).is_some();
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let written = self.write_index();
        written.inspect_err(|_| lock(&self.state).forget_fresh(self.end))
    }

    fn trim(&self) -> io::Result<()> {
        // No block of the last index may go.
        self.sync()?;
        let mut state = lock(&self.state);
        let used = state.used(self.end);
        if state.most_used.saturating_sub(used) <= state.most_used / TRIMMED_PART {
            return Ok(());
        }
        let (free, untouched) = (state.free.clone(), state.untouched);
        state.most_used = used;
        state.untouched = state.indexed.iter().map(|run| run.first + run.blocks).max().unwrap_or(0);
        drop(state);
        for run in free {
            let from = self.holes_from.max(u64::from(run.first) * BLOCK);
            let until = u64::from(untouched.min(run.first + run.blocks)) * BLOCK;
            if from < until {
                self.device.discard(from, until - from)?;
            }
        }
        Ok(())
    }

    fn erase_deleted(&self, from: u64) -> io::Result<Option<u64>> {
        // The blocks of a deleted file become free only with the next index.
        self.sync()?;
        let next = self.erase_free_blocks(from)?;
        self.device.sync()?;
        Ok(next)
    }

    fn usage(&self) -> Option<(u64, u64)> {
        let free: u64 = lock(&self.state).free.iter().map(|run| u64::from(run.blocks)).sum();
        let all = u64::from(self.end);
        Some(((all - free) * BLOCK, all * BLOCK)).filter(|_| self.end < u32::MAX)
    }

    fn damaged_indexes(&self) -> usize {
        lock(&self.state).damaged.iter().filter(|damaged| **damaged).count()
    }

    fn remedy(&self) -> &'static str {
        "free space on the host, or give the guest a larger --disk"
    }
}

/// Writes to runs of blocks, one after the other.
struct Runs<'a, D> {
    device: &'a D,
    /// The remaining runs.
    runs: std::slice::Iter<'a, Run>,
    /// The current offset on the disk.
    at: u64,
    /// The offset at which the current run ends.
    end: u64,
}

impl<D: Device> Write for Runs<'_, D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.at == self.end {
            let Some(run) = self.runs.next() else { return Ok(0) };
            self.at = u64::from(run.first) * BLOCK;
            self.end = self.at + u64::from(run.blocks) * BLOCK;
        }
        let len = bytes.len().min((self.end - self.at) as usize);
        self.device.write_at(&bytes[..len], self.at)?;
        self.at += len as u64;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
