//! Erases the free blocks of a raw disk, which still hold the bytes of deleted snapshots (S16).
//!
//! A hole erases any number of blocks at once. But a wall allows no hole at the start of the disk,
//! and some disks can get none at all. There each free block is read, and is overwritten only if it
//! is not zero, so that a sparse file does not grow.

use std::io::{self, ErrorKind};

use super::{BLOCK, Device, Disk};
use crate::limits::ERASED_BLOCKS_AT_ONCE;
use crate::store::lock;

const ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

impl<D: Device> Disk<D> {
    /// Erases free blocks from the offset `from` on. Returns where to go on, or `None` at the end.
    pub(super) fn erase_free_blocks(&self, from: u64) -> io::Result<Option<u64>> {
        // Only this thread allocates blocks, so the list stays right without the lock.
        let free = lock(&self.state).free.clone();
        let mut blocks_left = ERASED_BLOCKS_AT_ONCE;
        for run in free {
            let start = from.max(u64::from(run.first) * BLOCK);
            let end = u64::from(run.first + run.blocks) * BLOCK;
            let hole = self.holes_from.max(start);
            let has_hole = hole < end && self.device.discard(hole, end - hole).is_ok();
            for at in (start..if has_hole { hole } else { end }).step_by(BLOCK as usize) {
                if blocks_left == 0 {
                    return Ok(Some(at));
                }
                blocks_left -= 1;
                let mut block = ZEROS;
                match self.device.read_at(&mut block, at) {
                    // A file grows on demand, and has nothing behind its end.
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
                    Ok(()) if block == ZEROS => {}
                    // A block that cannot be read may hold anything.
                    Ok(()) | Err(_) => self.device.write_at(&ZEROS, at)?,
                }
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use shared_registers::crypto::Digest;

    use super::*;
    use crate::store::files::{Files, Name};

    #[test]
    fn s16_deleted_files_leave_the_disk_with_and_without_holes() {
        // The first deleted file needs more than one step.
        let sizes = [(ERASED_BLOCKS_AT_ONCE + 3) * BLOCK, 5000, 9000, 100];
        let name = |index: usize| Name::Part(Digest([index as u8; 32]));
        let contents = |index: usize| vec![0xa0 + index as u8; sizes[index] as usize];
        let middle = u64::from(super::super::FIRST_BLOCK + 2) * BLOCK;
        for holes_from in [0, middle, u64::MAX] {
            let temp = tempfile::NamedTempFile::new().unwrap();
            let open = || File::options().read(true).write(true).open(temp.path()).unwrap();
            let disk = Disk::on(open(), 1 << 30).with_holes(holes_from);
            (0..4).for_each(|index| disk.write(name(index), &[&contents(index)]).unwrap());
            disk.sync().unwrap();
            [0, 2].into_iter().for_each(|index| disk.delete(name(index)).unwrap());
            let mut next = Some(0);
            while let Some(from) = next {
                next = disk.erase_deleted(from).unwrap();
            }
            let blocks = fs::read(temp.path()).unwrap().split_off(middle as usize - 8192);
            assert!(!blocks.contains(&0xa0) && !blocks.contains(&0xa2), "{holes_from}");
            let reopened = Disk::on(open(), 1 << 30);
            for index in [1, 3] {
                assert_eq!(reopened.read(name(index), 0, u64::MAX).unwrap(), contents(index));
            }
        }
    }
}
