//! One client process: joins the production [`Asker`] to a [`Workload`] and to the client session.
//!
//! Answers, replies and timers go in. Queries, payloads to broadcast and [`Call`]s come out.

use std::collections::{BTreeMap, VecDeque};

use coordination::{QueryReply, Reply};
use protocol::client_session;
use protocol::messages::{ToClient, ToServer};
use protocol::queries::{self, Asker, Freshness, InFlight, VoucherKeys};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, Micros, ServerId};

use super::workload::{Wanted, Workload};
use super::{Call, CallKind, QueryPlan};
use crate::client::{Input, Output};
use crate::cluster::order_keys;
use crate::history::Event;
use crate::plan::Plan;

/// The workload rests while this many calls are open.
const MAX_OPEN: usize = 8;

/// A running client that reads without ordering.
pub(crate) struct Caller {
    client: ClientId,
    asker: Asker,
    workload: Workload,
    /// The number of the last call. No two processes of a client share a number.
    last: u64,
    /// The reads that the asker has, each with its [fallback](Wanted::fallback).
    asked: BTreeMap<u64, Option<Vec<u8>>>,
    /// Calls for which the client session has no room yet, and whether each is a write.
    backlog: VecDeque<(u64, Vec<u8>, bool)>,
    /// By the ticket of the broadcast: whether it is a write.
    in_flight: BTreeMap<u64, bool>,
    /// What the engine does not have yet.
    pub(crate) out: Vec<Output>,
}

impl Caller {
    pub(crate) fn new(
        (client, epoch): (ClientId, u64),
        keys: ClientId,
        plan: &Plan,
        queries: &QueryPlan,
        rng: ChaCha8Rng,
    ) -> Caller {
        let mut asker = Asker::new(plan.n, plan.timing.resend);
        let seed = Secret::new(rng.get_seed());
        asker.use_vouchers(VoucherKeys::new(plan.cluster(), order_keys(keys, plan.n), &seed));
        Caller {
            client,
            asker,
            workload: Workload::new(client, queries, plan.defaults, rng),
            last: epoch * 1_000_000,
            asked: BTreeMap::new(),
            backlog: VecDeque::new(),
            in_flight: BTreeMap::new(),
            out: Vec::new(),
        }
    }

    /// Takes an input of the client.
    pub(crate) fn step(&mut self, now: Micros, input: &Input, sequencer: ServerId) {
        let input = match input {
            Input::Call { may_write } => return self.act(now, *may_write, sequencer),
            Input::Probe => return self.workload.finish(),
            Input::Answer(server, answer) => queries::Input::Answer(*server, answer.clone()),
            Input::FromServer(server, ToClient::Status(status))
                if self.asker.awaits_status(*server) =>
            {
                queries::Input::Status(*server, status)
            }
            Input::Connected(server) | Input::Renewed(server) => queries::Input::Connected(*server),
            Input::Disconnected(server) => queries::Input::Disconnected(*server),
            Input::Timer => queries::Input::Tick,
            Input::FromServer(..) | Input::Broadcast | Input::News(..) => return,
        };
        self.ask(now, input);
    }

    /// Takes an output of the client session.
    pub(crate) fn on_result(&mut self, now: Micros, output: &client_session::Output) {
        let ticket = match output {
            client_session::Output::Send(..) => return,
            client_session::Output::Done { ticket, order, reply, .. } => {
                self.asker.on_reply(*order);
                // The reply to a change of limits has a longer format.
                if let Some(Ok(reply)) = reply.as_deref().map(Reply::decode) {
                    self.workload.on_reply(&reply, None);
                }
                ticket
            }
            client_session::Output::Failed { ticket, .. } => ticket,
        };
        self.in_flight.remove(&ticket.0).expect("a request has one result");
        if self.ordered() == InFlight::Nothing {
            self.ask(now, queries::Input::Drained);
        }
    }

    /// The number of requests that wait for room in the client session.
    pub(crate) fn waiting(&self) -> usize {
        self.backlog.len()
    }

    /// The next payload, if there is one. The client must broadcast it with this ticket.
    pub(crate) fn next_payload(&mut self, ticket: u64) -> Option<Vec<u8>> {
        let (number, payload, is_write) = self.backlog.pop_front()?;
        self.in_flight.insert(ticket, is_write);
        self.note(number, Call::Ordered(ticket));
        Some(payload)
    }

    /// How many of a server's results it has counted as wrong.
    pub(crate) fn wrong_results(&self, server: ServerId) -> u64 {
        self.asker.ignored(server).wrong
    }

    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        self.asker.next_deadline()
    }

    /// Describes what is left to do, if anything.
    pub(crate) fn pending_work(&self) -> Option<String> {
        let reads = || format!("has {} open calls, and reads {:?}", self.open(), self.asked.keys());
        self.workload.pending_work().map(str::to_owned).or_else(|| (self.open() > 0).then(reads))
    }

    fn open(&self) -> usize {
        self.asked.len() + self.backlog.len() + self.in_flight.len()
    }

    fn ordered(&self) -> InFlight {
        let writes = self.backlog.iter().map(|(.., is_write)| is_write);
        match writes.chain(self.in_flight.values()).max() {
            None => InFlight::Nothing,
            Some(false) => InFlight::Reads,
            Some(true) => InFlight::Writes,
        }
    }

    fn act(&mut self, now: Micros, may_write: bool, sequencer: ServerId) {
        if self.open() >= MAX_OPEN {
            return;
        }
        for Wanted { kind, payload, fallback } in self.workload.act(may_write, self.open() == 0) {
            self.last += 1;
            let (number, in_flight) = (self.last, self.ordered());
            self.note(number, Call::Began(kind, payload.clone()));
            let freshness = match kind {
                CallKind::InOrder => Freshness::InOrder,
                CallKind::Current => Freshness::Current,
                CallKind::Stale => Freshness::Any,
                CallKind::Write => {
                    self.ask(now, queries::Input::BeforeRequest);
                    self.backlog.push_back((number, payload, true));
                    continue;
                }
            };
            self.asked.insert(number, fallback);
            self.ask(
                now,
                queries::Input::Read { number, payload, freshness, in_flight, sequencer },
            );
        }
    }

    fn ask(&mut self, now: Micros, input: queries::Input<'_>) {
        let mut outputs = Vec::new();
        self.asker.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                queries::Output::AskStatus(to) => self.out.push(Output::Send(to, ToServer::Status)),
                queries::Output::Send(to, query) => self.out.push(Output::Query(to, query)),
                queries::Output::Done { number, order, bytes } => {
                    self.asked.remove(&number).expect("a read ends once");
                    if let Some(QueryReply { reply, space, .. }) = QueryReply::decode(&bytes) {
                        self.workload.on_reply(&reply, space);
                    }
                    self.note(number, Call::Accepted(order, bytes));
                }
                queries::Output::Order { number, payload } => {
                    let fallback = self.asked.remove(&number).expect("a read ends once");
                    self.backlog.push_back((number, fallback.unwrap_or(payload), false));
                }
            }
        }
    }

    fn note(&mut self, number: u64, what: Call) {
        self.out.push(Output::Note(Event::Called { client: self.client, number, what }));
    }
}
