//! The snapshot stores of the guests on this machine. A stable checkpoint goes in. Its snapshot
//! comes out, if the stores together hold bytes that match every digest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use guest_replica::offline::StoreReader;
use nix::sys::statvfs::statvfs;
use protocol::application::Bytes;
use protocol::snapshot::{Manifest, Part, Snapshot};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::ServerId;
use shared_registers::memory::Spool;
use shared_registers::record::Checkpoint;

use super::limits::{SPOOL_ROOM, SPOOLED_PARTS, UNSPOOLED_BYTES};
use crate::state::archive::GuestKind;

pub(super) struct Stores {
    cluster: ClusterId,
    dir: PathBuf,
    folders: Vec<PathBuf>,
    disks: Vec<PathBuf>,
    /// Verified parts of the last manifest. A busy guest may delete a large snapshot before it is
    /// read. The next attempt then reads only what has changed.
    parts: BTreeMap<Digest, Arc<Part>>,
}

impl Stores {
    pub(super) fn new(paths: &Paths, cluster: &Cluster) -> Stores {
        Stores {
            cluster: cluster.id(),
            dir: paths.dir().into(),
            folders: ServerId::all(cluster.n()).map(|server| paths.snapshots(server)).collect(),
            disks: ServerId::all(cluster.n()).map(|server| paths.snapshot_disk(server)).collect(),
            parts: BTreeMap::new(),
        }
    }

    fn open(&self) -> Vec<StoreReader> {
        self.folders.iter().chain(&self.disks).flat_map(|path| StoreReader::open(path)).collect()
    }

    /// The size of the snapshot, without reading its parts.
    pub(super) fn bytes(&self, stable: &Checkpoint) -> Option<u64> {
        Some(manifest(&self.open(), stable)?.0.parts.iter().map(|entry| entry.size).sum())
    }

    pub(super) fn load(&mut self, stable: &Checkpoint) -> Option<Snapshot> {
        let stores = self.open();
        let (manifest, encoded) = manifest(&stores, stable)?;
        let named = BTreeSet::from_iter(manifest.parts.iter().map(|entry| entry.digest));
        self.parts.retain(|digest, _| named.contains(digest));
        let mut spool = self.spool(manifest.parts.iter().map(|entry| entry.size).sum());
        let (mut parts, mut loaded) = (Vec::new(), 0);
        for entry in &manifest.parts {
            loaded += entry.size;
            let is_spooled = loaded > UNSPOOLED_BYTES && parts.len() < SPOOLED_PARTS;
            let read = |store: &StoreReader| {
                let bytes = store.part(entry)?;
                let kept =
                    spool.as_mut().filter(|_| is_spooled).and_then(|it| it.keep(&bytes).ok());
                let bytes = kept.map_or_else(|| bytes.into(), Bytes::from_owner);
                Part::verified(*entry, bytes, &self.cluster).ok().map(Arc::new)
            };
            let known = self.parts.get(&entry.digest).cloned();
            if let Some(part) = known.or_else(|| stores.iter().find_map(read)) {
                self.parts.insert(entry.digest, part.clone());
                parts.push(part);
            }
        }
        Snapshot::assemble(stable.clone(), encoded.into(), parts).ok()
    }

    /// The machine may have no memory for a second copy of its guest's state (U15).
    fn spool(&self, bytes: u64) -> Option<Spool> {
        let disk = statvfs(&self.dir).ok().filter(|_| bytes > UNSPOOLED_BYTES)?;
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        (free / SPOOL_ROOM >= bytes).then(|| Spool::new(&self.dir).ok())?
    }

    /// A sandboxed guest has a disk too. Beside it is a folder that has no snapshot.
    pub(super) fn guests(&self) -> GuestKind {
        let has_snapshot = |folder: &Path| {
            let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
            files.any(|file| file.file_name().as_encoded_bytes().starts_with(b"manifest-"))
        };
        let is_vm = |(disk, folder): (&PathBuf, &PathBuf)| {
            disk.exists() && (!folder.is_dir() || has_snapshot(folder))
        };
        if self.disks.iter().zip(&self.folders).any(is_vm) {
            GuestKind::Vm
        } else {
            GuestKind::Process
        }
    }

    /// The application that most of the stores name. The name cannot be verified. It only keeps
    /// the operator from starting the wrong program, and has no effect on the state.
    pub(super) fn owner(&self) -> Option<String> {
        let names = Vec::from_iter(self.open().iter().filter_map(StoreReader::owner));
        let votes = |name: &String| names.iter().filter(|other| *other == name).count();
        names.iter().find(|name| 2 * votes(name) > names.len()).cloned()
    }
}

/// The checkpoint's manifest, and its bytes.
fn manifest(stores: &[StoreReader], stable: &Checkpoint) -> Option<(Manifest, Vec<u8>)> {
    stores.iter().find_map(|store| {
        let bytes = store.manifest(stable.digest)?;
        Some((Manifest::decode(&bytes, stable).ok()?, bytes))
    })
}
