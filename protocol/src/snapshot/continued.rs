//! Builds the first snapshot of a generation (G6). The sealed snapshot of the one before and the
//! plan go in. Sessions, lanes and kept replies stay, and the application learns nothing.

use shared_registers::codec::Malformed;
use shared_registers::crypto::ClusterId;

use super::{Kind, Snapshot};
use crate::canary::{Canary, broken};
use crate::generation::Plan;
use crate::ledger;

/// Why a plan cannot start from a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotContinued {
    /// The generation goes on.
    #[error("the cluster is not sealed")]
    Unsealed,
    /// Another plan's seal has won. Holds that plan's id.
    #[error("the cluster is sealed for another plan")]
    OtherPlan(ClusterId),
    /// A part cannot be decoded.
    #[error("the sealed snapshot is malformed")]
    Malformed(#[from] Malformed),
}

impl Snapshot {
    /// The next generation, if this snapshot is from the seal or later.
    pub fn successor(&self) -> Option<ClusterId> {
        self.parts.iter().find_map(|part| ledger::successor_in(part))
    }

    /// The first snapshot of `plan`. Every sealed snapshot of a generation gives the same one.
    pub fn continued_by(&self, plan: &Plan) -> Result<Snapshot, NotContinued> {
        match self.successor() {
            None => return Err(NotContinued::Unsealed),
            Some(next) if next == plan.id() || broken(Canary::G5OtherPlan) => {}
            Some(next) => return Err(NotContinued::OtherPlan(next)),
        }
        let content = self.rebound(&plan.id(), |part| match part.entry.kind {
            Kind::Clients if broken(Canary::G6DropsSessions) => ledger::without_replies(&part),
            _ => Ok(ledger::successor_in(&part).is_none().then_some(part)),
        })?;
        Ok(Snapshot::initial(&plan.id(), plan.servers.len(), &content))
    }
}
