//! Keeps the mapped register files writable on a full disk, and recognises a full disk (R11).
//!
//! A store into a mapped file raises SIGBUS if it needs a new block and none is free. Reserving the
//! blocks in advance is not enough on btrfs, which writes every change to new blocks
//! (copy-on-write). So the files must have copy-on-write switched off there.
//!
//! `docs/internals/protocol` has the rules that labels such as R11 name, and a glossary.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;

use nix::libc::{FS_IOC_GETFLAGS, FS_IOC_SETFLAGS, c_int, ioctl};
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};

use crate::limits::FULL_DISK_BYTES;

/// The attribute that `chattr +C` sets.
const NO_COPY_ON_WRITE: c_int = 0x0080_0000;

/// The attributes of a file on btrfs. `None` on any other file system, or if they cannot be read.
fn btrfs_flags(file: &File) -> Option<c_int> {
    if fstatfs(file).ok()?.filesystem_type() != BTRFS_SUPER_MAGIC {
        return None;
    }
    let mut flags: c_int = 0;
    // SAFETY: the descriptor is open, and this request writes one `int`.
    let result = unsafe { ioctl(file.as_raw_fd(), FS_IOC_GETFLAGS, &raw mut flags) };
    (result == 0).then_some(flags)
}

/// Whether btrfs needs new blocks for every change of this file.
pub fn is_copy_on_write(file: &File) -> bool {
    btrfs_flags(file).is_some_and(|flags| flags & NO_COPY_ON_WRITE == 0)
}

/// Asks btrfs to overwrite this file in place, which takes effect only if the file is still empty.
/// For a folder, it applies to new files. No error is reported: [`is_copy_on_write`] shows the
/// result.
pub fn disable_copy_on_write(file: &File) {
    let Some(flags) = btrfs_flags(file) else { return };
    let flags = flags | NO_COPY_ON_WRITE;
    // SAFETY: the descriptor is open, and this request reads one `int`.
    unsafe { ioctl(file.as_raw_fd(), FS_IOC_SETFLAGS, &raw const flags) };
}

/// Whether the disk of this file or folder has hardly any room. A signal handler may call this.
pub fn is_full(file: &File) -> bool {
    // A file system without a size limit reports no blocks at all, and must not count as full.
    let Some(disk) = fstatfs(file).ok().filter(|disk| disk.blocks() > 0) else { return false };
    disk.blocks_available().saturating_mul(disk.block_size() as u64) < FULL_DISK_BYTES
}

/// Whether a full disk or a quota has caused this error.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
