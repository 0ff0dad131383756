//! Counts the damaged files of a store, so that a dying disk is noticed. Findings go in. Log lines
//! and status counters come out.
//!
//! The next stored snapshot replaces them all. Their number and the time are then kept in the write
//! file's header, where they outlive the guest.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use shared_registers::layout::write::{MENDED, MENDED_AT};
use shared_registers::words::{Words, WordsMut};

use super::files::Name;
use super::lock;
use crate::limits::DAMAGED_FILES;

/// Something that is unreadable, or not what was written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Damaged {
    File(Name),
    /// One of a disk's indexes.
    Index(usize),
}

impl Damaged {
    fn kind(self) -> &'static str {
        match self {
            Damaged::File(Name::Part(_)) => "part",
            Damaged::File(Name::Manifest(_)) => "manifest",
            Damaged::Index(_) => "index",
        }
    }
}

/// The findings of both threads.
#[derive(Default)]
pub(super) struct Damage {
    /// At most [`DAMAGED_FILES`]. A file may be found several times.
    unmended: Mutex<BTreeSet<Damaged>>,
    found: AtomicU64,
}

impl Damage {
    /// Only the first of a series is logged at once.
    pub(super) fn add(&self, what: Damaged) {
        let mut unmended = lock(&self.unmended);
        if unmended.is_empty() {
            tracing::warn!("found a damaged {} among the stored snapshots", what.kind());
        }
        if unmended.len() < DAMAGED_FILES && unmended.insert(what) {
            self.found.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn found(&self) -> u64 {
        self.found.load(Relaxed)
    }

    /// A whole snapshot was stored at `path`.
    pub(super) fn report_mended(&self, path: &Path, header: &impl WordsMut) {
        let mended = std::mem::take(&mut *lock(&self.unmended));
        if mended.is_empty() {
            return;
        }
        let total = header.load(MENDED, Relaxed).saturating_add(mended.len() as u64);
        header.store(MENDED, total, Relaxed);
        header.store(
            MENDED_AT,
            UNIX_EPOCH.elapsed().map_or(0, |it| it.as_millis() as u64),
            Relaxed,
        );
        let [parts, manifests, indexes] = ["part", "manifest", "index"]
            .map(|kind| mended.iter().filter(|what| what.kind() == kind).count());
        let path = path.display();
        tracing::warn!(parts, manifests, indexes, "mended damaged files in {path}; check the disk");
    }
}

/// The status counters of this guest and those before it.
pub(crate) fn counters(header: &impl Words) -> [(&'static str, u64); 2] {
    [("snapshot_files_mended", MENDED), ("snapshot_mended_at_ms", MENDED_AT)]
        .map(|(name, word)| (name, header.load(word, Relaxed)))
}
