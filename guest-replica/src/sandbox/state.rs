//! Measures the stored state, for the guest's limits (W1). The disk and the read file go in.
//!
//! A compromised guest may have written the disk. So a snapshot counts only if its checkpoint has
//! become stable. Its digest covers the sizes of its parts.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;

use guard::read_file::Streams;
use nix::libc::O_NOFOLLOW;
use shared_registers::layout::{read, stream_word};
use shared_registers::words::{MappedReadOnly, SigbusGuard};

use crate::setup::Setup;
use crate::store::offline::snapshot_sizes;

/// The last size that was measured, in a file that no serving guest gets. It counts while the disk
/// has no snapshot whose later records are still in the read file.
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
    let stable = streams.stable_checkpoints(Streams::first);
    let claimed = sizes.iter().filter(|(digest, _)| stable.iter().any(|it| it.digest == *digest));
    claimed.map(|(_, bytes)| *bytes).max()
}
