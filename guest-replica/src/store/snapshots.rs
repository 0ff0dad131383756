//! Writes each snapshot as one file per part and a manifest, and decides which snapshots to keep.
//!
//! The manifest is written after the parts. Parts that no manifest lists are deleted, but only once
//! there is something to store. Until then, the state may still turn out to belong to another
//! application.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::thread;

use protocol::limits::MAX_MANIFEST_BYTES;
use protocol::snapshot::{Entry, Manifest, Part, Snapshot};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;

use super::damage::{Damage, Damaged};
use super::files::{Files, Name};
use super::lock;
use super::owner::Owner;
use crate::limits::{
    SNAPSHOTS_STORED, STORE_BUFFER_BYTES, STORE_BYTES_PER_PAUSE, STORE_PAUSE, STORE_PAUSES,
};

/// Parts that this process has written or verified. All other parts are written again.
pub(super) type VerifiedParts = Mutex<BTreeSet<Digest>>;

/// A snapshot whose manifest is there.
struct StoredSnapshot {
    at: (Term, Batch),
    digest: Digest,
    parts: Vec<Digest>,
    /// An earlier process stored this snapshot, and this process has not stored it again.
    found: bool,
}

/// The writer thread's view of the stored snapshots.
pub(super) struct Snapshots {
    files: Arc<dyn Files>,
    /// The owner file, if this backend has one.
    owner: Option<Owner>,
    /// In the order of their checkpoints; at most [`SNAPSHOTS_STORED`].
    kept: Vec<StoredSnapshot>,
    /// The latest checkpoint that this process was asked to store.
    newest: Option<(Term, Batch)>,
    /// There may be parts of a snapshot that could not be stored whole.
    leftovers: bool,
    /// Damaged manifests found at startup. `None` after the first cleanup.
    to_clean_up: Option<Vec<Name>>,
    pub(super) damage: Arc<Damage>,
}

/// A manifest and its checkpoint.
type Named = (Checkpoint, Manifest);

/// Returns the intact manifests, and the names of the damaged ones.
pub(super) fn manifests(files: &dyn Files, n: usize) -> io::Result<(Vec<Named>, Vec<Name>)> {
    let (mut whole, mut damaged) = (Vec::new(), Vec::new());
    for name in files.names()? {
        let Name::Manifest(digest) = name else { continue };
        let found = read_at_most(files, name, MAX_MANIFEST_BYTES)?;
        match Manifest::decode_kept(&found, n) {
            Ok(found) if digest == found.0.digest => whole.push(found),
            _ => damaged.push(name),
        }
    }
    Ok((whole, damaged))
}

impl Snapshots {
    /// Reads the existing manifests.
    pub(super) fn open(
        files: Arc<dyn Files>,
        owner: Option<Owner>,
        n: usize,
    ) -> io::Result<Snapshots> {
        let (whole, damaged) = manifests(&*files, n)?;
        let kept = whole.into_iter().map(|(checkpoint, manifest)| StoredSnapshot {
            at: (checkpoint.term, checkpoint.batch),
            digest: checkpoint.digest,
            parts: manifest.parts.iter().map(|entry| entry.digest).collect(),
            found: true,
        });
        let mut kept: Vec<_> = kept.collect();
        kept.sort_by_key(|kept| kept.at);
        let damage = Arc::<Damage>::default();
        damaged.iter().for_each(|name| damage.add(Damaged::File(*name)));
        let to_clean_up = Some(damaged);
        Ok(Snapshots { files, owner, kept, newest: None, leftovers: false, to_clean_up, damage })
    }

    /// Deletes useless files of an earlier process. Runs once, before the first write.
    fn clean_up(&mut self) -> io::Result<()> {
        let Some(damaged) = &self.to_clean_up else { return Ok(()) };
        for name in damaged {
            self.files.delete(*name)?;
        }
        while self.kept.len() > SNAPSHOTS_STORED {
            let gone = self.kept.remove(1);
            self.files.delete(Name::Manifest(gone.digest))?;
        }
        // The parts of a damaged manifest become useful again when another guest sends the
        // manifest.
        if damaged.is_empty() {
            self.delete_unnamed(&[], &VerifiedParts::default())?;
        }
        self.to_clean_up = None;
        Ok(())
    }

    /// Records the owner `at_once`, or with the next snapshot.
    pub(super) fn set_owner(&mut self, name: &str, at_once: bool) -> io::Result<()> {
        self.owner.as_mut().map_or(Ok(()), |owner| owner.set(name, at_once))
    }

    /// Registers a stored manifest. If there are too many, deletes the oldest, whose claim no host
    /// counts any more. The new snapshot and the first one, which is stable, are exempt.
    fn keep(&mut self, new: StoredSnapshot) -> io::Result<()> {
        if let Some(kept) = self.kept.iter_mut().find(|kept| kept.digest == new.digest) {
            kept.found = false;
            return Ok(());
        }
        let place = self.kept.partition_point(|kept| kept.at <= new.at);
        self.kept.insert(place, new);
        if self.kept.len() > SNAPSHOTS_STORED && !self.drop_future()? {
            let gone = self.kept.remove(if place == 1 { 2 } else { 1 });
            self.files.delete(Name::Manifest(gone.digest))?;
        }
        Ok(())
    }

    /// Deletes the latest snapshot if an earlier process left it and it is newer than all that this
    /// process was asked to store. No server needs it, because this process catches up with the
    /// earlier one before it stores anything. A compromised guest can leave snapshots so far ahead
    /// that no checkpoint ever passes them.
    fn drop_future(&mut self) -> io::Result<bool> {
        let newest = self.newest;
        let Some(gone) = self.kept.pop_if(|last| last.found && Some(last.at) > newest) else {
            return Ok(false);
        };
        self.files.delete(Name::Manifest(gone.digest))?;
        Ok(true)
    }

    /// Deletes what else a compromised guest can fill a disk with: other snapshots of this very
    /// checkpoint, and overlong files under the names of its parts. Returns whether there were any.
    fn drop_impostors(&mut self, snapshot: &Snapshot) -> io::Result<bool> {
        let Checkpoint { term, batch, digest, .. } = *snapshot.checkpoint();
        let is_false =
            |it: &mut StoredSnapshot| it.found && it.at == (term, batch) && it.digest != digest;
        let manifests = self.kept.extract_if(.., is_false).map(|it| Name::Manifest(it.digest));
        let mut impostors = Vec::from_iter(manifests);
        for Entry { digest, size, .. } in snapshot.parts().iter().map(|part| part.entry()) {
            if self.files.size(Name::Part(digest)) > Some(size) {
                impostors.push(Name::Part(digest));
            }
        }
        impostors.iter().try_for_each(|name| self.files.delete(*name))?;
        Ok(!impostors.is_empty())
    }

    /// Whether a part is there. Somebody may have deleted it, or the folder, meanwhile.
    fn has(&self, entry: &Entry) -> bool {
        self.files.size(Name::Part(entry.digest)) == Some(entry.size)
    }

    /// Whether a part's file is there, but is unreadable or has other bytes.
    fn is_damaged(&self, part: &Part) -> bool {
        let (name, size) = (Name::Part(part.entry().digest), part.entry().size);
        let differs = |from| {
            let stored = self.files.read(name, from, STORE_BUFFER_BYTES as u64);
            stored.ok() != Some(part.read_at(from, STORE_BUFFER_BYTES))
        };
        (self.files.size(name)).is_some_and(|found| {
            found != size || (0..size).step_by(STORE_BUFFER_BYTES).any(differs)
        })
    }

    /// Stores a snapshot. Returns the bytes written, or `None` if `stopped` interrupted it.
    pub(super) fn put(
        &mut self,
        snapshot: &Snapshot,
        verified_parts: &VerifiedParts,
        stopped: impl Fn() -> bool,
    ) -> io::Result<Option<u64>> {
        let checkpoint = snapshot.checkpoint();
        self.newest = self.newest.max(Some((checkpoint.term, checkpoint.batch)));
        loop {
            let done = self.try_put(snapshot, verified_parts, &stopped);
            let is_full = done.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull);
            let has_made_room =
                is_full && (self.drop_future()? || self.drop_impostors(snapshot)?);
            if !has_made_room {
                return done;
            }
        }
    }

    fn try_put(
        &mut self,
        snapshot: &Snapshot,
        verified_parts: &VerifiedParts,
        stopped: &impl Fn() -> bool,
    ) -> io::Result<Option<u64>> {
        let parts: Vec<_> = snapshot.parts().iter().map(|part| part.entry().digest).collect();
        self.clean_up()?;
        self.owner.as_mut().map_or(Ok(()), Owner::write_name)?;
        // On a full disk, leftover parts could block this snapshot forever.
        if std::mem::replace(&mut self.leftovers, true) {
            self.delete_unnamed(&parts, verified_parts)?;
        }
        let (mut bytes, mut pauses) = (0, 0);
        for part in snapshot.parts() {
            let digest = part.entry().digest;
            let known = lock(verified_parts).contains(&digest);
            if known && self.has(&part.entry()) {
                continue;
            }
            if stopped() {
                return Ok(None);
            }
            // A guest that has made this part from records has never loaded its file.
            if self.is_damaged(part) {
                self.damage.add(Damaged::File(Name::Part(digest)));
            }
            let pieces = std::iter::once(part.head()).chain(part.bodies());
            let pieces: Vec<_> = pieces.map(|piece| &piece[..]).collect();
            self.files.write(Name::Part(digest), &pieces)?;
            lock(verified_parts).insert(digest);
            bytes += part.entry().size;
            // All guests store a snapshot at the same moment. Without these pauses, their copying
            // would keep the cores from the requests for milliseconds.
            if pauses < STORE_PAUSES.min(bytes / STORE_BYTES_PER_PAUSE) {
                pauses += 1;
                // With musl, `sleep` may use a system call that the sandbox forbids.
                thread::park_timeout(STORE_PAUSE);
            }
        }
        let checkpoint = snapshot.checkpoint();
        self.files.write(Name::Manifest(checkpoint.digest), &[&snapshot.manifest()[..]])?;
        self.files.sync()?;
        bytes += snapshot.manifest().len() as u64;
        let at = (checkpoint.term, checkpoint.batch);
        let full = self.kept.len() == SNAPSHOTS_STORED;
        self.keep(StoredSnapshot { at, digest: checkpoint.digest, parts, found: false })?;
        self.leftovers = false;
        if full {
            self.delete_unnamed(&[], verified_parts)?;
        }
        Ok(Some(bytes))
    }

    /// Stores a manifest without its parts.
    pub(super) fn put_manifest(&mut self, bytes: &[u8], n: usize) -> io::Result<()> {
        let (at, manifest) = Manifest::decode_kept(bytes, n).map_err(io::Error::other)?;
        self.clean_up()?;
        self.files.write(Name::Manifest(at.digest), &[bytes])?;
        let parts = manifest.parts.iter().map(|entry| entry.digest).collect();
        self.keep(StoredSnapshot {
            at: (at.term, at.batch),
            digest: at.digest,
            parts,
            found: false,
        })?;
        self.files.sync()
    }

    /// Deletes the snapshots before this checkpoint, and the parts that no other snapshot uses.
    pub(super) fn settle(
        &mut self,
        at: (Term, Batch),
        verified_parts: &VerifiedParts,
    ) -> io::Result<()> {
        self.clean_up()?;
        let old = self.kept.partition_point(|kept| kept.at < at);
        for gone in self.kept.drain(..old) {
            self.files.delete(Name::Manifest(gone.digest))?;
        }
        self.delete_unnamed(&[], verified_parts)
    }

    /// See [`Files::trim`].
    pub(super) fn trim(&self) -> io::Result<()> {
        self.files.trim()
    }

    /// See [`Files::erase_deleted`].
    pub(super) fn erase_deleted(&self, from: u64) -> io::Result<Option<u64>> {
        self.files.erase_deleted(from)
    }

    /// Deletes all other snapshots, and the parts that only they use.
    pub(super) fn keep_only(
        &mut self,
        digest: Digest,
        verified_parts: &VerifiedParts,
    ) -> io::Result<()> {
        for gone in self.kept.extract_if(.., |kept| kept.digest != digest) {
            self.files.delete(Name::Manifest(gone.digest))?;
        }
        self.delete_unnamed(&[], verified_parts)
    }

    /// Deletes the parts that are neither in a manifest nor in `coming`.
    fn delete_unnamed(&self, coming: &[Digest], verified_parts: &VerifiedParts) -> io::Result<()> {
        let named = self.kept.iter().flat_map(|kept| &kept.parts);
        let named: BTreeSet<_> = named.chain(coming).copied().collect();
        lock(verified_parts).retain(|digest| named.contains(digest));
        for name in self.files.names()? {
            if let Name::Part(digest) = name
                && !named.contains(&digest)
            {
                self.files.delete(name)?;
            }
        }
        Ok(())
    }
}

/// Reads a file. Returns no bytes if the file is larger than `max`.
fn read_at_most(files: &dyn Files, name: Name, max: u64) -> io::Result<Vec<u8>> {
    match files.size(name) {
        Some(size) if size > max => Ok(Vec::new()),
        Some(_) => files.read(name, 0, max),
        None => Err(ErrorKind::NotFound.into()),
    }
}

/// Reads the manifest stored under this digest, without verifying it.
pub(super) fn read_manifest(files: &dyn Files, digest: &Digest) -> Option<Vec<u8>> {
    read_at_most(files, Name::Manifest(*digest), MAX_MANIFEST_BYTES).ok()
}

/// Reads the part stored under this digest, of at most `size` bytes, without verifying it.
pub(super) fn read_part(files: &dyn Files, digest: &Digest, size: u64) -> Option<Vec<u8>> {
    read_at_most(files, Name::Part(*digest), size).ok()
}

/// Returns the size of the manifest or part stored under this digest, and at most `max` bytes from
/// offset `from`. Does not verify them.
pub(super) fn read_piece(
    files: &dyn Files,
    digest: &Digest,
    from: u64,
    max: usize,
) -> Option<(u64, Vec<u8>)> {
    let (name, size) = [Name::Part(*digest), Name::Manifest(*digest)]
        .into_iter()
        .find_map(|name| Some((name, files.size(name)?)))?;
    if from > size {
        return None;
    }
    Some((size, files.read(name, from, max as u64).ok()?))
}

#[cfg(test)]
mod tests;
