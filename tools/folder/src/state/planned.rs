//! The state with which a plan's generation starts on a host. It comes from the host's own stable
//! snapshots (G5).

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::time::Duration;

use anyhow::{Context, Result};
use client::directory;
use guard::read_file::Streams;
use guest_replica::offline::StoreWriter;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use protocol::snapshot::Snapshot;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::{Micros, Seq, ServerId};
use shared_registers::record::Checkpoint;
use shared_registers::words::explain_bus_errors;

use super::capture::capture;
use super::decoding::{self, Failure};
use super::hosts::LocalHost;
use super::read_file;
use super::stores::Stores;
use crate::files::read_text;
use crate::staging::SEALED_BACKUP;

/// A server of the next generation, and the folder of its files.
pub(crate) type Target<'a> = (&'a Paths, &'a Cluster, ServerId);

/// Follows the stable checkpoints of a host: those with `f + 1` equal claims in its read file.
pub struct StableSnapshots<'a> {
    of: Target<'a>,
    stores: Stores,
    /// The cut of the last one that the host was seen to have.
    cut: Vec<Seq>,
    /// That checkpoint, until its snapshot is found.
    wanted: Option<Checkpoint>,
}

impl<'a> StableSnapshots<'a> {
    pub fn new(paths: &'a Paths, cluster: &'a Cluster, id: ServerId) -> StableSnapshots<'a> {
        let (stores, cut) = (Stores::new(paths, cluster), vec![Seq(0); cluster.n()]);
        StableSnapshots { of: (paths, cluster, id), stores, cut, wanted: None }
    }

    /// The newest one's snapshot, once the guest has stored bytes that match. Each comes once.
    pub fn take_newest(&mut self) -> Result<Option<Snapshot>> {
        self.find_newest()?;
        let Some(wanted) = &self.wanted else { return Ok(None) };
        let snapshot = self.stores.load(wanted)?;
        match snapshot {
            Some(_) => self.wanted = None,
            None => self.stores.check_decoders()?,
        }
        Ok(snapshot)
    }

    /// The size of the newest one's snapshot, if the guest has stored it.
    pub fn bytes(mut self) -> Option<u64> {
        self.find_newest().ok()?;
        self.stores.bytes(&self.wanted?)
    }

    fn find_newest(&mut self) -> Result<()> {
        let (paths, cluster, id) = self.of;
        explain_bus_errors().context("cannot handle SIGBUS")?;
        // A recovery replaces the file.
        let mut host = LocalHost::open(paths, cluster, id)
            .with_context(|| format!("cannot read {}", paths.read_file(id).display()))?;
        let cut = Vec::from_iter(ServerId::all(cluster.n()).map(|it| host.streams.stable(it)));
        if cut != self.cut {
            // If the records are reclaimed just now, the next look finds a later cut.
            self.wanted = host.streams.stable_checkpoints(Streams::stable).into_iter().next();
            if self.wanted.is_some() {
                self.cut = cut;
            }
        }
        Ok(())
    }

    /// The name of the application that the guest has recorded as the owner of its state.
    pub fn owner(&self) -> Option<String> {
        self.stores.owner()
    }

    /// Whether the guest has yet to store the newest one.
    pub fn is_behind(&self) -> bool {
        self.wanted.is_some()
    }

    /// A store of the same kind as the guest's, for server `id` of `n`.
    pub fn new_store(&self, next: &Paths, id: ServerId, n: usize) -> io::Result<StoreWriter> {
        let (paths, _, old) = self.of;
        let owner = self.stores.owner();
        if !paths.snapshot_disk(old).exists() {
            return StoreWriter::folder(&next.snapshots(id), n, owner.as_deref());
        }
        if owner.is_some() {
            StoreWriter::folder(&next.snapshots(id), n, owner.as_deref())?;
        }
        StoreWriter::disk(&next.snapshot_disk(id), n)
    }
}

/// Whether the host agent has a link to `peer`, which is then in the same generation.
pub fn is_linked((paths, cluster, id): Target<'_>, peer: ServerId) -> bool {
    LocalHost::open(paths, cluster, id).is_ok_and(|host| host.is_linked_with(peer))
}

/// Writes the records in which all servers have claimed their first snapshot.
pub(crate) fn write_read_file(
    (paths, cluster, id): Target<'_>,
    first: &Snapshot,
    time: Micros,
) -> io::Result<()> {
    read_file::write(&open_read_file(paths, id)?, cluster.geometry(id), first.checkpoint(), time)
}

/// Reserves the read file's space ahead. On some file systems that would prolong the pause.
pub(crate) fn reserve_read_file((paths, cluster, id): Target<'_>) -> io::Result<()> {
    let (file, bytes) = (open_read_file(paths, id)?, cluster.geometry(id).read_bytes());
    match fallocate(&file, FallocateFlags::empty(), 0, bytes as i64) {
        Err(Errno::EOPNOTSUPP) => Ok(()),
        reserved => Ok(reserved?),
    }
}

fn open_read_file(paths: &Paths, id: ServerId) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(paths.registers(id))?;
    let mut how = OpenOptions::new();
    how.write(true).create(true).truncate(false).mode(0o600).open(paths.read_file(id))
}

/// Saves `sealed.backup` in the folder of an ended generation, if that has the sealed state.
pub(crate) fn save_sealed(ended: &Paths, present: &Paths) -> Result<()> {
    let path = ended.dir().join(SEALED_BACKUP);
    let Some(cluster) = Cluster::load(ended).ok().filter(|_| !path.exists()) else { return Ok(()) };
    let mut hosts = ServerId::all(cluster.n()).flat_map(|id| LocalHost::open(ended, &cluster, id));
    let mut stores = Stores::new(ended, &cluster);
    let state =
        hosts.find_map(|mut it| match capture(&mut it, &cluster, &mut stores, Duration::ZERO) {
            Err(error) if !error.is::<Failure>() => None,
            state => Some(state),
        });
    let Some(state) = state.transpose()? else { return Ok(()) };
    let mut archive = super::archive_of((ended, &cluster), &stores, &state.content, super::now())?;
    // Without the client list, a restore could not tell that the operator's is outdated (G9).
    archive.header.clients = read_text(&directory::path(present)).ok();
    if decoding::successor(&archive.snapshot)?.is_some() {
        super::save(&archive, ended.dir(), &path)?;
    }
    Ok(())
}
