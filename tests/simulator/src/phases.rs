//! Drives a run through its three phases and returns the outcome.
//!
//! In the first phase, faults are injected. In the second, the faults stop and all requests must
//! complete, and the cluster must repair itself. In the third, the guests stop and all hosts must
//! converge on the same records.

use std::sync::Arc;

use shared_registers::ids::{Micros, ServerId};

use crate::cluster;
use crate::engine::Sim;
use crate::history::{Event as Happened, Streams};

/// All work must finish within this virtual time after the faults. The bound is generous, because
/// Byzantine guests can still delay each request up to the timeout of a correct server.
pub const LIVENESS_BOUND: Micros = Micros::from_ms(120_000);
/// This long after the faults, every running client submits one more message.
const PROBE_AFTER: Micros = Micros::from_ms(300);
/// The same in a run with queries, whose clients go on reading meanwhile.
const QUERIES_PROBE_AFTER: Micros = Micros::from_ms(120);
/// The interval between checks for completion.
const POLL_EVERY: Micros = Micros::from_ms(10);

/// The result of a run.
pub(crate) struct RunOutcome {
    /// The time from the end of the faults until all work was done, if it ever was.
    pub(crate) recovered: Option<Micros>,
    /// A description of the work still pending at the end of the run.
    pub(crate) complaint: Option<String>,
}

impl Sim {
    /// Runs all phases. The fault phase has at most `steps` events.
    pub(crate) fn run(&mut self, steps: u64) -> RunOutcome {
        while self.now() < self.plan.duration && self.steps() < steps {
            self.step();
            self.run_guards();
        }
        self.heal();
        let healed = self.now();
        let correct = self.correct_servers();
        self.history.push(healed, Happened::Healed { correct: correct.clone() });
        let pause = if self.plan.queries.is_some() { QUERIES_PROBE_AFTER } else { PROBE_AFTER };
        self.run_until(healed.plus(pause));
        self.probe();
        let recovered = self.finish_work(&correct, healed).map(|at| at.since(healed));
        // Runs that only test queries or changes of keys stay short.
        let is_short =
            !self.plan.defaults && (self.plan.queries.is_some() || self.plan.keys.is_some());
        if recovered.is_some() && !is_short {
            self.check_self_repair(&correct);
            self.finish_work(&correct, self.now());
        }
        let complaint = self.pending_work(&correct);
        self.drain_hosts();
        RunOutcome { recovered, complaint }
    }

    /// Runs until no work is pending, and returns when that was. The time counts `from` then.
    fn finish_work(&mut self, correct: &[ServerId], from: Micros) -> Option<Micros> {
        while self.now() < from.plus(LIVENESS_BOUND) {
            if self.pending_work(correct).is_none() {
                return Some(self.now());
            }
            self.run_until(self.now().plus(POLL_EVERY));
        }
        None
    }

    pub(crate) fn run_until(&mut self, end: Micros) {
        while self.now() < end {
            self.step();
            self.run_guards();
        }
    }

    fn correct_servers(&self) -> Vec<ServerId> {
        let correct =
            |s: &ServerId| !self.is_byzantine(*s) && self.servers[s.index()].host.is_some();
        ServerId::all(self.plan.n).filter(correct).collect()
    }

    /// What is not done yet, if anything.
    fn pending_work(&self, correct: &[ServerId]) -> Option<String> {
        // Compare batches too, because a batch may contain only requests that were already
        // delivered.
        let done = |s: &ServerId| {
            let server = &self.servers[s.index()];
            (server.delivered, server.committed)
        };
        let (last, last_batch) = correct.iter().map(done).max().unwrap_or_default();
        if let Some(behind) = correct.iter().find(|s| done(s) != (last, last_batch)) {
            let (order, batch) = done(behind);
            return Some(format!(
                "server {behind} is at order number {order} (batch {batch}), but another server is \
                 at {last} (batch {last_batch})"
            ));
        }
        if let Some(host) = correct.iter().find(|s| self.servers[s.index()].recovers()) {
            return Some(format!("host {host} has not recovered"));
        }
        let (client, complaint) = self.crowd.pending_work(last)?;
        Some(format!("client {client} {complaint}"))
    }

    /// Writes every record into the history.
    pub(crate) fn note_streams(&mut self) {
        let geometry = cluster::geometry(ServerId(0), self.plan.n, &self.plan.rings);
        let streams = Streams {
            streams: self.trusted.streams.clone(),
            window: self.plan.timing.window,
            checkpoint_weight: geometry.limits.checkpoint_weight(),
            clients: self.plan.initial_clients() as usize,
            max_payload_bytes: self.plan.rings.max_payload_bytes,
        };
        self.history.push(self.now(), Happened::Streams(Arc::new(streams)));
    }

    /// All guests stop, and the hosts hand each other what they lack (R5).
    fn drain_hosts(&mut self) {
        for server in ServerId::all(self.plan.n) {
            self.stop_guest(server);
        }
        // Allow time: one exchange finds a lagging host, the next confirms it, and links hold few
        // frames.
        let exchanges = Micros(20 * self.plan.timing.exchange.0);
        self.run_until(self.now().plus(exchanges).plus(Micros(200_000)));
        let held = |server: &crate::servers::Server| {
            let registers = server.host.as_ref()?.registers();
            let count = |writer| registers.copied(writer).0;
            Some(ServerId::all(registers.geometry().n).map(count).collect())
        };
        let copied = self.servers.iter().map(held).collect();
        self.note_streams();
        self.history.push(self.now(), Happened::Over { copied });
    }
}
