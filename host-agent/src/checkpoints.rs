//! Finds the stable checkpoint, so that the host can reclaim the records it covers (section 6).
//! This is log compaction: without it, each server's log (its *stream*) would fill its fixed room.
//!
//! A guest *claims* a checkpoint in a record once it has stored the snapshot. Guests may lie, so a
//! checkpoint is *stable* only with `f + 1` equal claims, one of which is from a correct guest. The
//! checkpoint's *cut* is its position in each stream. Only records that are *exposed*, that is,
//! shown to this host's guest, are scanned.
//!
//! Nothing is kept for records without a claim. After a restart, the host rescans all its records.
//! They include the claims of the last stable checkpoint, because those claims come after its cut.

use shared_registers::checkpoint::Claims;
use shared_registers::host_side::HostRegisters;
use shared_registers::ids::{Seq, ServerId};
use shared_registers::record::{Checkpoint, Stamp};
use shared_registers::words::{Words, WordsMut};

/// The claims of the exposed records.
pub(crate) struct Checkpoints {
    claims: Claims,
    /// Per stream, the number of records scanned.
    looked: Vec<u64>,
    /// Per stream, the claim that was found last, if it is not counted yet.
    found: Vec<Option<(Stamp, Checkpoint)>>,
    /// Buffer for the record being scanned.
    bytes: Vec<u8>,
}

impl Checkpoints {
    pub(crate) fn new(n: usize) -> Checkpoints {
        let looked = vec![0; n];
        let found = vec![None; n];
        Checkpoints { claims: Claims::new(n, None), looked, found, bytes: Vec::new() }
    }

    /// The last stable checkpoint.
    pub(crate) fn stable(&self) -> Option<&Checkpoint> {
        self.claims.stable()
    }

    /// Adopts a checkpoint that a peer found stable; hosts are trusted. Returns whether it is new.
    pub(crate) fn adopt(&mut self, checkpoint: &Checkpoint) -> bool {
        self.claims.adopt(checkpoint)
    }

    /// Counts the claims in newly exposed records. Returns how many checkpoints became stable.
    pub(crate) fn scan<R: WordsMut, W: Words>(&mut self, registers: &HostRegisters<R, W>) -> u64 {
        let mut stable = 0;
        // Find each stream's next claim, and count only the lowest. Few claims are kept per writer,
        // so reading one stream to its end could evict claims before their matches are met.
        loop {
            for (k, found) in self.found.iter_mut().enumerate() {
                let writer = ServerId(k as u16);
                let looked = &mut self.looked[k];
                // A jump to a peer's checkpoint may have skipped records.
                *looked = registers.first(writer).0.max(*looked);
                while found.is_none() && *looked < registers.exposed(writer).0 {
                    *looked += 1;
                    let claim = registers.claim(writer, Seq(*looked), &mut self.bytes);
                    *found =
                        claim.filter(|(stamp, claim)| self.claims.says_something(stamp, claim));
                }
            }
            let Some(became_stable) = self.claims.count_lowest(&mut self.found) else {
                return stable;
            };
            stable += u64::from(became_stable);
        }
    }
}
