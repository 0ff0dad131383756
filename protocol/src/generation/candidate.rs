//! Decides when a client moves to another generation (G8). An offered plan and the status of its
//! servers go in.

use shared_registers::crypto::{ClusterId, PublicKey};
use shared_registers::ids::ServerId;

use super::SignedPlan;
use crate::canary::{Canary, broken};
use crate::messages::Status;

/// Whether a server of a continued generation has its state. A new server proves its tickets long
/// before that, even if the seal never comes.
pub fn serves(status: &Status) -> bool {
    status.catching_up.is_none() && status.stable.is_some()
}

/// A signed plan that continues a client's generation, and that may never start.
pub struct Candidate {
    signed: SignedPlan,
    /// By server of the plan: whether it serves, by its word on a connection that is still open.
    serving: Vec<bool>,
}

impl Candidate {
    /// Checks the plan with which somebody has answered a client of the generation `present`.
    pub fn new(offered: &[u8], present: &ClusterId, admin: &PublicKey) -> Option<Candidate> {
        let signed = SignedPlan::decode(offered).ok()?;
        let is_signed = || signed.is_signed_by(admin) || broken(Canary::G8Unsigned);
        let is_valid = signed.plan.continues().contains(present) && is_signed();
        is_valid.then(|| Candidate { serving: vec![false; signed.plan.servers.len()], signed })
    }

    /// The plan.
    pub fn signed(&self) -> &SignedPlan {
        &self.signed
    }

    /// Takes a status from a connection with a ticket of the plan's keys.
    pub fn on_status(&mut self, server: ServerId, status: &Status) {
        self.serving[server.index()] = serves(status) || broken(Canary::G8Early);
    }

    /// E5: the server's connection has ended.
    pub fn forget(&mut self, server: ServerId) {
        self.serving[server.index()] = false;
    }

    /// Whether `f + 1` of its servers serve, so that the earlier generation is sealed.
    pub fn has_started(&self) -> bool {
        let count = self.serving.iter().filter(|serves| **serves).count();
        count + usize::from(broken(Canary::G8OnF)) > self.serving.len() / 2
    }
}
