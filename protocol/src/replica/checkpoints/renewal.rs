//! Stores the state anew before a forced turn, because the disk may be damaged (U18).

use shared_registers::ids::Term;

use super::Checkpoints;
use crate::application::Application;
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
        if let Some(stable) = stable {
            stored.there.retain(|there| there != stable.checkpoint());
            stored.handed = None;
        }
        // With a capacity, the snapshot can leave memory before the store has taken it.
        let may_drop = application.footprint().is_some_and(|it| it.capacity.is_some());
        if reader.stable().is_some() && (stable.is_none() || may_drop) {
            *renews_in = Some(term);
        }
    }

    pub(in crate::replica) fn is_renewed_by_leaving(&self, term: Term) -> bool {
        self.renews_in == Some(term)
    }
}
