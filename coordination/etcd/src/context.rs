//! For whom a request runs. A permit and a deadline go in, and apply to each request.
//!
//! Requests are methods of a [`Context`]. A call gets its context in `methods`, and hands it on to
//! its tasks and streams.

use std::sync::Arc;

use coordination_client::raw::Trail;

use crate::admission::ConnectionQueues;
use crate::auth::needs::Need;
use crate::auth::{Caller, Permit};
use crate::deadline::Deadline;
use crate::front::Front;
use crate::stages::{Stage, Stages, Wait};

/// The front end, as one call or one job of its own may use it.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) front: Arc<Front>,
    permit: Arc<Permit>,
    deadline: Deadline,
    /// Those of the caller's connection.
    queues: Option<ConnectionQueues>,
    /// Where the call's waits are counted. The front end's own work has none.
    stages: Option<Stages>,
    /// Where the ids of the call's requests are noted for the debug log.
    trail: Trail,
}

impl Context {
    pub(crate) fn new(front: Arc<Front>, permit: Arc<Permit>, deadline: Deadline) -> Context {
        Context { front, permit, deadline, queues: None, stages: None, trail: Trail::default() }
    }

    pub(crate) fn waiting_in(self, queues: ConnectionQueues) -> Context {
        Context { queues: Some(queues), ..self }
    }

    pub(crate) fn queues(&self) -> &ConnectionQueues {
        self.queues.as_ref().unwrap_or(&self.front.own_queues)
    }

    pub(crate) fn observed_by(self, stages: Stages, trail: Trail) -> Context {
        Context { stages: Some(stages), trail, ..self }
    }

    /// The call's time counts for `stage` until the result is dropped.
    pub(crate) fn enter(&self, stage: Stage) -> Option<Wait> {
        self.stages.as_ref().map(|stages| stages.enter(stage))
    }

    /// Runs a wait for a turn or for memory.
    pub(crate) async fn wait_in_queue<F: Future>(&self, wait: F) -> F::Output {
        let _wait = self.enter(Stage::Queue);
        wait.await
    }

    pub(crate) fn trail(&self) -> Trail {
        self.trail.clone()
    }

    /// Runs a wait that is no sign of a slow cluster, so that the call's latency leaves it out.
    pub(crate) async fn wait_on_purpose<F: Future>(&self, wait: F) -> F::Output {
        let _wait = self.enter(Stage::OnPurpose);
        wait.await
    }

    /// For the front end's own work. No policy denies its requests, and it has no deadline.
    pub(crate) fn own_work(front: Arc<Front>) -> Context {
        Context::new(front, Permit::new(Caller::default(), Need::Nothing), Deadline::default())
    }

    /// The same caller and deadline, with this need instead.
    pub(crate) fn with_need(&self, need: Need) -> Context {
        Context { permit: self.permit.with_need(need), ..self.clone() }
    }

    pub(crate) fn permit(&self) -> &Arc<Permit> {
        &self.permit
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.deadline
    }
}

#[cfg(test)]
mod tests;
