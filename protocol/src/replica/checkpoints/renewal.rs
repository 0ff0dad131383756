//! Writes the state to disk again before this guest is replaced by force (U18).
//!
//! A guard replaces its guest regularly, but skips that while `f` other guests are away. After two
//! skips it goes ahead anyway. The new guest may then depend on this server's disk, whose snapshot
//! may have been damaged unnoticed. So the running guest first stores the state from its memory.
//!
//! Only a checkpoint's snapshot is of use to a successor. If memory no longer has the stable one,
//! the replica asks for a new term, because each term begins with a checkpoint.
//!
//! `docs/internals/protocol` has the rules that labels such as U18 name, and a glossary.

use shared_registers::ids::Term;

use super::Checkpoints;
use crate::application::Application;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::reader::Reader;

impl Checkpoints {
    /// Hands the stable snapshot to the store again. If only the store has it (U14), the replica
    /// leaves its term instead, because the next one begins with a checkpoint.
    pub(in crate::replica) fn renew(
        &mut self,
        term: Term,
        reader: &Reader,
        application: &dyn Application,
    ) {
        let Checkpoints { stable, stored, renews_in, .. } = self;
        let Some(stored) = stored.as_mut().filter(|_| !broken(Canary::U18TrustsDisk)) else {
            return;
        };
        // Forgetting that the snapshot is stored makes `next_to_store` hand it over again.
        if let Some(stable) = stable {
            stored.there.retain(|there| there != stable.checkpoint());
            stored.handed = None;
        }
        // An application with a capacity has its snapshots dropped to save memory (U14). That can
        // happen before the store has taken this one, so a new term is needed then too.
        let may_drop =
            application.footprint().is_some_and(|footprint| footprint.capacity.is_some());
        if reader.stable().is_some() && (stable.is_none() || may_drop) {
            *renews_in = Some(term);
        }
    }

    /// Whether the replica should leave `term` to get a new checkpoint.
    pub(in crate::replica) fn is_renewed_by_leaving(&self, term: Term) -> bool {
        self.renews_in == Some(term)
    }
}
