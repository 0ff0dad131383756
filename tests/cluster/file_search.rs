//! Searches a cluster's files for bytes. Registers are large, but mostly holes.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

/// How many zeros stand for a hole.
const HOLE_BYTES: usize = 4096;

/// Reads a file, and shortens each of its holes.
pub(crate) fn read_sparse(path: &Path) -> io::Result<Vec<u8>> {
    let (file, mut bytes, mut end) = (File::open(path)?, vec![0; HOLE_BYTES], 0);
    loop {
        let start = match lseek(&file, end, Whence::SeekData) {
            Err(Errno::ENXIO) => return Ok(bytes),
            start => start?,
        };
        end = lseek(&file, start, Whence::SeekHole)?;
        lseek(&file, start, Whence::SeekSet)?;
        (&file).take((end - start) as u64).read_to_end(&mut bytes)?;
        bytes.extend_from_slice(&[0; HOLE_BYTES]);
    }
}

/// Whether this file has the bytes, or any file below this folder.
pub(crate) fn holds(path: &Path, bytes: impl AsRef<[u8]>) -> bool {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().any(|entry| holds(&entry.path(), bytes.as_ref()));
    }
    let has_them = |file: Vec<u8>| memchr::memmem::find(&file, bytes.as_ref()).is_some();
    path.is_file() && read_sparse(path).is_ok_and(has_them)
}

#[test]
fn bytes_are_found_on_both_sides_of_a_hole() {
    let folder = tempfile::tempdir().unwrap();
    let file = File::create(folder.path().join("file")).unwrap();
    file.write_all_at(b"before", 4090).unwrap();
    file.write_all_at(b"after", 1 << 20).unwrap();
    let found = ["before\0", "\0after", "beforeafter"].map(|text| holds(folder.path(), text));
    assert_eq!(found, [true, true, false]);
}
