//! State that colluding guests share: planned batches and checkpoint claims. It bypasses the
//! simulated networks, because an attacker who controls several machines has its own channels.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, Term};
use shared_registers::record::Checkpoint;

/// Announcements that are remembered.
const ANNOUNCED: usize = 64;

/// A batch that will be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Announced {
    /// The term.
    pub(super) term: Term,
    /// Its number.
    pub(super) batch: Batch,
    /// The chain value after it.
    pub(super) chain: Digest,
}

/// The contents of a script.
#[derive(Debug, Default)]
struct Shared {
    announced: VecDeque<Announced>,
    /// The latest claim of any colluding guest.
    claim: Option<Checkpoint>,
}

/// What the Byzantine guests of one cluster share. Clones are the same script.
#[derive(Clone, Debug, Default)]
pub struct Script(Arc<Mutex<Shared>>);

impl Script {
    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().expect("the lock is not poisoned")
    }

    pub(super) fn announce(&self, announced: Announced) {
        let all = &mut self.lock().announced;
        if all.len() == ANNOUNCED {
            all.pop_front();
        }
        all.push_back(announced);
    }

    /// The last batch announced in a term.
    pub(super) fn announced(&self, term: Term) -> Option<Announced> {
        self.lock().announced.iter().rev().find(|a| a.term == term).copied()
    }

    /// Shares a claim that a colluding guest is about to make.
    pub(super) fn share_claim(&self, claim: &Checkpoint) {
        self.lock().claim = Some(claim.clone());
    }

    /// The latest shared claim.
    pub(super) fn shared_claim(&self) -> Option<Checkpoint> {
        self.lock().claim.clone()
    }
}
