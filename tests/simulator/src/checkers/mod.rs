//! The checkers take the events of a run and return the violations that they find.
//!
//! Each checker has its own file and reads only the events and the [`Facts`]. Its tests give it
//! synthetic histories that it must reject.
//!
//! | checker | requirement |
//! |---|---|
//! | [`total_order`] | DA4: servers and listeners see one gapless order, with equal times |
//! | [`chains`] | C1: there is one committed chain |
//! | [`certificates`] | C1: a commit extends the previous one and has its votes in the streams |
//! | [`conduct`] | P1-P4: correct guests write only what the rules allow |
//! | [`agreement`] | DA2: all correct servers end in the same state |
//! | [`integrity`] | DA3: no forgeries, no duplicates, FIFO order per client |
//! | [`registers`] | R1-R6, R9: the registers of all hosts follow the rules |
//! | [`checkpoints`] | section 6: stable checkpoints and reclaiming are justified |
//! | [`oracle`] | section 6: starting from a stable snapshot gives the same result |
//! | [`replies`] | P5: accepted replies have `f + 1` senders and a delivery; real-time order |
//! | [`replay`] | executing the order again reproduces every reply |
//! | [`bounds`] | no queue exceeds its bound |
//! | [`liveness`] | DA1: after the faults, every request is delivered everywhere in time |
//! | [`service`] | the promises of the coordination service; called apart from [`ALL`] |
//! | [`reads`] | Q1-Q9: reads without ordering are linearizable; called apart from [`ALL`] |
//!
//! If hosts lost records (R6), all checkers except [`registers`] see only the [`surviving`] events.

pub mod agreement;
pub mod bounds;
pub mod certificates;
pub mod chains;
pub mod checkpoints;
pub mod conduct;
pub mod integrity;
pub mod liveness;
pub mod oracle;
pub mod reads;
pub mod registers;
pub mod replay;
pub mod replies;
pub mod service;
mod steps;
pub mod surviving;
pub mod total_order;

use shared_registers::crypto::ClusterId;
use shared_registers::ids::Micros;

use crate::history::Event;
use crate::phases::LIVENESS_BOUND;
use crate::plan::Plan;

/// Events and when they happened.
pub type Events = [(Micros, Event)];

/// What checkers know besides the events.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The cluster id, which is part of digests and chain values.
    pub cluster: ClusterId,
    /// The number of servers.
    pub n: usize,
    /// The maximum number of faulty servers.
    pub f: usize,
    /// For each client: whether it lies.
    pub lying: Vec<bool>,
    /// All requests must complete within this time after the fault phase.
    pub liveness_bound: Micros,
    /// For how long after the fault phase a delayed frame can still block its connection.
    pub held_up: Micros,
    /// A description of the work still pending at the end of the run.
    pub complaint: Option<String>,
    /// Whether the application is the coordination service.
    pub coordination: bool,
}

impl Facts {
    /// Builds the facts from a plan and the work pending at the end of its run.
    pub fn new(plan: &Plan, complaint: Option<String>) -> Facts {
        let lying = plan.clients.iter().map(|client| client.lying).collect();
        let (cluster, liveness_bound) = (plan.cluster(), LIVENESS_BOUND);
        let coordination = plan.service.is_some();
        let (n, f, held_up) = (plan.n, plan.f, plan.payload.held_up);
        Facts { cluster, n, f, lying, liveness_bound, held_up, complaint, coordination }
    }

    /// Whether a client follows the protocol.
    pub fn is_correct(&self, client: shared_registers::ids::ClientId) -> bool {
        self.lying.get(client.index()).is_some_and(|lying| !lying)
    }
}

/// A checker. It returns a description of the first violation that it finds.
pub type Checker = fn(&Events, &Facts) -> Result<(), String>;

/// The only checker that also sees the events of lost records.
const REGISTERS: &str = "registers";

/// All checkers, by name.
pub const ALL: [(&str, Checker); 13] = [
    ("total order", total_order::check),
    ("one committed chain", chains::check),
    ("certificates", certificates::check),
    ("conduct", conduct::check),
    ("agreement", agreement::check),
    ("integrity", integrity::check),
    (REGISTERS, registers::check),
    ("checkpoints", checkpoints::check),
    ("oracle", oracle::check),
    ("replies", replies::check),
    ("replay", replay::check),
    ("bounds", bounds::check),
    ("liveness", liveness::check),
];

/// Runs all checkers and returns their violations.
pub fn check(events: &Events, facts: &Facts) -> Vec<String> {
    let survived = surviving::of(events);
    let ask = |(name, checker): &(&str, Checker)| {
        let events = if *name == REGISTERS { events } else { &survived };
        checker(events, facts).err().map(|why| format!("{name}: {why}"))
    };
    ALL.iter().filter_map(ask).collect()
}

/// Helpers that build synthetic histories.
#[cfg(test)]
mod made_up {
    use shared_registers::crypto::Digest;
    use shared_registers::ids::{
        Batch, ClientId, Micros, OrderId, OrderNumber, Seq, ServerId, Term,
    };
    use shared_registers::order;
    use shared_registers::record::Checkpoint;

    use super::{Checker, Facts};
    use crate::cluster::CLUSTER;
    use crate::history::{Event, Statement};
    use crate::phases::LIVENESS_BOUND;

    pub(super) fn facts() -> Facts {
        let lying = vec![false, true];
        let (cluster, liveness_bound) = (CLUSTER, LIVENESS_BOUND);
        let (held_up, complaint, coordination) = (Micros(0), None, false);
        Facts { cluster, n: 3, f: 1, lying, liveness_bound, held_up, complaint, coordination }
    }

    /// Runs a checker on these events, spaced one millisecond apart.
    pub(super) fn judge(checker: Checker, events: &[Event]) -> Result<(), String> {
        let times = (1..).map(Micros::from_ms);
        let events: Vec<_> = times.zip(events.iter().cloned()).collect();
        checker(&events, &facts())
    }

    pub(super) fn id(client: u32, count: u64) -> OrderId {
        OrderId { client: ClientId(client), session: 1, count }
    }

    pub(super) fn digest(id: OrderId, payload: &[u8]) -> Digest {
        order::digest(&CLUSTER, id, payload)
    }

    pub(super) fn started(server: u16) -> Event {
        Event::GuestStarted { server: ServerId(server), correct: true }
    }

    pub(super) fn broadcast(client: u32, ticket: u64, payload: &[u8]) -> Event {
        Event::Broadcast { client: ClientId(client), ticket, payload: payload.to_vec() }
    }

    pub(super) fn sent(id: OrderId, payload: &[u8]) -> Event {
        Event::Sent { id, digest: digest(id, payload) }
    }

    /// A delivery of `payload` whose time equals its order number.
    pub(super) fn delivered(server: u16, order: u64, id: OrderId, payload: &[u8]) -> Event {
        Event::Delivered {
            server: ServerId(server),
            order: OrderNumber(order),
            id,
            digest: digest(id, payload),
            time: Micros(order),
            payload: payload.to_vec(),
        }
    }

    pub(super) fn answered(ticket: u64, id: OrderId, order: u64, reply: &[u8]) -> Event {
        let (client, order, reply) = (id.client, OrderNumber(order), Some(reply.to_vec()));
        Event::Answered { client, ticket, id, order, reply }
    }

    /// A reply that a server sent.
    pub(super) fn server_reply(server: u16, id: OrderId, order: u64, reply: &[u8]) -> Event {
        let (client, digest) = (id.client, Digest::of(&[reply]));
        let (server, order) = (ServerId(server), OrderNumber(order));
        Event::ServerReported { client, server, id, order, digest, time: None }
    }

    pub(super) fn admitted(host: u16, seq: u64, seen: [u64; 3], says: Statement) -> Event {
        Event::Admitted { host: ServerId(host), seq: Seq(seq), seen: seen.to_vec(), says }
    }

    pub(super) fn committed(server: u16, batch: u64, chain: Digest) -> Event {
        Event::Committed { server: ServerId(server), batch: Batch(batch), chain }
    }

    /// A guest starts from the snapshot of a checkpoint at `batch`.
    pub(super) fn restored(server: u16, batch: u64, order: u64, chain: Digest) -> Event {
        let (server, order) = (ServerId(server), OrderNumber(order));
        Event::Restored { server, checkpoint: checkpoint(batch, [0; 3]), order, chain }
    }

    /// A checkpoint of term 0.
    pub(super) fn checkpoint(batch: u64, cut: [u64; 3]) -> Checkpoint {
        let (term, batch, digest) = (Term(0), Batch(batch), Digest([batch as u8; 32]));
        Checkpoint { term, batch, digest, cut: cut.to_vec() }
    }

    /// Asserts that the checker fails with a message that contains `why`.
    pub(super) fn rejected(checker: Checker, events: &[Event], why: &str) {
        let said = judge(checker, events).expect_err(why);
        assert!(said.contains(why), "{said}");
    }
}
