//! Keeps the register files, the shared memory of a host and its guest, usable on a full disk
//! (R11).
//!
//! Both files are mapped, and a store into a page without a disk block kills the process. So every
//! block in use must be reserved before the host serves, and belong to that file alone. A
//! copy-on-write file needs new blocks for each write, so it is replaced by a copy with that
//! feature off. The copy is synced before it takes the name, so a crash leaves one whole file.
//!
//! `docs/internals/protocol` has the rules that labels such as R11 name, and a glossary.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::fstatvfs;
use shared_registers::cluster::Paths;
use shared_registers::disk_space::{disable_copy_on_write, is_copy_on_write};
use shared_registers::layout::{DISK_FULL, Geometry, read};

use crate::agent::AgentError;
use crate::files::open_file;
use crate::limits::{COPY_STEP_BYTES, RESERVE_STEP_BYTES};
use crate::net::{Level, Log};

/// Replaces the register files whose blocks cannot be relied on. Call this under the lock, before
/// the files are opened.
pub(crate) fn prepare(
    paths: &Paths,
    geometry: Geometry,
    log: &mut Log<'_>,
) -> Result<(), AgentError> {
    let folder = paths.registers(geometry.server);
    let folder = File::open(&folder).map_err(AgentError::file(&folder))?;
    // New files inherit this attribute from their folder. An existing file has to be copied.
    disable_copy_on_write(&folder);
    let read = paths.read_file(geometry.server);
    if has_failed_for_space(&read) {
        rewrite(&read, geometry.read_bytes(), u64::MAX).map_err(AgentError::file(&read))?;
    }
    let write = paths.write_file(geometry.server);
    // A guest may have given its write file any length, so the copy of that file has a limit.
    let files = [
        (read, geometry.read_bytes(), u64::MAX),
        (write, geometry.write_bytes(), geometry.write_file_bytes()),
    ];
    for (path, used, most) in files {
        let needs_copy = File::open(&path).is_ok_and(|file| is_copy_on_write(&file));
        // If the folder is still copy-on-write, a copy would be so too.
        if needs_copy
            && !is_copy_on_write(&folder)
            && let Err(error) = rewrite(&path, used, most)
        {
            let line = format!(
                "cannot switch copy-on-write off for {}: {error}; until a later start does, a full \
                 disk stops this server",
                path.display()
            );
            log(Level::Error, &line);
        }
    }
    Ok(())
}

/// Whether the file has the mark of a sync that failed on a full disk. After such a sync, memory
/// may show pages that the kernel will never write, and only a copy brings them to the disk.
fn has_failed_for_space(read_file: &Path) -> bool {
    let mut mark = [0; 8];
    let at = 8 * read::RECOVERING as u64;
    let _ = File::open(read_file).and_then(|file| file.read_exact_at(&mut mark, at));
    u64::from_le_bytes(mark) == DISK_FULL
}

/// Replaces a file with a synced copy of its first `most` bytes. The first `used` are reserved.
fn rewrite(path: &Path, used: u64, most: u64) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let _ = fs::remove_file(&temporary);
    let copy = || {
        let mut old = File::open(path)?.take(most);
        let new = open_file(&temporary)?;
        new.set_permissions(path.metadata()?.permissions())?;
        reserve(&new, used)?;
        // `io::copy` would let both files share the old blocks.
        let mut buffer = vec![0; COPY_STEP_BYTES];
        let mut at = 0;
        while let count @ 1.. = old.read(&mut buffer)? {
            // Skipping zeros keeps the unused part of the file sparse.
            if buffer[..count].iter().any(|byte| *byte != 0) {
                new.write_all_at(&buffer[..count], at)?;
            }
            at += count as u64;
        }
        new.set_len(at)?;
        new.sync_all()?;
        fs::rename(&temporary, path)
    };
    let result = copy();
    if result.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    result
}

/// Reserves disk space for the used part of a file, if the file system supports it. A store into a
/// mapped file on a full disk kills the process, so it is better to fail at startup.
pub(crate) fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    // On XFS, a copy by `cp` shares its blocks with the original, until one of them changes.
    let unshare = FallocateFlags::FALLOC_FL_UNSHARE_RANGE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let _ = fallocate(file, unshare, 0, bytes as i64);
    let reserved = match fallocate(file, FallocateFlags::empty(), 0, bytes as i64) {
        Err(Errno::ENOSPC | Errno::EDQUOT) => reserve_rest(file, bytes, file.metadata()?.blocks()),
        reserved => reserved,
    };
    match reserved {
        Err(Errno::EOPNOTSUPP) | Ok(()) => Ok(()),
        Err(error) => {
            let error = io::Error::from(error);
            let mib = bytes.div_ceil(1 << 20);
            let why = format!("cannot reserve {mib} MiB on the disk ({error})");
            Err(io::Error::new(error.kind(), why))
        }
    }
}

/// XFS refuses a range that is larger than its free space, even if the file has all those blocks
/// already. This asks in small steps, and accepts a full disk if no block is missing.
fn reserve_rest(file: &File, bytes: u64, blocks: u64) -> nix::Result<()> {
    // `stat` counts blocks of 512 bytes, whatever the file system uses.
    let missing = bytes.saturating_sub(512 * blocks);
    let disk = fstatvfs(file)?;
    if missing.div_ceil(disk.fragment_size().max(1)) > disk.blocks_available() {
        return Err(Errno::ENOSPC);
    }
    let step = |at: u64| {
        let step = RESERVE_STEP_BYTES.min(bytes - at);
        fallocate(file, FallocateFlags::empty(), at as i64, step as i64)
    };
    match (0..bytes).step_by(RESERVE_STEP_BYTES as usize).try_for_each(step) {
        Err(Errno::ENOSPC | Errno::EDQUOT) if missing == 0 => Ok(()),
        reserved => reserved,
    }
}
