//! Handles SIGBUS, which occurs when a mapped file is truncated or its disk is full or broken.
//!
//! A host agent prints an error and exits, because its stores are lost. A guest keeps running,
//! because it can reread everything once the host agent has repaired the file. See [`SigbusGuard`].

use std::io;
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

use super::{MappedReadOnly, MappedReadWrite, Mapping, PAGE_BYTES};

/// Address and bytes of a guest's two mappings, as long as there is a [`SigbusGuard`].
static GUARDED: [[AtomicUsize; 2]; 2] = [const { [const { AtomicUsize::new(0) }; 2] }; 2];
static FAULTED: AtomicBool = AtomicBool::new(false);

/// While this value exists, a page of a guest's files that causes SIGBUS is replaced by a private
/// page of zeros. A process may have only one `SigbusGuard`.
pub struct SigbusGuard(());

impl SigbusGuard {
    /// Protects these mappings, which must outlive the result. An observer has no write file.
    pub fn new(read: &MappedReadOnly, write: Option<&MappedReadWrite>) -> SigbusGuard {
        FAULTED.store(false, Ordering::Relaxed);
        let mappings = [Some(&read.0), write.map(|write| &write.0)].into_iter().flatten();
        for ([start, bytes], Mapping { words, map, .. }) in GUARDED.iter().zip(mappings) {
            start.store(words.as_ptr() as usize, Ordering::Relaxed);
            bytes.store(map.len(), Ordering::Relaxed);
        }
        SigbusGuard(())
    }

    /// Whether a page has caused SIGBUS. If so, all reads and writes since then are invalid.
    pub fn faulted(&self) -> bool {
        FAULTED.load(Ordering::Relaxed)
    }
}

impl Drop for SigbusGuard {
    fn drop(&mut self) {
        GUARDED.iter().for_each(|[_, bytes]| bytes.store(0, Ordering::Relaxed));
    }
}

extern "C" fn on_bus_error(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t` to a handler with SA_SIGINFO.
    let at = unsafe { (*info).si_addr() } as usize;
    let holds = |[start, bytes]: &[AtomicUsize; 2]| {
        at.wrapping_sub(start.load(Ordering::Relaxed)) < bytes.load(Ordering::Relaxed)
    };
    if GUARDED.iter().any(holds) {
        FAULTED.store(true, Ordering::Relaxed);
        let page = ptr::with_exposed_provenance_mut(at & !(PAGE_BYTES - 1));
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let how = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: a plain system call. The page is one of a live mapping that is reached as atomics
        // alone, whatever they hold.
        if unsafe { libc::mmap(page, PAGE_BYTES, access, how, -1, 0) } == page {
            return;
        }
    }
    const TEXT: &[u8] = b"cannot access a mapped register file (SIGBUS): it was truncated, or the \
        disk is full or broken; fix the cause and start again\n";
    // SAFETY: write and _exit are async-signal-safe, and TEXT lives for ever.
    unsafe {
        libc::write(libc::STDERR_FILENO, TEXT.as_ptr().cast(), TEXT.len());
        libc::_exit(1);
    }
}

/// Installs a SIGBUS handler that prints an error and exits with code 1, unless the file is
/// [`SigbusGuard`]. Without it, the process would die silently.
pub fn explain_bus_errors() -> io::Result<()> {
    let handler = SigHandler::SigAction(on_bus_error);
    let action = SigAction::new(handler, SaFlags::SA_SIGINFO, SigSet::empty());
    // SAFETY: the handler touches nothing of this process but atomics and the page that is gone.
    unsafe { sigaction(Signal::SIGBUS, &action) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{Words, WordsMut};
    use super::*;

    #[test]
    fn who_is_spared_reads_zeros_where_a_file_was_cut_short_and_is_told() {
        explain_bus_errors().unwrap();
        let [read, write] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        for file in [&read, &write] {
            file.set_len(4 * PAGE_BYTES as u64).unwrap();
        }
        let all = MappedReadWrite::map(&read).unwrap();
        (0..all.len()).for_each(|word| all.store(word, 7, Ordering::Relaxed));
        let reads = MappedReadOnly::map(&read).unwrap();
        let writes = MappedReadWrite::map(&write).unwrap();
        let sigbus = SigbusGuard::new(&reads, Some(&writes));
        read.set_len(PAGE_BYTES as u64).unwrap();
        let word = |page: usize| reads.load(page * PAGE_BYTES / 8, Ordering::Relaxed);
        assert_eq!((word(0), sigbus.faulted()), (7, false));
        assert_eq!((word(1), word(3), word(0), sigbus.faulted()), (0, 0, 7, true));
        write.set_len(0).unwrap();
        writes.store(5, 42, Ordering::Relaxed);
        drop(sigbus);
        let sigbus = SigbusGuard::new(&reads, Some(&writes));
        assert!(!sigbus.faulted(), "that was said");
    }
}
