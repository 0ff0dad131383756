//! The shared memory between a host and its guest: mapped files as atomic 64-bit words, ring
//! buffers in those words, and the [`Doorbell`] by which one side wakes the other.
//!
//! Either side may change a file at any time, and one side may be hostile. A byte slice into such
//! memory would be undefined behaviour, and its contents could change between a check and their
//! use. So this module never creates one. Each word is loaded once into private memory, and is
//! checked and used there. Higher layers use the [`Words`] trait, which mapped files, private
//! memory and a model checker's atomics implement.

use std::fs::File;
use std::io;
use std::ops::BitOrAssign;
use std::os::unix::fs::FileExt;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use memmap2::{Advice, MmapOptions, MmapRaw};
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use crate::ids::ServerId;
use crate::limits::{MAX_SERVERS, POPULATED_BYTES};

mod bus;

pub use bus::{SigbusGuard, explain_bus_errors, explain_full_disk};

/// The size of a file's header, and the unit in which a file is zeroed. The machine's pages may be
/// larger: `fallocate` takes any range, and `memmap2` aligns those of `madvise` and `msync`.
const PAGE_BYTES: usize = 4096;

/// Memory that can be loaded word by word.
pub trait Words {
    /// How many words there are.
    fn len(&self) -> usize;
    /// Loads word `index`.
    fn load(&self, index: usize, order: Ordering) -> u64;
    /// A full fence.
    fn fence(&self) {
        fence(Ordering::SeqCst);
    }
    /// Appends the bytes of `count` words from `start` on to `out`, each loaded once.
    fn copy_out(&self, start: usize, count: usize, out: &mut Vec<u8>) {
        for index in start..start + count {
            out.extend_from_slice(&self.load(index, Ordering::Relaxed).to_le_bytes());
        }
    }
    /// Whether there are no words.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Memory that can also be stored to.
pub trait WordsMut: Words {
    /// Stores word `index`.
    fn store(&self, index: usize, value: u64, order: Ordering);
    /// Syncs all stores to disk, if a file backs this memory.
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    /// Like [`Self::sync`], but need only cover the bytes `from..to`.
    fn sync_part(&self, _from: u64, _to: u64) -> io::Result<()> {
        self.sync()
    }
    /// Makes `count` words from `start` on zero.
    fn clear(&self, start: usize, count: usize) {
        (start..start + count).for_each(|index| self.store(index, 0, Ordering::Relaxed));
    }
    /// Stores `bytes` from word `start` on. Callers must not rely on the rest of the last word.
    fn copy_in(&self, start: usize, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for (i, word) in words.iter().enumerate() {
            self.store(start + i, u64::from_le_bytes(*word), Ordering::Relaxed);
        }
        if !rest.is_empty() {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            self.store(start + words.len(), u64::from_le_bytes(last), Ordering::Relaxed);
        }
    }
}

/// Words in this process's own memory.
pub struct VecWords(Mapping);

impl VecWords {
    /// `words` words of zero. They take memory only where they are written.
    pub fn new(words: usize) -> VecWords {
        // An anonymous mapping gets its pages on first use. The allocator would instead clear, and
        // so touch, all of a block that it reuses.
        let map = MmapOptions::new().len(words.saturating_mul(8)).map_anon();
        VecWords(map.and_then(|map| Mapping::new(map.into())).expect("no memory"))
    }
}

impl Words for VecWords {
    fn len(&self) -> usize {
        self.0.words.len()
    }
    #[inline]
    fn load(&self, index: usize, order: Ordering) -> u64 {
        self.0.words()[index].load(order)
    }
}

impl WordsMut for VecWords {
    #[inline]
    fn store(&self, index: usize, value: u64, order: Ordering) {
        self.0.words()[index].store(value, order);
    }
}

impl<W: Words + ?Sized> Words for std::sync::Arc<W> {
    fn len(&self) -> usize {
        (**self).len()
    }
    fn load(&self, index: usize, order: Ordering) -> u64 {
        (**self).load(index, order)
    }
    fn fence(&self) {
        (**self).fence();
    }
    fn copy_out(&self, start: usize, count: usize, out: &mut Vec<u8>) {
        (**self).copy_out(start, count, out);
    }
}

impl<W: WordsMut + ?Sized> WordsMut for std::sync::Arc<W> {
    fn store(&self, index: usize, value: u64, order: Ordering) {
        (**self).store(index, value, order);
    }
    fn copy_in(&self, start: usize, bytes: &[u8]) {
        (**self).copy_in(start, bytes);
    }
    fn sync(&self) -> io::Result<()> {
        (**self).sync()
    }
    fn sync_part(&self, from: u64, to: u64) -> io::Result<()> {
        (**self).sync_part(from, to)
    }
    fn clear(&self, start: usize, count: usize) {
        (**self).clear(start, count);
    }
}

/// A mapping, as words. Kept private so that only this module's types decide what may be done with
/// it.
struct Mapping {
    words: NonNull<[AtomicU64]>,
    map: MmapRaw,
    /// Per chunk of pages, whether it is populated. Chunks begin after the first page, as rings do.
    reached: Box<[AtomicBool]>,
}

// SAFETY: the mapping is memory that any thread may reach; it is touched through atomics alone and
// unmapped only when the owner is dropped.
unsafe impl Send for Mapping {}
// SAFETY: as above: `&Mapping` gives nothing but atomic loads and stores.
unsafe impl Sync for Mapping {}

impl Mapping {
    fn new(map: MmapRaw) -> io::Result<Mapping> {
        // Rings are used in small steps. Reading megabytes ahead at each page fault would only
        // stall the faulting thread. The kernel may ignore this advice.
        let _ = map.advise(Advice::Random);
        let start = NonNull::new(map.as_mut_ptr().cast::<AtomicU64>())
            .filter(|p| p.is_aligned())
            .ok_or_else(|| io::Error::other("the mapping is not aligned"))?;
        let chunks = map.len().saturating_sub(PAGE_BYTES).div_ceil(POPULATED_BYTES);
        let reached = (0..chunks).map(|_| AtomicBool::new(false)).collect();
        Ok(Mapping { words: NonNull::slice_from_raw_parts(start, map.len() / 8), map, reached })
    }

    fn words(&self) -> &[AtomicU64] {
        // SAFETY: `words` is aligned, and lies within `map`, which stays mapped for as long as
        // `self` lives. Everybody reaches it as atomics: this process through this slice, which
        // allows nothing else, others through their own mappings. The kernel may write to the file,
        // which is no different from another process doing so. It is never made a byte slice.
        unsafe { self.words.as_ref() }
    }

    /// Populates the chunks that contain these words, unless that was done before. The rest of the
    /// chunk then causes no page faults, and unused chunks cost no memory. After the first lap of a
    /// ring, this only checks a flag. Populating for stores dirties pages early, so a sync writes
    /// one chunk ahead.
    fn ensure_populated(&self, start: usize, count: usize, how: Advice) {
        let chunk = |word: usize| (8 * word).saturating_sub(PAGE_BYTES) / POPULATED_BYTES;
        for chunk in chunk(start)..=chunk(start + count.saturating_sub(1)) {
            if self.reached.get(chunk).is_some_and(|reached| !reached.load(Ordering::Relaxed)) {
                self.populate(chunk, how);
            }
        }
    }

    /// Faults in all pages of a chunk. Errors are ignored: they affect only speed and resident
    /// memory.
    #[cold]
    fn populate(&self, chunk: usize, how: Advice) {
        self.reached[chunk].store(true, Ordering::Relaxed);
        let at = PAGE_BYTES + chunk * POPULATED_BYTES;
        let bytes = POPULATED_BYTES.min(self.map.len() - at);
        // `Sequential` makes the kernel read ahead, so that missing pages come in large blocks.
        for advice in [Advice::Sequential, how, Advice::Random] {
            let _ = self.map.advise_range(advice, at, bytes);
        }
    }

    fn copy_out(&self, start: usize, count: usize, out: &mut Vec<u8>) {
        let words = &self.words()[start..start + count];
        self.ensure_populated(start, count, Advice::PopulateRead);
        let before = out.len();
        out.resize(before + 8 * count, 0);
        let (room, _) = out[before..].as_chunks_mut::<8>();
        for (bytes, word) in room.iter_mut().zip(words) {
            *bytes = word.load(Ordering::Relaxed).to_le_bytes();
        }
    }
}

/// A file mapped for reading. Its pages are protected against this process's stores.
pub struct MappedReadOnly(Mapping);

impl MappedReadOnly {
    /// Maps all of `file`.
    pub fn map(file: &File) -> io::Result<MappedReadOnly> {
        Self::map_sized(file, file.metadata()?.len())
    }

    /// Maps a file whose size the caller knows. A sandboxed guest cannot ask the kernel.
    pub fn map_sized(file: &File, bytes: u64) -> io::Result<MappedReadOnly> {
        let map = MmapOptions::new().len(bytes as usize).map_raw_read_only(file)?;
        Ok(MappedReadOnly(Mapping::new(map)?))
    }
}

impl Words for MappedReadOnly {
    fn len(&self) -> usize {
        self.0.words.len()
    }
    fn load(&self, index: usize, order: Ordering) -> u64 {
        self.0.words()[index].load(order)
    }
    fn copy_out(&self, start: usize, count: usize, out: &mut Vec<u8>) {
        self.0.copy_out(start, count, out);
    }
}

/// A file mapped for reading and writing, shared with everyone else who maps it.
///
/// Its parts are the mapping, the file, and the size from which a copy goes in through a system
/// call (see [`Self::map_synced`]).
pub struct MappedReadWrite(Mapping, File, usize);

impl MappedReadWrite {
    /// Maps all of `file`.
    pub fn map(file: &File) -> io::Result<MappedReadWrite> {
        Self::map_synced(file, usize::MAX)
    }

    /// Maps a file whose size the caller knows. A sandboxed guest cannot ask the kernel.
    pub fn map_sized(file: &File, bytes: u64) -> io::Result<MappedReadWrite> {
        let mapping = Mapping::new(MmapOptions::new().len(bytes as usize).map_raw(file)?)?;
        Ok(MappedReadWrite(mapping, file.try_clone()?, usize::MAX))
    }

    /// Maps all of a file that is synced often. Copies of at least `written` bytes go in through a
    /// system call. A store would cost a page fault, and the next sync a TLB flush, for each page.
    pub fn map_synced(file: &File, written: usize) -> io::Result<MappedReadWrite> {
        let mapping = Mapping::new(MmapOptions::new().map_raw(file)?)?;
        Ok(MappedReadWrite(mapping, file.try_clone()?, written))
    }

    /// Syncs the bytes `from..to` of the file to disk.
    pub fn sync_range(&self, from: u64, to: u64) -> io::Result<()> {
        self.0.map.flush_range(from as usize, (to - from) as usize)
    }
}

impl Words for MappedReadWrite {
    fn len(&self) -> usize {
        self.0.words.len()
    }
    fn load(&self, index: usize, order: Ordering) -> u64 {
        self.0.words()[index].load(order)
    }
    fn copy_out(&self, start: usize, count: usize, out: &mut Vec<u8>) {
        self.0.copy_out(start, count, out);
    }
}

impl WordsMut for MappedReadWrite {
    fn store(&self, index: usize, value: u64, order: Ordering) {
        self.0.words()[index].store(value, order);
    }
    fn copy_in(&self, start: usize, bytes: &[u8]) {
        let (whole, rest) = bytes.as_chunks::<8>();
        let at = 8 * start as u64;
        let words = &self.0.words()[start..start + whole.len() + usize::from(!rest.is_empty())];
        self.0.ensure_populated(start, words.len(), Advice::PopulateWrite);
        // Large copies use `write`, which would silently lengthen a file that was cut short. So
        // load the last word first: that raises SIGBUS, as a store would. If the `write` fails, the
        // stores below either succeed or raise SIGBUS too.
        let touch_last =
            || words.last().map(|word| std::hint::black_box(word.load(Ordering::Relaxed)));
        let is_large = bytes.len() >= self.2;
        if is_large && touch_last().is_some() && self.1.write_all_at(bytes, at).is_ok() {
            return;
        }
        for (word, bytes) in words.iter().zip(whole) {
            word.store(u64::from_le_bytes(*bytes), Ordering::Relaxed);
        }
        if !rest.is_empty()
            && let Some(word) = words.last()
        {
            let mut last = [0; 8];
            last[..rest.len()].copy_from_slice(rest);
            word.store(u64::from_le_bytes(last), Ordering::Relaxed);
        }
    }
    fn sync(&self) -> io::Result<()> {
        self.1.sync_data()
    }
    fn clear(&self, start: usize, count: usize) {
        // A file system can zero whole pages without stores. A device cannot, and then all words
        // are stored. Otherwise only those before and after the whole pages are.
        let page = PAGE_BYTES / 8;
        let first = start.next_multiple_of(page);
        let last = (start + count) / page * page;
        let done = first < last && zero(&self.1, first * 8, (last - first) * 8).is_ok();
        let (before, after) = if done { (first, last) } else { (start, start) };
        for index in (start..before).chain(after..start + count) {
            self.store(index, 0, Ordering::Relaxed);
        }
    }
}

/// Zeroes part of a file and keeps its disk space. A store into a hole on a full disk would kill
/// the process.
fn zero(file: &File, at: usize, bytes: usize) -> nix::Result<()> {
    let keep = FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let with = |how| fallocate(file, how | keep, at as i64, bytes as i64);
    let zeroed = with(FallocateFlags::FALLOC_FL_ZERO_RANGE);
    // Punch a hole and refill it only if the file system cannot zero a range. After any other error
    // the disk may be full, and the blocks of the hole would not come back.
    if zeroed != Err(Errno::EOPNOTSUPP) {
        return zeroed;
    }
    with(FallocateFlags::FALLOC_FL_PUNCH_HOLE)?;
    let _ = with(keep);
    Ok(())
}

/// The location of a ring in a file. An offset counts all bytes ever written, and is a multiple
/// of 8. The ring holds the last `bytes` bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ring {
    /// The file's word at which the ring begins.
    pub base: usize,
    /// Its size: a power of two.
    pub bytes: u64,
}

impl Ring {
    fn word(&self, at: u64) -> usize {
        self.base + ((at & (self.bytes - 1)) / 8) as usize
    }

    /// Bytes from offset `at` to where the ring wraps.
    fn before_wrap(&self, at: u64) -> u64 {
        self.bytes - (at & (self.bytes - 1))
    }

    /// Stores `bytes` at offset `at`. The caller publishes them with a release store.
    pub fn put<W: WordsMut>(&self, words: &W, at: u64, bytes: &[u8]) {
        let first = self.before_wrap(at).min(bytes.len() as u64) as usize;
        words.copy_in(self.word(at), &bytes[..first]);
        if first < bytes.len() {
            words.copy_in(self.base, &bytes[first..]);
        }
    }

    /// Appends `len` bytes from offset `at` to `out`. The caller must validate the copy.
    pub fn get<W: Words>(&self, words: &W, at: u64, len: usize, out: &mut Vec<u8>) {
        let start = out.len();
        let padded = padded(len);
        let room = self.before_wrap(at);
        out.reserve(padded as usize);
        words.copy_out(self.word(at), (padded.min(room) / 8) as usize, out);
        if padded > room {
            words.copy_out(self.base, ((padded - room) / 8) as usize, out);
        }
        out.truncate(start + len);
    }

    /// Zeroes the ring except for `bytes` bytes from offset `at`.
    pub(crate) fn clear_but<W: WordsMut>(&self, words: &W, at: u64, bytes: u64) {
        let start = at + bytes;
        let len = self.bytes - bytes;
        let first = self.before_wrap(start).min(len);
        words.clear(self.word(start), (first / 8) as usize);
        words.clear(self.base, ((len - first) / 8) as usize);
    }

    /// The word at offset `at`.
    pub fn get_word<W: Words>(&self, words: &W, at: u64) -> u64 {
        words.load(self.word(at), Ordering::Relaxed)
    }
}

/// Rounds a length up to whole words.
pub const fn padded(len: usize) -> u64 {
    len.next_multiple_of(8) as u64
}

/// The events that can wake a sleeping side: one bit per stream, and one for everything else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct News(u64);

impl News {
    /// Events other than records: drops, free space, link changes, a new incarnation.
    pub const ELSE: News = News(1);
    /// Anything.
    pub const ALL: News = News(0xffff_ffff);

    /// Records of `writer`.
    pub const fn of(writer: ServerId) -> News {
        News(2 << (writer.0 as u32 % MAX_SERVERS as u32))
    }

    /// Whether `self` and `other` have an event in common.
    pub const fn has(self, other: News) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOrAssign for News {
    fn bitor_assign(&mut self, other: News) {
        self.0 |= other.0;
    }
}

/// One side's view of the doorbell words: whether the other side sleeps and was already rung.
///
/// Before it sleeps, a side stores the [`News`] it waits for in its word, fences, and checks for
/// work again. The other side publishes its work, fences, and rings if the word asks for that news.
/// The fences ensure that at least one sees the other's store, so no wake-up is lost. A side rings
/// once per sleep (*nap*); the upper half of the word counts naps. The guest's word is untrusted.
/// At worst, a bad value causes a needless or missing ring.
#[derive(Default)]
pub struct Doorbell {
    /// The number of this side's naps, in the upper half as its word has it.
    naps: u64,
    /// The other side's word when this side last rang.
    rung: Option<u64>,
}

impl Doorbell {
    /// Continues the nap count in `word`, so that a nap after a restart is not mistaken for one
    /// that was already rung.
    pub fn resume<W: Words>(words: &W, word: usize) -> Doorbell {
        let naps = words.load(word, Ordering::Relaxed) & !News::ALL.0;
        Doorbell { naps, rung: None }
    }

    /// Announces in `word` that this side will sleep until `wanted`. Check for work again
    /// afterwards.
    pub fn doze<W: WordsMut>(&mut self, words: &W, word: usize, wanted: News) {
        self.naps = self.naps.wrapping_add(News::ALL.0 + 1);
        words.store(word, self.naps | wanted.0, Ordering::Relaxed);
        words.fence();
    }

    /// Says in `word` that this side is awake.
    pub fn wake<W: WordsMut>(&mut self, words: &W, word: usize) {
        words.store(word, self.naps, Ordering::Relaxed);
    }

    /// Whether the other side is asleep, waits for any of this `news`, and has not been rung since
    /// it fell asleep. `word` is its doorbell word. Call this after publishing, then ring.
    pub fn must_ring<W: Words>(&mut self, words: &W, word: usize, news: News) -> bool {
        words.fence();
        let nap = words.load(word, Ordering::Relaxed);
        if nap & news.0 == 0 || self.rung == Some(nap) {
            return false;
        }
        self.rung = Some(nap);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_ring_gives_back_what_was_put_across_the_wrap(
            at in 0u64..1000, bytes in proptest::collection::vec(any::<u8>(), 1..64)
        ) {
            let words = VecWords::new(100);
            let ring = Ring { base: 3, bytes: 64 };
            ring.put(&words, at * 8, &bytes);
            let mut out = vec![9];
            ring.get(&words, at * 8, bytes.len(), &mut out);
            prop_assert_eq!(&out[1..], &bytes[..]);
        }
    }

    #[test]
    fn own_memory_has_the_wanted_length_and_begins_as_zeros() {
        for len in [0, 1, 513, 513] {
            let words = VecWords::new(len);
            assert_eq!(words.len(), len);
            for index in 0..len {
                assert_eq!(words.load(index, Ordering::Relaxed), 0);
                words.store(index, 7, Ordering::Relaxed);
            }
        }
    }

    #[test]
    fn a_read_only_mapping_sees_what_a_read_write_one_stores() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(4096).unwrap();
        let rw = MappedReadWrite::map(&file).unwrap();
        let ro = MappedReadOnly::map(&file).unwrap();
        rw.store(5, 42, Ordering::Release);
        assert_eq!(ro.load(5, Ordering::Acquire), 42);
    }

    #[test]
    fn what_is_written_and_what_is_stored_arrive_alike_and_leave_their_neighbours() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(3 * PAGE_BYTES as u64).unwrap();
        let reads = MappedReadOnly::map(&file).unwrap();
        let ring = Ring { base: PAGE_BYTES / 8, bytes: PAGE_BYTES as u64 };
        for (fill, written) in [(1, 0), (2, 100), (3, usize::MAX)] {
            let writes = MappedReadWrite::map_synced(&file, written).unwrap();
            // Every record follows the one before, and one of them wraps.
            let mut at = ring.bytes - 200;
            let mut out = Vec::new();
            let records = [3, 8, 99, 301, 100].map(|len| {
                let place = at;
                let bytes = vec![fill + len as u8; len];
                at += padded(len);
                (place, bytes)
            });
            records.iter().rev().for_each(|(at, bytes)| ring.put(&writes, *at, bytes));
            for (at, bytes) in records {
                out.clear();
                ring.get(&reads, at, bytes.len(), &mut out);
                assert_eq!(out, bytes, "written from {written} bytes on");
            }
            let around = [ring.base - 1, 2 * ring.base].map(|i| reads.load(i, Ordering::Relaxed));
            assert_eq!(around, [0, 0]);
        }
    }

    #[test]
    fn bytes_that_cannot_be_written_are_stored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(PAGE_BYTES as u64).unwrap();
        let mut words = MappedReadWrite::map_synced(file.as_file(), 0).unwrap();
        words.1 = File::open(file.path()).unwrap();
        words.copy_in(3, &[7; 9]);
        assert_eq!(std::fs::read(file.path()).unwrap()[24..33], [7; 9]);
    }

    /// KiB that are resident of the mappings of a file with these permissions, in this process.
    fn resident(file: &tempfile::NamedTempFile, permissions: &str) -> u64 {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut ours = false;
        let mut sum = 0;
        for line in maps.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                // START-END PERMISSIONS OFFSET DEVICE INODE PATH; the path only of a file.
                [range, found, _, _, _, ref path @ ..] if range.contains('-') => {
                    let path = path.first().copied().unwrap_or_default();
                    ours = path == file.path().to_str().unwrap() && found.starts_with(permissions);
                }
                ["Rss:", kib, _] if ours => sum += kib.parse::<u64>().unwrap(),
                _ => {}
            }
        }
        sum
    }

    #[test]
    fn pages_are_populated_chunk_by_chunk_as_a_ring_is_used() {
        const CHUNK: u64 = POPULATED_BYTES as u64;
        const KIB: u64 = CHUNK >> 10;
        let file = tempfile::NamedTempFile::new().unwrap();
        // The last chunk ends with the file, in the middle.
        file.as_file().set_len(PAGE_BYTES as u64 + 4 * CHUNK + CHUNK / 2).unwrap();
        let writes = MappedReadWrite::map(file.as_file()).unwrap();
        let reads = MappedReadOnly::map(file.as_file()).unwrap();
        let ring = Ring { base: PAGE_BYTES / 8, bytes: 4 * CHUNK };
        let rest = Ring { base: (PAGE_BYTES + 4 * POPULATED_BYTES) / 8, bytes: CHUNK / 2 };
        let are = |written, read, what: &str| {
            // Pages above 4 KiB reach over both ends of a chunk.
            let page = bus::page_bytes() as u64 >> 10;
            let unit = if page == 4 { 1 } else { KIB / 2 };
            let found = (resident(&file, "rw") / unit * unit, resident(&file, "r-") / unit * unit);
            assert_eq!(found, (written, read), "{what}");
        };
        are(0, 0, "nothing was used");
        let mut out = Vec::new();
        ring.put(&writes, 0, &[1; 8]);
        are(KIB, 0, "one side writes");
        ring.get(&reads, CHUNK - 8, 8, &mut out);
        are(KIB, KIB, "the other reads");
        ring.put(&writes, CHUNK - 8, &[2; 8]);
        are(KIB, KIB, "both are there");
        ring.put(&writes, CHUNK - 8, &[2; 16]);
        are(2 * KIB, KIB, "a record reaches into the next");
        // Where somebody begins who attaches later, and any place that a damaged file may name.
        ring.get(&reads, u64::MAX - 15, 16, &mut out);
        are(2 * KIB, 2 * KIB, "the last words of the ring");
        ring.put(&writes, 8 * CHUNK - 8, &[3; 16]);
        are(3 * KIB, 2 * KIB, "across the wrap");
        rest.put(&writes, 0, &[4; 8]);
        rest.get(&reads, CHUNK / 2 - 8, 16, &mut out);
        are(3 * KIB + KIB / 2, 2 * KIB + KIB / 2, "a ring smaller than a chunk");
        ring.put(&writes, 0, &vec![5; ring.bytes as usize]);
        ring.put(&writes, ring.bytes, &vec![6; ring.bytes as usize]);
        are(4 * KIB + KIB / 2, 2 * KIB + KIB / 2, "all of it, twice");
    }

    #[test]
    fn a_sleeper_is_rung_once_a_nap() {
        let words = VecWords::new(1);
        let mut sleeper = Doorbell::default();
        let mut ringer = Doorbell::default();
        assert!(!ringer.must_ring(&words, 0, News::of(ServerId(2))));
        sleeper.doze(&words, 0, News::ALL);
        assert!(ringer.must_ring(&words, 0, News::of(ServerId(2))));
        assert!(!ringer.must_ring(&words, 0, News::of(ServerId(2))));
        sleeper.wake(&words, 0);
        assert!(!ringer.must_ring(&words, 0, News::of(ServerId(2))));
        sleeper.doze(&words, 0, News::ALL);
        assert!(ringer.must_ring(&words, 0, News::of(ServerId(2))));
    }

    #[test]
    fn a_sleeper_is_rung_for_what_it_waits_for_and_nothing_else() {
        let words = VecWords::new(1);
        let mut sleeper = Doorbell::default();
        let mut ringer = Doorbell::default();
        let last = ServerId(MAX_SERVERS as u16 - 1);
        let mut wanted = News::of(last);
        wanted |= News::ELSE;
        sleeper.doze(&words, 0, wanted);
        for writer in (0..last.0).map(ServerId) {
            assert!(!ringer.must_ring(&words, 0, News::of(writer)));
        }
        assert!(ringer.must_ring(&words, 0, News::of(last)));
        assert!(!ringer.must_ring(&words, 0, News::ALL), "once a nap");
        sleeper.doze(&words, 0, wanted);
        assert!(ringer.must_ring(&words, 0, News::ELSE));
        sleeper.wake(&words, 0);
        assert!(!ringer.must_ring(&words, 0, News::ALL), "who is awake looks by itself");
        let resumed = Doorbell::resume(&words, 0);
        assert_eq!(resumed.naps, sleeper.naps, "naps go on where they were");
    }
}
