//! The snapshot stores of the guests on this machine. A stable checkpoint goes in. Its snapshot
//! comes out, if the stores together hold bytes that match every digest.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, slice};

use guest_replica::offline::StoreReader;
use protocol::snapshot::{Entry, Kind, Manifest, Part, Snapshot};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::crypto::Digest;
use shared_registers::ids::ServerId;
use shared_registers::record::Checkpoint;

use super::decoding::{Failure, GuestDisk, Outline, Verifier};
use super::keeper::Keeper;
use super::limits::SPOOL_ROOM;
use super::spool_file::SpoolFile;
use crate::state::archive::GuestKind;

pub(super) struct Stores {
    verifier: Verifier,
    dir: PathBuf,
    folders: Vec<PathBuf>,
    disks: Vec<GuestDisk>,
    /// Verified parts of the last manifest. A busy guest may delete a large snapshot before it is
    /// read. The next attempt then reads only what has changed.
    parts: BTreeMap<Digest, Arc<Part>>,
    /// If there is one, it gets the application's parts, and snapshots have placeholders for them.
    pub(super) spool: Option<SpoolFile>,
}

impl Stores {
    pub(super) fn new(paths: &Paths, cluster: &Cluster) -> Stores {
        Stores::of_folders(slice::from_ref(paths), cluster, paths.dir())
    }

    /// The stores in all these folders. A large snapshot waits on the disk of `dir`.
    pub(super) fn of_folders(all: &[Paths], cluster: &Cluster, dir: &Path) -> Stores {
        let with_ids = |paths| ServerId::all(cluster.n()).map(move |id| (paths, id));
        let servers = || all.iter().flat_map(with_ids);
        Stores {
            verifier: Verifier::new(cluster),
            dir: dir.into(),
            folders: servers().map(|(paths, id)| paths.snapshots(id)).collect(),
            disks: servers().map(|(paths, id)| GuestDisk::new(paths.snapshot_disk(id))).collect(),
            parts: BTreeMap::new(),
            spool: None,
        }
    }

    /// The size of the snapshot, without reading its parts.
    pub(super) fn bytes(&mut self, stable: &Checkpoint) -> Option<u64> {
        Some(self.outline(stable).ok()??.bytes())
    }

    pub(super) fn load(&mut self, stable: &Checkpoint) -> Result<Option<Snapshot>, Failure> {
        let Some(outline) = self.outline(stable)? else { return Ok(None) };
        let named = BTreeSet::from_iter(outline.entries.iter().map(|entry| entry.digest));
        let mut keeper = match &mut self.spool {
            Some(spool) => {
                self.parts.keys().filter(|it| !named.contains(it)).for_each(|it| spool.free(it));
                Keeper::default()
            }
            None => Keeper::new(&self.dir, outline.bytes(), SPOOL_ROOM),
        };
        self.parts.retain(|digest, _| named.contains(digest));
        let mut parts = Vec::new();
        for entry in &outline.entries {
            keeper.count(entry.size);
            if let Some(part) = self.part(entry, &mut keeper)? {
                self.parts.insert(entry.digest, part.clone());
                parts.push(part);
            }
        }
        Ok(outline.with(parts).ok())
    }

    /// Fails if a disk's decoder has. That matters only if the other stores lack the snapshot.
    pub(super) fn check_decoders(&self) -> Result<(), Failure> {
        self.disks.iter().find_map(GuestDisk::failure).cloned().map_or(Ok(()), Err)
    }

    /// Only a manifest that `f + 1` servers have claimed is decoded.
    fn outline(&mut self, stable: &Checkpoint) -> Result<Option<Outline>, Failure> {
        self.disks.iter_mut().try_for_each(GuestDisk::refresh)?;
        let in_folders = readers(&self.folders).filter_map(|it| it.manifest(stable.digest));
        let on_disks = self.disks.iter_mut().filter_map(|it| it.manifest(stable.digest));
        let found = in_folders.chain(on_disks).find(|it| Manifest::digest(it) == stable.digest);
        let Some(manifest) = found else { return Ok(None) };
        Ok(self.verifier.outline(manifest.into())?.filter(|it| it.checkpoint == *stable))
    }

    fn part(&mut self, entry: &Entry, keeper: &mut Keeper) -> Result<Option<Arc<Part>>, Failure> {
        if let Some(known) = self.parts.get(&entry.digest) {
            return Ok(Some(known.clone()));
        }
        let in_folders = readers(&self.folders).filter_map(|it| it.part(entry));
        let on_disks = self.disks.iter_mut().filter_map(|it| it.part(entry));
        let verify = |bytes| self.verifier.part(entry, keeper.keep(bytes)).transpose();
        let found = in_folders.chain(on_disks).find_map(verify).transpose()?;
        if let (Some(part), Some(spool), Kind::Application) = (&found, &mut self.spool, entry.kind)
        {
            spool.put(entry.digest, part.head());
            return Ok(Some(Arc::new(Part::placeholder(*entry))));
        }
        Ok(found)
    }

    /// A sandboxed guest has a disk too. Beside it is a folder that has no snapshot.
    pub(super) fn guests(&self) -> GuestKind {
        let has_snapshot = |folder: &Path| {
            let mut files = fs::read_dir(folder).into_iter().flatten().flatten();
            files.any(|file| file.file_name().as_encoded_bytes().starts_with(b"manifest-"))
        };
        let is_vm = |(disk, folder): (&GuestDisk, &PathBuf)| {
            disk.path().exists() && (!folder.is_dir() || has_snapshot(folder))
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
        let names = Vec::from_iter(readers(&self.folders).filter_map(|it| it.owner()));
        let votes = |name: &String| names.iter().filter(|other| *other == name).count();
        names.iter().find(|name| 2 * votes(name) > names.len()).cloned()
    }
}

fn readers(folders: &[PathBuf]) -> impl Iterator<Item = StoreReader> {
    folders.iter().map(|path| StoreReader::of_folder(path))
}
