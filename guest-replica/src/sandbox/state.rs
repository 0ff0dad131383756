//! Measures the stored state, for the guest's limits (W1). The disk and the read file go in.
//!
//! A compromised guest may have written the disk. So a snapshot counts only if `f + 1` servers have
//! claimed its digest, which covers the sizes of its parts.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use protocol::guest::registers::Next;
use shared_registers::ids::ServerId;
use shared_registers::layout::{read, stream_word};
use shared_registers::record::{Accept, Body};
use shared_registers::words::{MappedReadOnly, SigbusGuard};

use crate::setup::Setup;
use crate::store::offline::snapshot_sizes;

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
        // The claims of a checkpoint follow the records that it covers.
        let _ = streams.seek(writer, streams.stable(writer));
        let end = streams.copied(writer);
        while let Next::Record(record) = streams.next(writer)
            && record.stamp.seq <= end
        {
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
