//! A backup that never has the application's state in memory. One host's files go in, and a file
//! with every answered request and no key comes out.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::directory;
use protocol::snapshot::Kind;
use shared_registers::ids::Micros;
use shared_registers::words::explain_bus_errors;

use super::archive::Archive;
use super::spool_file::SpoolFile;
use super::stores::Stores;
use super::{archive_of, hosts, now};
use crate::Folder;
use crate::files::read_text;

pub(crate) struct StreamedBackup {
    /// It has placeholders for the parts in the spool file.
    archive: Archive,
    spool: SpoolFile,
}

impl StreamedBackup {
    /// The state waits on the disk of `dir`, of which `keep_free` bytes stay free.
    pub(crate) fn take(
        Folder { paths, cluster }: &Folder,
        dir: &Path,
        keep_free: u64,
        patience: Duration,
    ) -> Result<StreamedBackup> {
        explain_bus_errors().context("cannot handle SIGBUS")?;
        let cannot = || format!("cannot store a backup in {}", dir.display());
        let taken = now();
        let mut stores = Stores::new(paths, cluster);
        stores.spool = Some(SpoolFile::new(dir, keep_free).with_context(cannot)?);
        let content = hosts::answered_state(paths, cluster, &mut stores, patience)?;
        let spool = stores.spool.take().expect("it is set above").finish().with_context(cannot)?;
        let mut archive = archive_of((paths, cluster), &stores, &content, taken)?;
        let is_same = archive.config.cluster()?.id() == cluster.id();
        ensure!(is_same, "the cluster has changed its servers during the backup");
        // This comes last, so that it knows every client that the state knows.
        let clients = directory::path(paths);
        archive.header.clients = clients.exists().then(|| read_text(&clients)).transpose()?;
        archive.check_files()?;
        archive.config.first_settings()?;
        Ok(StreamedBackup { archive, spool })
    }

    pub(crate) fn taken(&self) -> Micros {
        Micros(self.archive.header.taken_us)
    }

    pub(crate) fn write(self, to: &File) -> io::Result<()> {
        let StreamedBackup { archive, mut spool } = self;
        // Equal parts share their place in the spool file.
        let digests = archive.snapshot.parts().iter().map(|part| part.entry().digest);
        let last_use = BTreeMap::from_iter(digests.zip(0..));
        let parts = archive.snapshot.parts().iter().enumerate().map(|(index, part)| {
            let entry = part.entry();
            let bytes = match entry.kind {
                Kind::Application => spool.get(&entry.digest)?,
                _ => part.read_at(0, usize::MAX),
            };
            if last_use.get(&entry.digest) == Some(&index) {
                spool.free(&entry.digest);
            }
            spool.check_room(entry.size).map(|()| bytes)
        });
        archive.write_with(to, parts)
    }
}
