//! Executes the final order in a fresh service. The records and the accepted reads go in. The
//! replies come out, and for each read the states that give its result.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::mpsc::{Sender, channel};

use coordination::{QueryReply, Reply, Service};
use protocol::application::{Application, Bytes, Delivered, Malformed, Query};
use protocol::oracle::FullReading;
use shared_registers::ids::{Micros, OrderId, OrderNumber};

use super::{Accepted, CallId};
use crate::checkers::{Events, Facts, oracle};
use crate::history::Event;
use crate::service::SIZES;

/// A state of the service. The lease clock can change it without a new order number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    order: OrderNumber,
    /// The batches that have advanced the lease clock since that request.
    batches: u64,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.order, self.batches)
    }
}

/// What a replica does to its application.
enum Step {
    Advance(u64),
    Execute(OrderNumber, OrderId, Micros, Vec<u8>),
}

/// Reports each step.
struct Recorder(Sender<Step>);

impl Application for Recorder {
    fn advance(&mut self, micros: u64) {
        self.0.send(Step::Advance(micros)).expect("the receiver outlives the reading");
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let step = Step::Execute(message.order, message.id, message.time, message.payload.to_vec());
        self.0.send(step).expect("the receiver outlives the reading");
        Vec::new()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        Err(Malformed)
    }
}

/// Reads the steps from the records, independently of the guests and their snapshots.
fn steps(events: &Events, facts: &Facts) -> Vec<Step> {
    let (sender, steps) = channel();
    let application = || Box::new(Recorder(sender.clone())) as _;
    for (_, event) in events {
        if let Event::Streams(all) = event {
            FullReading::new(oracle::config(facts, all), &application, &all.streams, &mut |_| 0);
        }
    }
    steps.try_iter().collect()
}

/// What the final order gives.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) replies: BTreeMap<OrderNumber, Vec<u8>>,
    /// By accepted read: the states that give its result, oldest first.
    pub(super) matches: BTreeMap<CallId, Vec<State>>,
}

impl Replay {
    pub(super) fn of(
        events: &Events,
        facts: &Facts,
        reads: &BTreeMap<CallId, Accepted<'_>>,
    ) -> Result<Replay, String> {
        let matches = reads.keys().map(|call| (*call, Vec::new())).collect();
        let mut replay = Replay { matches, ..Replay::default() };
        let (mut service, mut state) = (Service::with_sizes(SIZES), State::default());
        replay.match_reads(&service, state, reads);
        for step in steps(events, facts) {
            match step {
                Step::Advance(micros) => {
                    service.advance(micros);
                    state.batches += 1;
                }
                Step::Execute(order, id, time, payload) => {
                    let message = Delivered { order, id, time, payload: &payload };
                    let reply = service.execute(&message);
                    compare_with_query(&service, &message, &reply)?;
                    replay.replies.insert(order, reply);
                    state = State::after(order);
                }
            }
            replay.match_reads(&service, state, reads);
        }
        Ok(replay)
    }

    fn match_reads(
        &mut self,
        service: &Service,
        state: State,
        reads: &BTreeMap<CallId, Accepted<'_>>,
    ) {
        for (((client, _), read), states) in reads.iter().zip(self.matches.values_mut()) {
            let query = Query::new(*client, read.payload, Micros(0));
            if read.orders.contains(&state.order)
                && service.query(&query).as_deref() == Some(read.result)
            {
                states.push(state);
            }
        }
    }
}

impl State {
    /// The state directly after this request.
    pub(super) fn after(order: OrderNumber) -> State {
        State { order, batches: 0 }
    }
}

/// Q4: a query gives what ordering it has just given.
fn compare_with_query(
    service: &Service,
    message: &Delivered<'_>,
    reply: &[u8],
) -> Result<(), String> {
    let query = Query::new(message.id.client, message.payload, Micros(0));
    let Some(result) = service.query(&query) else { return Ok(()) };
    let ordered = Reply::decode(reply).ok().map(|it| Reply { news: 0, next_expiry_us: None, ..it });
    match QueryReply::decode(&result).map(|result| result.reply) {
        result if result == ordered => Ok(()),
        result => Err(format!(
            "order number {} has the reply {ordered:?}, but as a query it gives {result:?}",
            message.order
        )),
    }
}
