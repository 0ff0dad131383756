//! The guard's I/O with a server's *registers*, the two files that the trusted host agent shares
//! with the untrusted guest process.
//!
//! The guard maps the *read file* to follow the records of all guests. In the *write file*, it
//! reads the guest's sign of life, and writes the [notice](crate::notice).
//!
//! Either file may be missing, replaced or cut short at any time, and a guard that runs as root
//! uses paths that another user owns. None of that may crash or block the guard, or make it write
//! to another file. So failures are not errors here: the next poll tries again.
//!
//! `docs/internals/protocol` has the rules that labels such as U5 name, and a glossary.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use nix::libc::O_NONBLOCK;
use shared_registers::layout::{WRITE_MAGIC, write};
use shared_registers::words::{MappedReadOnly, SigbusGuard};

use crate::read_file::open_regular;
use crate::replacement::Replacement;

/// A mapped read file.
pub(crate) struct Mapping {
    /// Keeps the guard alive if the file is cut short. Declared first, so that it is dropped before
    /// the mapping that it covers.
    sigbus: SigbusGuard,
    file: Arc<MappedReadOnly>,
    inode: u64,
}

impl Mapping {
    fn open(path: &Path) -> Option<Mapping> {
        let file = open_regular(path).ok()?;
        let inode = file.metadata().ok()?.ino();
        let file = MappedReadOnly::map(&file).ok()?;
        Some(Mapping { sigbus: SigbusGuard::new(&file, None), file: Arc::new(file), inode })
    }
}

/// Maps the read file again if it was created, replaced, cut short or damaged.
pub(crate) fn follow(path: &Path, mapping: &mut Option<Mapping>, core: &mut Replacement) {
    let inode = fs::metadata(path).map(|file| file.ino()).ok();
    let is_current = |mapped: &Mapping| Some(mapped.inode) == inode && !mapped.sigbus.faulted();
    if !core.watch.is_attached() || !mapping.as_ref().is_some_and(is_current) {
        // The old mapping is dropped first, because a process has only one `SigbusGuard` for each
        // server.
        *mapping = None;
        *mapping = Mapping::open(path);
        core.watch.attach(mapping.as_ref().map(|mapped| mapped.file.clone()));
        // A file that is not valid yet, as during a host's recovery, is not kept mapped.
        mapping.take_if(|_| !core.watch.is_attached());
    }
}

/// Opens a write file, and reads its first `count` words. `O_NONBLOCK` keeps a FIFO at that path
/// from blocking the guard.
fn open_header(path: &Path, count: usize) -> Option<(File, Vec<[u8; 8]>)> {
    let file =
        OpenOptions::new().read(true).write(true).custom_flags(O_NONBLOCK).open(path).ok()?;
    let mut header = vec![[0; 8]; count];
    file.read_exact_at(header.as_flattened_mut(), 0).ok()?;
    Some((file, header))
}

/// Reads the *wait word*, a counter that a guest raises to show life while it cannot write records
/// (U5).
pub(crate) fn read_wait_word(path: &Path) -> Option<u64> {
    let (_, header) = open_header(path, write::WAITS + 1)?;
    Some(u64::from_le_bytes(header[write::WAITS]))
}

/// Puts `words` into a write file from word `at` on, unless they are there already.
pub(crate) fn write_words(path: &Path, at: usize, words: &[u64]) {
    let Some((file, header)) = open_header(path, at + words.len()) else { return };
    let words = Vec::from_iter(words.iter().map(|word| word.to_le_bytes()));
    // The magic number shows that this is a write file. A guard may be root, and the path another
    // user's link to any file.
    if header[write::MAGIC] == WRITE_MAGIC.to_le_bytes() && header[at..] != words {
        let _ = file.write_all_at(words.as_flattened(), 8 * at as u64);
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::Mode;

    use super::*;

    #[test]
    fn what_is_no_file_keeps_nobody_waiting() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("read");
        nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
        let (say, hear) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            write_words(&path, 0, &[1]);
            let _ = say.send(Mapping::open(&path).is_none() && read_wait_word(&path).is_none());
        });
        assert!(hear.recv_timeout(std::time::Duration::from_secs(20)).expect("it did not wait"));
    }

    #[test]
    fn the_notice_goes_only_into_a_write_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (magic, expected) in [(1, 0), (WRITE_MAGIC, 9)] {
            fs::write(&file, [&magic.to_le_bytes()[..], &[0; 500]].concat()).unwrap();
            write_words(file.path(), write::GUARD_NOTICE, &[9]);
            assert_eq!(read_wait_word(file.path()), Some(0));
            assert_eq!(fs::read(&file).unwrap()[8 * write::GUARD_NOTICE], expected);
        }
    }
}
