//! Handles SIGBUS, which occurs when a mapped file is truncated or its disk is full or broken.
//!
//! Without a handler, the process would die without a message. A host agent, which writes the
//! shared records, prints an error and exits, because its stores are lost. A guest (the replica)
//! keeps running, because it can reread everything once the host agent has repaired the file. See
//! [`SigbusGuard`].
//!
//! The handler may interrupt any code, so it must not lock or allocate. That is why its state is in
//! static atomics, and its messages are prepared in advance.
//!
//! `docs/internals/protocol` has the rules that labels such as R11 name, and a glossary.

use std::fs::File;
use std::io;
use std::path::Path;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

use super::{MappedReadOnly, MappedReadWrite, Mapping};
use crate::advice::FREE_SPACE;
use crate::disk_space::is_full;
use crate::limits::MAX_SERVERS;

/// The state of one [`SigbusGuard`].
struct Slot {
    taken: AtomicBool,
    /// The address and the length of the read file's mapping, and then of the write file's.
    mappings: [[AtomicUsize; 2]; 2],
    faulted: AtomicBool,
}

/// One process may watch the read files of all servers.
static SLOTS: [Slot; MAX_SERVERS] = [const {
    let mappings = [const { [const { AtomicUsize::new(0) }; 2] }; 2];
    Slot { taken: AtomicBool::new(false), mappings, faulted: AtomicBool::new(false) }
}; MAX_SERVERS];
/// How many bytes one fault replaces.
static PAGE_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The folder of a host agent's files, and what it says if their disk is full.
static FULL_DISK: OnceLock<(File, String)> = OnceLock::new();

/// While this value exists, a page of a guest's files that causes SIGBUS is replaced by a private
/// page of zeros. The write file is replaced as a whole, because its header would otherwise announce
/// frames that are only partly there (R11).
///
/// A process may have [`MAX_SERVERS`] at a time. Further ones protect nothing.
pub struct SigbusGuard(Option<&'static Slot>);

impl SigbusGuard {
    /// Protects these mappings, which must outlive the result. An observer has no write file.
    pub fn new(read: &MappedReadOnly, write: Option<&MappedReadWrite>) -> SigbusGuard {
        SigbusGuard::with_page_bytes(read, write, page_bytes())
    }

    /// `page_bytes` must be a multiple of the machine's page size.
    fn with_page_bytes(
        read: &MappedReadOnly,
        write: Option<&MappedReadWrite>,
        page_bytes: usize,
    ) -> SigbusGuard {
        PAGE_BYTES.store(page_bytes, Ordering::Relaxed);
        let slot = SLOTS.iter().find(|slot| !slot.taken.swap(true, Ordering::Acquire));
        let places = slot.into_iter().flat_map(|slot| &slot.mappings);
        let mappings = [Some(&read.0), write.map(|write| &write.0)].into_iter().flatten();
        for ([start, bytes], Mapping { words, map, .. }) in places.zip(mappings) {
            start.store(words.addr().get(), Ordering::Relaxed);
            bytes.store(map.len(), Ordering::Release);
        }
        SigbusGuard(slot)
    }

    /// Whether a page has caused SIGBUS. If so, all reads and writes since then are invalid.
    pub fn faulted(&self) -> bool {
        self.0.is_some_and(|slot| slot.faulted.load(Ordering::Relaxed))
    }
}

impl Drop for SigbusGuard {
    fn drop(&mut self) {
        let Some(slot) = self.0 else { return };
        slot.mappings.iter().for_each(|[_, bytes]| bytes.store(0, Ordering::Relaxed));
        slot.faulted.store(false, Ordering::Relaxed);
        slot.taken.store(false, Ordering::Release);
    }
}

/// The machine's page size. Some ARM and POWER kernels use 16 or 64 KiB.
pub(super) fn page_bytes() -> usize {
    // SAFETY: `sysconf` has no preconditions.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    bytes.try_into().expect("Linux has a page size")
}

/// The address and size of the page at `at`, if it is part of this mapping.
fn page_of(at: usize, [start, bytes]: &[AtomicUsize; 2]) -> Option<(usize, usize)> {
    let bytes = bytes.load(Ordering::Acquire);
    let start = start.load(Ordering::Relaxed);
    let page = PAGE_BYTES.load(Ordering::Relaxed);
    let offset = at.checked_sub(start).filter(|offset| *offset < bytes)?;
    let first = offset - offset.checked_rem(page)?;
    Some((start + first, page.min(bytes - first)))
}

extern "C" fn on_bus_error(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t` to a handler with SA_SIGINFO.
    let at = unsafe { (*info).si_addr() } as usize;
    let page_in = |Slot { mappings: [read, write], .. }: &Slot| {
        let [start, bytes] = write;
        // Once a store to the write file is lost, no later one may reach the file. Otherwise the
        // host would be handed a torn frame (R11).
        let whole_write_file = |_| (start.load(Ordering::Relaxed), bytes.load(Ordering::Relaxed));
        page_of(at, read).or(page_of(at, write).map(whole_write_file))
    };
    if let Some((slot, (page, bytes))) = SLOTS.iter().find_map(|slot| Some((slot, page_in(slot)?)))
    {
        slot.faulted.store(true, Ordering::Relaxed);
        let page = ptr::with_exposed_provenance_mut(page);
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let how = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: a plain system call. The pages are of a live mapping that is reached as atomics
        // alone, whatever they hold.
        if unsafe { libc::mmap(page, bytes, access, how, -1, 0) } == page {
            // The faulting instruction runs again, and now finds zeros.
            return;
        }
    }
    const TEXT: &[u8] = b"cannot access a mapped register file (SIGBUS): it was truncated, or the \
        disk is full or broken; fix the cause and start again\n";
    let full = FULL_DISK.get().filter(|(folder, _)| is_full(folder));
    let text = full.map_or(TEXT, |(_, text)| text.as_bytes());
    // SAFETY: write and _exit are async-signal-safe, and the text lives for ever.
    unsafe {
        libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), text.len());
        libc::_exit(1);
    }
}

/// Installs a SIGBUS handler that prints an error and exits with code 1, unless a [`SigbusGuard`]
/// protects the file. Without the handler, the process would die silently.
pub fn explain_bus_errors() -> io::Result<()> {
    let handler = SigHandler::SigAction(on_bus_error);
    let action = SigAction::new(handler, SaFlags::SA_SIGINFO, SigSet::empty());
    // SAFETY: the handler touches nothing of this process but atomics and the page that is gone.
    unsafe { sigaction(Signal::SIGBUS, &action) }?;
    Ok(())
}

/// As [`explain_bus_errors`]. If the disk of this folder is full then, the error says so (R11).
pub fn explain_full_disk(folder: &Path) -> io::Result<()> {
    let text = format!(
        "the disk of {} is full, and its file system reserves no room; {FREE_SPACE}\n",
        folder.display()
    );
    let _ = FULL_DISK.set((File::open(folder)?, text));
    explain_bus_errors()
}

#[cfg(test)]
mod tests {
    use super::super::{Words, WordsMut};
    use super::*;

    /// One test for all sizes, because a process has only one page size.
    #[test]
    fn a_cut_file_reads_as_zeros_with_pages_of_4_16_and_64_kib() {
        explain_bus_errors().unwrap();
        for page in [4 << 10, 16 << 10, 64 << 10].into_iter().filter(|page| *page >= page_bytes()) {
            cut_files_short(page);
        }
    }

    fn cut_files_short(page: usize) {
        let [read, write] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let fill = || {
            read.set_len(4 * page as u64).unwrap();
            let all = MappedReadWrite::map(&read).unwrap();
            (0..all.len()).for_each(|word| all.store(word, 7, Ordering::Relaxed));
        };
        fill();
        // This mapping ends inside a page.
        write.set_len(page as u64 + 8).unwrap();
        let reads = MappedReadOnly::map(&read).unwrap();
        let writes = MappedReadWrite::map(&write).unwrap();
        let other = MappedReadOnly::map(&write).unwrap();
        let untouched = SigbusGuard::with_page_bytes(&other, None, page);
        let sigbus = SigbusGuard::with_page_bytes(&reads, Some(&writes), page);
        read.set_len(page as u64).unwrap();
        let word = |at: usize| reads.load(at / 8, Ordering::Relaxed);
        assert_eq!((word(page - 8), sigbus.faulted()), (7, false));
        assert_eq!((word(2 * page + page / 2), sigbus.faulted()), (0, true));
        // The whole page was replaced, and nothing else.
        fill();
        let edges = [2 * page - 8, 2 * page, 3 * page - 8, 3 * page];
        assert_eq!(edges.map(word), [7, 0, 0, 7], "pages of {page} bytes");
        write.set_len(page as u64).unwrap();
        writes.store(page / 8, 42, Ordering::Relaxed);
        writes.store(0, 42, Ordering::Relaxed);
        assert_eq!(other.load(0, Ordering::Relaxed), 0, "no store follows one that was lost");
        let last = writes.0.words().as_ptr() as usize + page;
        assert_eq!(page_of(last, &sigbus.0.unwrap().mappings[1]), Some((last, 8)));
        assert!(!untouched.faulted(), "each guard has its own verdict");
        drop(sigbus);
        let sigbus = SigbusGuard::new(&reads, Some(&writes));
        assert!(!sigbus.faulted(), "that was said");
        assert_eq!(PAGE_BYTES.load(Ordering::Relaxed), page_bytes());
    }
}
