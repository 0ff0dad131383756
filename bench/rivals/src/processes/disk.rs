//! A server's records in one file. The records of a step share a frame, so a server that is killed
//! while it writes keeps all of them or none.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};

use super::link::{put_frame, take_frame};
use crate::server::Effects;

pub(super) struct Disk {
    path: PathBuf,
    file: File,
    sync: bool,
}

impl Disk {
    /// Opens or creates the file, cuts off an incomplete step, and returns the records.
    pub(super) fn open(path: &Path, sync: bool) -> io::Result<(Disk, Vec<Bytes>)> {
        let file = File::options().append(true).create(true).open(path)?;
        let mut rest = BytesMut::from(Bytes::from(fs::read(path)?));
        let (length, mut records) = (rest.len(), Vec::new());
        while let Some(step) = take_frame(&mut rest) {
            let mut step = BytesMut::from(step);
            records.extend(std::iter::from_fn(|| take_frame(&mut step)));
        }
        file.set_len((length - rest.len()) as u64)?;
        let disk = Disk { path: path.to_owned(), file, sync };
        disk.sync_folder()?;
        Ok((disk, records))
    }

    pub(super) fn write(&mut self, effects: &Effects) -> io::Result<()> {
        if effects.replaces_disk {
            let new = self.path.with_extension("new");
            self.file = File::create(&new)?;
            self.append(&effects.records)?;
            fs::rename(new, &self.path)?;
            self.sync_folder()?;
        } else if !effects.records.is_empty() {
            self.append(&effects.records)?;
        }
        Ok(())
    }

    fn append(&mut self, records: &[Bytes]) -> io::Result<()> {
        let (mut step, mut frame) = (BytesMut::new(), BytesMut::new());
        records.iter().for_each(|record| put_frame(&mut step, record));
        put_frame(&mut frame, &step);
        self.file.write_all(&frame)?;
        if self.sync { self.file.sync_data() } else { Ok(()) }
    }

    fn sync_folder(&self) -> io::Result<()> {
        let folder = self.path.parent().filter(|_| self.sync);
        folder.map_or(Ok(()), |folder| File::open(folder)?.sync_all())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_step_is_dropped_whole_and_a_rewrite_replaces_everything() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Disk::open(&folder.path().join("log"), false).unwrap();
        let write = |records: &[&'static str], replaces_disk| {
            let records = records.iter().copied().map(Bytes::from).collect();
            open().0.write(&Effects { records, replaces_disk, ..Effects::default() }).unwrap();
        };
        write(&["a"], false);
        write(&["b", "c"], false);
        let file = open().0.file;
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        write(&["d"], false);
        assert_eq!(open().1, ["a", "d"]);
        write(&["e"], true);
        assert_eq!(open().1, ["e"]);
    }
}
