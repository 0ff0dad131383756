//! One client process: joins the production [`Session`] and news [`Tally`] to a [`Workload`].
//!
//! Replies, news and timers go in. Payloads to broadcast and [`Observation`]s come out.

use std::collections::{BTreeMap, VecDeque};

use coordination::session::{Call, Input, Output, Session, shortest_lease};
use coordination::{Batch, DEFAULT_SPACE, Reply, Request, SpaceRequest};
use protocol::client_session::{self, Failure};
use protocol::news::{News, Tally};
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{Micros, ServerId};

use super::workload::{Command, Workload};
use super::{Observation, ServicePlan};
use crate::plan::Plan;

/// Who waits for the reply to a request.
#[derive(Debug)]
enum Caller {
    Session(Call),
    Workload(Batch),
}

/// A running client of the coordination service.
pub(crate) struct Program {
    session: Session,
    tally: Tally,
    /// Whether its requests ask for large replies. A real process does once it has needed one.
    marks: bool,
    pub(crate) workload: Workload,
    /// Requests for which the client session has no room. The workload rests while there are any.
    backlog: VecDeque<(Caller, Request)>,
    /// By the ticket of the broadcast.
    in_flight: BTreeMap<u64, Caller>,
    /// What the history does not have yet.
    pub(crate) observations: Vec<Observation>,
}

impl Program {
    pub(crate) fn new(run: u64, plan: &Plan, service: ServicePlan, mut rng: ChaCha8Rng) -> Program {
        let safe_ttl = shortest_lease(plan.f, plan.timing.change_cap.0.div_ceil(1000));
        let liars = plan.clients.iter().zip(0..).filter(|(client, _)| client.lying);
        let liars = liars.map(|(_, id)| id).collect();
        Program {
            session: Session::new(run, service.ttl),
            tally: Tally::new(plan.n),
            marks: plan.defaults && rng.random_bool(0.7),
            workload: Workload::new(run, (service.ttl, safe_ttl), liars, rng),
            backlog: VecDeque::new(),
            in_flight: BTreeMap::new(),
            observations: Vec::new(),
        }
    }

    /// Lets the workload take its next step.
    pub(crate) fn act(&mut self, now: Micros) {
        if self.backlog.is_empty() {
            self.workload.act(now);
            self.run_commands(now);
        }
    }

    /// Takes a server's news. `None` says that its connection has ended.
    pub(crate) fn on_news(&mut self, now: Micros, server: ServerId, news: Option<News>) {
        let changed = match news {
            Some(news) => self.tally.hear(server, news),
            None => self.tally.forget(server),
        };
        if changed {
            let believed = self.tally.believed().clone();
            self.observations.push(Observation::Believed(believed.clone()));
            self.step(now, Input::News(believed));
        }
    }

    pub(crate) fn on_timer(&mut self, now: Micros) {
        self.step(now, Input::Timer);
    }

    /// Takes an output of the client session, and passes a result on to its caller.
    pub(crate) fn on_result(&mut self, now: Micros, output: &client_session::Output) {
        let (ticket, result) = match output {
            client_session::Output::Send(..) => return,
            client_session::Output::Done { ticket, order, reply, .. } => {
                let decode = |bytes| Reply::decode(bytes).expect("f + 1 servers sent this reply");
                (ticket, reply.as_deref().map(|bytes| (*order, decode(bytes))).ok_or(true))
            }
            client_session::Output::Failed { ticket, why } => {
                use Failure::{Forgotten, Lost, Overtaken};
                if let Lost { .. } = why {
                    self.step(now, Input::RequestsLost);
                }
                (ticket, Err(matches!(why, Overtaken { .. } | Lost { .. } | Forgotten { .. })))
            }
        };
        match (self.in_flight.remove(&ticket.0).expect("a request has one result"), result) {
            (Caller::Session(call), Ok((order, reply))) => {
                self.step(now, Input::Replied { call, order, reply });
            }
            (Caller::Session(call), Err(maybe_ordered)) => {
                self.step(now, Input::Failed { call, maybe_ordered });
            }
            (Caller::Workload(batch), result) => {
                self.workload.on_reply(batch, result.ok().map(|(_, reply)| reply));
                self.run_commands(now);
            }
        }
    }

    /// The number of requests that wait for room in the client session.
    pub(crate) fn waiting(&self) -> usize {
        self.backlog.len()
    }

    /// The next payload, if there is one. The caller must broadcast it with this ticket.
    pub(crate) fn next_payload(&mut self, ticket: u64) -> Option<Vec<u8>> {
        let (caller, request) = self.backlog.pop_front()?;
        self.in_flight.insert(ticket, caller);
        let mut payload = request.encode();
        if self.marks {
            Request::mark(&mut payload);
        }
        Some(payload)
    }

    pub(crate) fn next_deadline(&self) -> Option<Micros> {
        self.session.next_deadline()
    }

    /// Describes what is left to do, if anything.
    pub(crate) fn pending_work(&self) -> Option<String> {
        let busy = !self.backlog.is_empty() || self.next_deadline().is_some();
        self.workload.pending_work().or_else(|| busy.then(|| format!("has {:?}", self.session)))
    }

    fn step(&mut self, now: Micros, input: Input) {
        self.workload.commands.push_back(Command::Session(input));
        self.run_commands(now);
    }

    fn run_commands(&mut self, now: Micros) {
        while let Some(command) = self.workload.commands.pop_front() {
            let mut outputs = Vec::new();
            match command {
                Command::Session(input) => self.session.step(now, input, &mut outputs),
                Command::Note(observation) => self.observations.push(observation),
                Command::Run(batch) => {
                    let request = SpaceRequest::Batch(batch.clone());
                    let request = Request::Space(DEFAULT_SPACE.to_owned(), request);
                    self.backlog.push_back((Caller::Workload(batch), request));
                }
            }
            for output in outputs {
                if let Output::Send { call, request } = output {
                    self.backlog.push_back((Caller::Session(call), request));
                } else {
                    self.workload.on_output(now, &output);
                    self.observations.push(Observation::Told(output));
                }
            }
        }
    }
}
