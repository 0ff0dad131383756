//! Checks that no client counts a wrong answer against a correct server (U20). The clients' counts
//! go in after each of their steps, and the first violation comes out.

use std::collections::BTreeSet;

use shared_registers::ids::ServerId;

use crate::engine::Sim;
use crate::plan::Plan;

/// What one client has counted against one server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrongAnswers {
    pub(crate) replies: u64,
    pub(crate) results: u64,
}

#[derive(Default)]
pub(crate) struct Accusations {
    /// The servers that have answered a client while they were compromised.
    liars: BTreeSet<ServerId>,
    has_wrong_result: bool,
    violation: Option<String>,
}

impl Accusations {
    pub(crate) fn check(&mut self, plan: &Plan, server: ServerId, wrong: WrongAnswers) {
        self.has_wrong_result |= wrong.results > 0;
        // A reply is wrong indeed once its request is lost, and ordered anew.
        let may_lose_requests = plan.hosts.blackouts && !plan.hosts.durable;
        let is_accused = wrong.results > 0 || wrong.replies > 0 && !may_lose_requests;
        if is_accused && !self.liars.contains(&server) {
            self.violation.get_or_insert_with(|| {
                format!("accusations: correct server {server} has {wrong:?} (U20)")
            });
        }
    }
}

impl Sim {
    /// A guest sends a client a reply, or the answer to a query.
    pub(crate) fn note_sender(&mut self, server: ServerId) {
        if self.is_byzantine(server) {
            self.traffic.accusations.liars.insert(server);
        }
    }

    /// Returns the run's violation, if it has one.
    pub(crate) fn finish_accusations(&mut self) -> Option<String> {
        if self.traffic.accusations.has_wrong_result {
            self.count("answer: runs with a result counted as wrong");
        }
        self.traffic.accusations.violation.take()
    }
}
