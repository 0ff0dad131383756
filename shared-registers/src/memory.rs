//! Two ways to lower a process's resident memory: trimming the allocator, and moving bytes into a
//! mapped file, whose pages the kernel can evict. Both need `unsafe`. Guests and the commands for
//! backups use them, and no host agent does.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use memmap2::MmapOptions;
use nix::libc::O_TMPFILE;

/// Gives freed memory back to the system. The GNU C library keeps most of it otherwise.
pub fn release_freed() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call has no conditions, and takes the allocator's locks.
    let _ = unsafe { nix::libc::malloc_trim(0) };
}

/// Keeps bytes in a file without a name, so that the system can take their memory back. Bytes that
/// were written must never change, because slices point into the file.
pub struct Spool(File);

impl Spool {
    /// Creates the file on the disk of `folder`.
    pub fn new(folder: &Path) -> io::Result<Spool> {
        let mut how = File::options();
        how.read(true).write(true).mode(0o600).custom_flags(O_TMPFILE).open(folder).map(Spool)
    }

    /// Appends `bytes` to the file, and returns a read-only mapping of them.
    pub fn keep(&mut self, bytes: &[u8]) -> io::Result<impl AsRef<[u8]> + Send + use<>> {
        let at = self.0.stream_position()?;
        self.0.write_all(bytes)?;
        // SAFETY: only this type can reach the file, and it only appends.
        unsafe { MmapOptions::new().offset(at).len(bytes.len()).map(&self.0) }
    }
}
