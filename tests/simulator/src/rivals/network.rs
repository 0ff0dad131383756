//! Applies the plan's faults of the payload network to a rival's messages, and schedules their
//! arrival. There is no authenticated channel, so altered bytes reach the state machines.

use std::collections::BTreeSet;

use protocol::application::Bytes;
use rivals::erratic::damage;
use rivals::server::Recipient;
use shared_registers::ids::Micros;

use super::world::{Task, World};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Endpoint {
    Process(usize),
    Client(u16),
}

/// Pairs of sender and receiver between which nothing passes for a while.
pub(super) struct Cut {
    pub(super) pairs: BTreeSet<(Endpoint, Endpoint)>,
    pub(super) until: Micros,
}

impl World {
    /// Sends to a single recipient. A message for a server goes to both of its twins.
    pub(super) fn send(&mut self, from: Endpoint, to: Recipient, delay: Micros, bytes: &Bytes) {
        if let Recipient::Client(id) = to {
            return self.transmit(from, Endpoint::Client(id), delay, bytes);
        }
        for process in 0..self.processes.len() {
            if to == Recipient::Server(self.processes[process].id) {
                self.transmit(from, Endpoint::Process(process), delay, bytes);
            }
        }
    }

    /// A twin talks only to its own side. It hears all clients.
    fn is_blocked(&self, from: Endpoint, to: Endpoint) -> bool {
        let place = |endpoint| match endpoint {
            Endpoint::Process(index) => (self.processes[index].side, self.processes[index].twin),
            Endpoint::Client(id) => (self.callers[usize::from(id)].side, false),
        };
        let ((here, from_twin), (there, to_twin)) = (place(from), place(to));
        (here != there && (from_twin || to_twin) && matches!(from, Endpoint::Process(_)))
            || self.cuts.iter().any(|cut| self.now < cut.until && cut.pairs.contains(&(from, to)))
    }

    fn transmit(&mut self, from: Endpoint, to: Endpoint, delay: Micros, bytes: &Bytes) {
        let plan = self.plan.payload;
        if self.is_blocked(from, to) || self.happens(plan.loss, "payload: lost message") {
            return;
        }
        let jitter = self.up_to(plan.delay.1.since(plan.delay.0));
        let mut at = self.now.plus(delay).plus(plan.delay.0).plus(jitter);
        if self.happens(plan.reorder, "payload: held up message") {
            at = at.plus(self.up_to(plan.held_up));
        }
        let flipped = self.happens(plan.flip, "payload: flipped bit");
        // Without signatures, a protocol relies on the network to drop what is altered.
        if self.config.protocol.is_byzantine()
            && (flipped || self.happens(plan.hostile, "payload: hostile bytes"))
        {
            let altered = damage(bytes, &mut self.rng);
            self.at(at, Task::Arrive(to, altered));
        }
        if flipped {
            return;
        }
        self.at(at, Task::Arrive(to, bytes.clone()));
        if self.happens(plan.duplicate, "payload: repeated message") {
            let again = at.plus(self.up_to(plan.held_up));
            self.at(again, Task::Arrive(to, bytes.clone()));
        }
    }
}
