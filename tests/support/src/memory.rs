//! Register files in memory, with fault injection for loads, stores and syncs.
//!
//! * A killed process completes only some of its stores. [`FaultyWords::kill_after`] lets a given
//!   number of stores through and drops the rest, and all later syncs.
//!   Call [`FaultyWords::revive`] before a new process
//!   uses the memory.
//! * A hostile process can change a shared word between two loads. [`FaultyWords::alter_after`]
//!   simulates this.
//! * A power failure loses the unsynced pages that the system had not yet written.
//!   [`FaultyWords::power_failure`] simulates this for memory created with
//!   [`FaultyWords::on_disk`].
//! * A disk can fail. See [`FaultyWords::break_disk`].

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use shared_registers::words::{VecWords, Words, WordsMut};

/// A register file, as host and guest of one server share it.
pub type Memory = Arc<FaultyWords>;

/// Makes a register file of this many bytes.
pub type MakeWords = fn(u64) -> FaultyWords;

/// Which of two copies of a page.
enum Kept {
    Memory,
    Disk,
}

/// Words of a page, which a disk writes whole.
const PAGE: usize = 512;

/// What is on the disk.
struct Disk {
    words: VecWords,
    /// By page: whether the disk differs from memory.
    dirty: Vec<AtomicBool>,
    /// It cannot be written any more.
    broken: AtomicBool,
}

/// Words whose writer can be killed between two stores.
pub struct FaultyWords {
    words: VecWords,
    /// How many more stores take effect; `u64::MAX` for all.
    stores_left: AtomicU64,
    /// The word whose next store starts a countdown, and that countdown.
    fatal_word: AtomicUsize,
    fatal_steps: AtomicU64,
    /// Whether a store was dropped.
    lost: AtomicBool,
    /// By word: after how many more loads it changes, and into what.
    traps: Mutex<BTreeMap<usize, (u32, u64)>>,
    /// The number of traps. It is almost always zero.
    set: AtomicUsize,
    altered: AtomicU64,
    syncs: AtomicU64,
    disk: Option<Disk>,
}

impl FaultyWords {
    /// Creates a zeroed file of `bytes` bytes.
    pub fn new(bytes: u64) -> FaultyWords {
        let words = VecWords::new((bytes / 8) as usize);
        let (stores_left, lost) = (AtomicU64::new(u64::MAX), AtomicBool::new(false));
        let (traps, set) = (Mutex::default(), AtomicUsize::new(0));
        let (fatal_word, fatal_steps) = (AtomicUsize::new(usize::MAX), AtomicU64::new(0));
        let (altered, disk) = (AtomicU64::new(0), None);
        let syncs = AtomicU64::new(0);
        FaultyWords {
            words,
            stores_left,
            fatal_word,
            fatal_steps,
            lost,
            traps,
            set,
            altered,
            syncs,
            disk,
        }
    }

    /// How often the file was synced.
    pub fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Like [`Self::new`], with a simulated disk for power failures.
    pub fn on_disk(bytes: u64) -> FaultyWords {
        let this = FaultyWords::new(bytes);
        let (len, pages) = (this.words.len(), this.words.len().div_ceil(PAGE));
        let dirty = (0..pages).map(|_| AtomicBool::new(false)).collect();
        let disk = Disk { words: VecWords::new(len), dirty, broken: AtomicBool::new(false) };
        FaultyWords { disk: Some(disk), ..this }
    }

    /// Sets whether writes to the disk fail.
    pub fn break_disk(&self, broken: bool) {
        let disk = self.disk.as_ref().expect("it is on a disk");
        disk.broken.store(broken, Ordering::Relaxed);
    }

    /// Simulates a power failure. `written` decides for each unsynced page whether it survives.
    pub fn power_failure(&self, mut written: impl FnMut() -> bool) {
        self.resolve_dirty_pages(0, || match written() {
            true => Kept::Memory,
            false => Kept::Disk,
        });
    }

    /// Syncs the file from byte `from` to its end.
    pub fn sync_from(&self, from: u64) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        if self.disk.as_ref().is_some_and(|disk| disk.broken.load(Ordering::Relaxed)) {
            return Err(io::Error::other("no such sector"));
        }
        self.resolve_dirty_pages(from as usize / 8 / PAGE, || Kept::Memory);
        Ok(())
    }

    /// Whether these words are on the disk as they are in memory.
    pub fn is_synced(&self, words: Range<usize>) -> bool {
        let Some(disk) = &self.disk else { return true };
        let load = |words: &VecWords, i| words.load(i, Ordering::Relaxed);
        words.into_iter().all(|i| load(&disk.words, i) == load(&self.words, i))
    }

    /// Makes memory and disk alike, page by page from page `first` on.
    fn resolve_dirty_pages(&self, first: usize, mut keep: impl FnMut() -> Kept) {
        let Some(disk) = &self.disk else { return };
        for (page, dirty) in disk.dirty.iter().enumerate().skip(first) {
            if !dirty.swap(false, Ordering::Relaxed) {
                continue;
            }
            let (from, to) = match keep() {
                Kept::Memory => (&self.words, &disk.words),
                Kept::Disk => (&disk.words, &self.words),
            };
            for i in page * PAGE..((page + 1) * PAGE).min(from.len()) {
                to.store(i, from.load(i, Ordering::Relaxed), Ordering::Relaxed);
            }
        }
    }

    /// After `loads` more loads of word `index` it holds `value`, unless it is stored to before.
    pub fn alter_after(&self, index: usize, loads: u32, value: u64) {
        let mut traps = self.traps.lock().expect("the lock is not poisoned");
        traps.insert(index, (loads, value));
        self.set.store(traps.len(), Ordering::Relaxed);
    }

    /// How many words changed after a load.
    pub fn altered(&self) -> u64 {
        self.altered.load(Ordering::Relaxed)
    }

    /// Word `index` was loaded, or is about to be stored to.
    fn update_trap(&self, index: usize, loaded: bool) {
        if self.set.load(Ordering::Relaxed) > 0 {
            self.update_trap_under_lock(index, loaded);
        }
    }

    #[cold]
    fn update_trap_under_lock(&self, index: usize, loaded: bool) {
        let mut traps = self.traps.lock().expect("the lock is not poisoned");
        let Some((loads, value)) = traps.get_mut(&index) else { return };
        *loads -= u32::from(loaded);
        if *loads == 0 {
            self.words.store(index, *value, Ordering::Relaxed);
            self.altered.fetch_add(1, Ordering::Relaxed);
        }
        if *loads == 0 || !loaded {
            traps.remove(&index);
            self.set.store(traps.len(), Ordering::Relaxed);
        }
    }

    /// Only this many more stores take effect.
    pub fn kill_after(&self, stores: u64) {
        self.stores_left.store(stores, Ordering::Relaxed);
    }

    /// From the next store to word `index` on, only this many stores take effect.
    pub fn kill_at_word(&self, index: usize, stores: u64) {
        self.fatal_word.store(index, Ordering::Relaxed);
        self.fatal_steps.store(stores, Ordering::Relaxed);
    }

    /// Whether a countdown of stores is running or has run out.
    pub fn is_killed(&self) -> bool {
        self.stores_left.load(Ordering::Relaxed) != u64::MAX
    }

    /// Whether the killed writer wanted to store more.
    pub fn has_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    /// All stores take effect again.
    pub fn revive(&self) {
        self.stores_left.store(u64::MAX, Ordering::Relaxed);
        self.fatal_word.store(usize::MAX, Ordering::Relaxed);
        self.lost.store(false, Ordering::Relaxed);
    }
}

impl Words for FaultyWords {
    fn len(&self) -> usize {
        self.words.len()
    }

    fn load(&self, index: usize, order: Ordering) -> u64 {
        let value = self.words.load(index, order);
        self.update_trap(index, true);
        value
    }

    fn copy_out(&self, start: usize, count: usize, out: &mut Vec<u8>) {
        self.words.copy_out(start, count, out);
        if self.set.load(Ordering::Relaxed) > 0 {
            (start..start + count).for_each(|index| self.update_trap(index, true));
        }
    }
}

impl WordsMut for FaultyWords {
    fn store(&self, index: usize, value: u64, order: Ordering) {
        if index == self.fatal_word.load(Ordering::Relaxed) && !self.is_killed() {
            self.kill_after(self.fatal_steps.load(Ordering::Relaxed));
        }
        match self.stores_left.load(Ordering::Relaxed) {
            u64::MAX => {}
            0 => return self.lost.store(true, Ordering::Relaxed),
            left => self.stores_left.store(left - 1, Ordering::Relaxed),
        }
        self.update_trap(index, false);
        if let Some(disk) = &self.disk {
            disk.dirty[index / PAGE].store(true, Ordering::Relaxed);
        }
        self.words.store(index, value, order);
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_part(0, u64::MAX)
    }

    fn sync_part(&self, from: u64, _: u64) -> io::Result<()> {
        if self.stores_left.load(Ordering::Relaxed) == 0 {
            self.lost.store(true, Ordering::Relaxed);
            return Ok(());
        }
        self.sync_from(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_killed_writer_leaves_a_part_of_what_it_stored() {
        let words = FaultyWords::new(64);
        words.kill_after(2);
        words.copy_in(0, &[1; 16]);
        assert!(!words.has_lost());
        words.copy_in(0, &[1; 24]);
        let all = |i| words.load(i, Ordering::Relaxed);
        assert_eq!((all(0) != 0, all(1) != 0, all(2)), (true, true, 0));
        assert!(words.has_lost());
        words.revive();
        words.copy_in(0, &[1; 24]);
        assert!(all(2) != 0 && !words.has_lost());
    }

    #[test]
    fn a_word_is_another_at_the_look_that_was_drawn() {
        let words = FaultyWords::new(64);
        let look = || words.load(3, Ordering::Relaxed);
        words.alter_after(3, 2, 9);
        assert_eq!([look(), look(), look(), look()], [0, 0, 9, 9]);
        // A store cancels the pending change.
        words.alter_after(3, 1, 7);
        words.store(3, 5, Ordering::Relaxed);
        assert_eq!(([look(), look()], words.altered()), ([5, 5], 1));
        // A copy counts as a load.
        words.alter_after(3, 1, 8);
        let mut copy = Vec::new();
        words.copy_out(2, 2, &mut copy);
        assert_eq!((copy[8], look()), (5, 8));
    }

    #[test]
    fn a_power_failure_loses_what_was_not_synced_and_no_disk_wrote() {
        let words = FaultyWords::on_disk(3 * 8 * PAGE as u64);
        let all = || [0, PAGE, 2 * PAGE].map(|i| words.load(i, Ordering::Relaxed));
        let store = |page: usize, value| words.store(page * PAGE, value, Ordering::Relaxed);
        store(0, 1);
        words.sync().unwrap();
        (0..3).for_each(|page| store(page, 2));
        assert!(words.is_synced(1..PAGE) && !words.is_synced(0..PAGE));
        let mut written = [false, true, false].into_iter();
        words.power_failure(|| written.next().unwrap());
        assert_eq!(all(), [1, 2, 0]);
        words.power_failure(|| panic!("nothing is dirty"));
        assert_eq!(all(), [1, 2, 0]);
    }
}
