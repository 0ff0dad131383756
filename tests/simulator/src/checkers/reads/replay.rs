//! Executes the final order in a fresh service. The records and the accepted reads go in. The
//! replies come out, and for each read the states that give its result.

use std::collections::BTreeMap;
use std::fmt;

use coordination::{QueryReply, Reply, Service};
use protocol::application::{Application, Delivered, Query};
use shared_registers::ids::{Micros, OrderNumber};

use super::{Accepted, CallId};
use crate::checkers::steps::{self, Step};
use crate::checkers::{Events, Facts};
use crate::service::first_state;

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
        let (mut service, mut state) = (first_state(&facts.cluster), State::default());
        replay.match_reads(&service, state, reads);
        for step in steps::of(events, facts) {
            state.batches += u64::from(matches!(step, Step::Advance(_)));
            if let Some((request, reply)) = step.apply(&mut service) {
                compare_with_query(&service, &request.message(), &reply)?;
                replay.replies.insert(request.order, reply);
                state = State::after(request.order);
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
