//! Writes a backup, and reads the result as a restore would (G9).
//!
//! The digests of a backup are computed while it is written. So only a reader notices a part that
//! was wrong in memory already, or bytes that the disk has not stored.

use std::fs::File;
use std::io::{self, PipeWriter, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::thread;

use anyhow::{Result, anyhow};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::archive::Archive;
use super::decoding::Failure;
use super::save_with;

impl Archive {
    /// Creates the file with mode 0600. It gets its name only after it has been read back from the
    /// disk. Returns its size.
    pub fn save_checked(&self, parent: &Path, path: &Path) -> io::Result<u64> {
        save_with(parent, path, |mut file| {
            self.write(file)?;
            file.sync_all()?;
            let bytes = file.stream_position()?;
            read_back(file, 0, bytes).map_err(|why| io::Error::other(format!("{why:#}")))
        })
    }

    /// Writes to a descriptor that somebody else has opened, such as stdout. The bytes are checked
    /// on their way, because nobody can read a pipe again.
    pub fn stream_checked(&self, mut output: &File) -> Result<()> {
        let (reader, copy) = io::pipe()?;
        let (written, checked) = thread::scope(|scope| {
            let writer = scope.spawn(move || {
                let mut tee = Tee { output, copy, bytes: 0 };
                self.write(&mut tee).map(|()| tee.bytes)
            });
            let checked = Archive::check_stream(reader);
            (writer.join().expect("writing a backup does not panic"), checked)
        });
        let bytes = written?;
        checked.map_err(unusable)?;
        if !output.metadata()?.is_file() {
            return Ok(());
        }
        output.sync_all()?;
        // A shell opens its file only for writing, and possibly as another user.
        let Ok(file) = File::open(format!("/proc/self/fd/{}", output.as_raw_fd())) else {
            return Ok(());
        };
        read_back(&file, output.stream_position()?.saturating_sub(bytes), bytes)
    }
}

/// Verifies the backup that has so many `bytes` from offset `start` of a synced file.
pub(crate) fn read_back(mut file: &File, start: u64, bytes: u64) -> Result<()> {
    // The bytes must come from the disk, and not from the page cache.
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    file.seek(SeekFrom::Start(start))?;
    Archive::check_stream(file.take(bytes)).map_err(unusable)
}

/// The reader's advice to use another copy does not help whoever is making the first one.
fn unusable(why: anyhow::Error) -> anyhow::Error {
    if why.is::<Failure>() || why.is::<io::Error>() {
        return why.context("cannot check what was written");
    }
    anyhow!(
        "no restore would accept what was written, because a record, this disk or the memory is \
         damaged; make the backup on another host"
    )
}

/// Writes to the output, and gives the checker a copy.
struct Tee<'a> {
    output: &'a File,
    copy: PipeWriter,
    bytes: u64,
}

impl Write for Tee<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write_all(bytes)?;
        // The checker stops reading when it finds a flaw, and reports that itself.
        let _ = self.copy.write_all(bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
