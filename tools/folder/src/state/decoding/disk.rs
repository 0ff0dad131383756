//! Gets files from a guest's disk. Digests go in, and unverified bytes come out.
//!
//! Nobody vouches for a disk's index. So each disk has a decoder that does nothing else. A guest
//! that takes it over gains only what it had before: it can withhold its files.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use guest_replica::decoder::{Budget, Channel, Decoder, Failure};
use guest_replica::offline::open_untrusted;
use protocol::limits::MAX_MANIFEST_BYTES;
use protocol::snapshot::Entry;
use shared_registers::crypto::Digest;

use super::wire::{self, Question};
use crate::state::limits::ANSWER_BYTES;

pub(crate) struct GuestDisk {
    path: PathBuf,
    /// The decoder, and the inode of the file that it has.
    opened: Option<(Decoder, u64)>,
}

impl GuestDisk {
    pub(crate) fn new(path: PathBuf) -> GuestDisk {
        GuestDisk { path, opened: None }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the index as it is now. Fails only if no decoder starts.
    pub(crate) fn refresh(&mut self) -> Result<(), Failure> {
        let Ok(file) = open_untrusted(&self.path) else { return Ok(()) };
        let Some(found) = file.metadata().ok().filter(Metadata::is_file) else { return Ok(()) };
        if self.opened.as_ref().is_none_or(|(_, inode)| *inode != found.ino()) {
            let decoder = super::start(&self.path.display().to_string(), Some(&file), 0)?;
            self.opened = Some((decoder, found.ino()));
        }
        self.read(0, |channel| Question::OpenDisk { bytes: found.len() }.send(channel));
        Ok(())
    }

    pub(crate) fn manifest(&mut self, digest: Digest) -> Option<Vec<u8>> {
        let question = Question::ManifestOnDisk { digest: digest.0 };
        self.read(MAX_MANIFEST_BYTES, |channel| question.send(channel))
    }

    pub(crate) fn part(&mut self, entry: &Entry) -> Option<Vec<u8>> {
        self.read(entry.size, |channel| {
            Question::PartOnDisk.send(channel)?;
            wire::send_entry(channel, entry)
        })
    }

    /// What has ended the decoder. The disk counts as empty since then.
    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.opened.as_ref()?.0.failure()
    }

    fn read(
        &mut self,
        max: u64,
        send: impl FnOnce(&mut Channel) -> io::Result<()>,
    ) -> Option<Vec<u8>> {
        let (decoder, _) = self.opened.as_mut()?;
        let answer = decoder.ask(Budget::new(max, ANSWER_BYTES + max), |channel| {
            send(channel)?;
            channel.flag()?.then(|| channel.bytes(max)).transpose()
        });
        answer.ok()?
    }
}
