//! Holds the parts of a large snapshot in a file without a name. The machine may have no memory for
//! a second copy of the state, beside that of its guest or of a decoder (U15).

use std::path::Path;

use protocol::application::Bytes;
use shared_registers::memory::Spool;

use super::limits::{SPOOLED_PARTS, UNSPOOLED_BYTES};
use crate::files::free_bytes;

/// The default keeps everything in memory.
#[derive(Default)]
pub(super) struct Keeper {
    spool: Option<Spool>,
    bytes: u64,
    parts: usize,
}

impl Keeper {
    /// Uses the disk of `dir`, if that has room for so many `copies` of a snapshot of `bytes`.
    pub(super) fn new(dir: &Path, bytes: u64, copies: u64) -> Keeper {
        let free = free_bytes(dir);
        let is_used = bytes > UNSPOOLED_BYTES && free.is_ok_and(|free| free / copies >= bytes);
        Keeper { spool: is_used.then(|| Spool::new(dir).ok()).flatten(), ..Keeper::default() }
    }

    /// Counts the snapshot's next part, even if it is kept elsewhere.
    pub(super) fn count(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.parts += 1;
    }

    /// Keeps the bytes of the part that was counted last.
    pub(super) fn keep(&mut self, bytes: Vec<u8>) -> Bytes {
        let is_spooled = self.bytes > UNSPOOLED_BYTES && self.parts <= SPOOLED_PARTS;
        let kept = self.spool.as_mut().filter(|_| is_spooled).and_then(|it| it.keep(&bytes).ok());
        kept.map_or_else(|| bytes.into(), Bytes::from_owner)
    }
}
