//! Writes pieces of memory into a new file, past the page cache.
//!
//! A snapshot is rarely read again. In the cache it would cost a fresh page for each one written,
//! and push out what other programs need.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use nix::fcntl::{FcntlArg, OFlag, fcntl};

use crate::limits::UNCACHED_BYTES;

/// The alignment of memory, offset and length that disks need for such a write.
const BLOCK: usize = 4096;
const _: () = assert!(UNCACHED_BYTES.is_multiple_of(BLOCK));

/// Writes the pieces one after another, from the start of `file`. The caller syncs it.
pub(super) fn write(file: &File, pieces: &[&[u8]]) -> io::Result<()> {
    let size = pieces.iter().map(|piece| piece.len()).sum::<usize>().min(UNCACHED_BYTES);
    let mut buffer: Vec<u8> = Vec::with_capacity(BLOCK + size);
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK;
    buffer.resize(start, 0);
    let mut at = 0;
    for mut piece in pieces.iter().copied() {
        while let Some((head, rest)) = piece.split_at_checked(start + UNCACHED_BYTES - buffer.len())
        {
            buffer.extend_from_slice(head);
            write_blocks(file, &buffer[start..], at)?;
            buffer.truncate(start);
            (at, piece) = (at + UNCACHED_BYTES as u64, rest);
        }
        buffer.extend_from_slice(piece);
    }
    let (blocks, rest) = buffer[start..].as_chunks::<BLOCK>();
    let blocks = blocks.as_flattened();
    write_blocks(file, blocks, at)?;
    file.write_all_at(rest, at + blocks.len() as u64)
}

/// Uses the cache after all if the file system cannot do without, or needs larger blocks.
fn write_blocks(file: &File, blocks: &[u8], at: u64) -> io::Result<()> {
    let _ = fcntl(file, FcntlArg::F_SETFL(OFlag::O_DIRECT));
    let written = file.write_all_at(blocks, at);
    fcntl(file, FcntlArg::F_SETFL(OFlag::empty()))?;
    match written {
        Err(error) if error.kind() == ErrorKind::InvalidInput => file.write_all_at(blocks, at),
        written => written,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|i| (i % 251) as u8).collect()
    }

    #[test]
    fn the_file_holds_exactly_the_pieces() {
        let all = bytes(2 * UNCACHED_BYTES + BLOCK + 1);
        for len in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, UNCACHED_BYTES, all.len()] {
            for piece in [1000, BLOCK, UNCACHED_BYTES, all.len()] {
                let file = tempfile::NamedTempFile::new().unwrap();
                let pieces = Vec::from_iter(all[..len].chunks(piece).flat_map(|one| [one, &[]]));
                write(file.as_file(), &pieces).unwrap();
                let found = std::fs::read(file.path()).unwrap();
                assert!(found == all[..len], "{len} bytes in pieces of {piece}");
            }
        }
    }

    #[test]
    fn what_a_disk_refuses_as_misaligned_goes_through_the_cache() {
        let (file, all) = (tempfile::NamedTempFile::new().unwrap(), bytes(BLOCK + 4));
        write_blocks(file.as_file(), &all[1..], 0).unwrap();
        assert_eq!(std::fs::read(file.path()).unwrap(), all[1..]);
    }
}
