//! Measures the stored state, for the guest's limits (W1). The disk and the read file go in.
//!
//! A compromised guest may have written the disk. So a snapshot counts only if `f + 1` servers have
//! claimed its digest, which covers the sizes of its parts.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;

use nix::libc::O_NOFOLLOW;
use protocol::guest::registers::Next;
use shared_registers::ids::ServerId;
use shared_registers::layout::{read, stream_word};
use shared_registers::record::{Accept, Body};
use shared_registers::words::{MappedReadOnly, SigbusGuard};

use crate::setup::Setup;
use crate::store::offline::snapshot_sizes;

/// The last size that was measured, in a file that no serving guest gets. It counts while the disk
/// has no snapshot whose claims are still in the read file.
pub(super) struct KnownSize(Option<File>);

impl KnownSize {
    pub(super) fn open(setup: &Setup) -> KnownSize {
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600).custom_flags(O_NOFOLLOW);
        KnownSize(options.open(setup.folder().join("size")).ok())
    }

    /// Keeps a new measurement. Returns that, or else the one before.
    pub(super) fn update(self, measured: Option<u64>) -> u64 {
        let mut bytes = measured.unwrap_or(0).to_le_bytes();
        // Without the file, the guest finds out by itself what it needs.
        let _ = self.0.map(|file| match measured {
            Some(_) => file.write_all_at(&bytes, 0),
            None => file.read_exact_at(&mut bytes, 0),
        });
        u64::from_le_bytes(bytes)
    }
}

/// Whether this server's stream has a record. Only the host writes that word of the header.
pub(super) fn has_written(setup: &Setup, read_file: &File) -> bool {
    let (mut word, at) = ([0; 8], 8 * stream_word(setup.me, read::COPIED_SEQ) as u64);
    read_file.read_exact_at(&mut word, at).is_ok() && word != [0; 8]
}

/// The bytes of the largest snapshot that counts.
pub(super) fn size(setup: &Setup, disk: File, (bytes, read_file): (u64, File)) -> Option<u64> {
    let n = setup.cluster.n();
    let sizes = Some(snapshot_sizes(disk, n).ok()?).filter(|sizes| !sizes.is_empty())?;
    let words = Arc::new(MappedReadOnly::map_sized(&read_file, bytes).ok()?);
    // The host agent may be repairing the file.
    let _sigbus = SigbusGuard::new(&words, None);
    let mut streams =
        guard::read_file::attach(setup.cluster.geometry(setup.me), words.clone()).ok()?;
    let mut claims = vec![BTreeSet::new(); sizes.len()];
    for writer in ServerId::all(n) {
        let end = streams.copied(writer);
        streams.rewind(writer);
        loop {
            let record = match streams.next(writer) {
                Next::Record(record) if record.stamp.seq <= end => record,
                Next::Reclaimed => {
                    streams.rewind(writer);
                    continue;
                }
                _ => break,
            };
            if let Ok(Body::Accept(Accept { checkpoint: Some(claim), .. })) =
                Body::decode(record.body, n)
                && let Some(index) = sizes.iter().position(|(digest, _)| *digest == claim.digest)
            {
                claims[index].insert(writer);
            }
            streams.advance(writer);
        }
    }
    let claimed = sizes.iter().zip(claims).filter(|(_, writers)| writers.len() > setup.cluster.f);
    claimed.map(|((_, bytes), _)| *bytes).max()
}
