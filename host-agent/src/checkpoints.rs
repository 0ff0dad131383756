//! Finds the stable checkpoint, so that the host can reclaim the records it covers. The input is
//! the checkpoint claims in the exposed records (section 6).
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
        loop {
            for (k, found) in self.found.iter_mut().enumerate() {
                let writer = ServerId(k as u16);
                let looked = &mut self.looked[k];
                *looked = registers.first(writer).0.max(*looked);
                while found.is_none() && *looked < registers.exposed(writer).0 {
                    *looked += 1;
                    let claim = registers.claim(writer, Seq(*looked), &mut self.bytes);
                    *found =
                        claim.filter(|(stamp, claim)| self.claims.says_something(stamp, claim));
                }
            }
            let Some(became) = self.claims.count_lowest(&mut self.found) else { return stable };
            stable += u64::from(became);
        }
    }
}
