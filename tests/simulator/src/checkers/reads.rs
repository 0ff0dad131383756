//! Checks reads without ordering (Q1 to Q13). A history goes in, and the first violation comes out.
//!
//! `replay` executes the final order again, and finds the states that give each accepted result.
//! Each call then gets the earliest state that it may have. No other choice leaves more room for
//! later calls.
//!
//! * A result is that of a state in the final order, which existed when the client accepted it.
//! * A call is not before anything that a client had believed when it began: replies, news and
//!   linearizable reads.
//! * A process's writes and in-order reads take effect in the order of their calls.
//! * A read of any age is no error, and a further page is of the space that it names.
//!
//! With durability `process`, a power failure can undo what clients have believed. Calls that began
//! before the last one are not checked.

mod replay;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use coordination::{QueryReply, StaleQuery, StaleRead};
use protocol::limits::SHORT_RESULT_BYTES;
use shared_registers::ids::{ClientId, Micros, OrderNumber};

use super::service::ServiceCounts;
use super::{Events, Facts, surviving};
use crate::history::Event;
use crate::queries::{Call, CallKind};
use crate::service::Observation;
use replay::{Replay, State};

/// A call's client and number.
type CallId = (ClientId, u64);

/// A read whose query was accepted.
struct Accepted<'a> {
    kind: CallKind,
    payload: &'a [u8],
    result: &'a [u8],
    /// Its state's order number is at least the one that the asker has reported, and at most the
    /// last one that a correct server had delivered.
    orders: std::ops::RangeInclusive<OrderNumber>,
}

/// The time after which nothing that a client believes may be lost.
fn last_loss(events: &Events) -> Option<Micros> {
    events.iter().fold(None, |last, (at, event)| match event {
        Event::Blackout => Some(*at),
        // The retired server may have had the only copy of results reported since.
        Event::Retired { .. } => last.and(Some(*at)),
        _ => last,
    })
}

fn accepted_reads(events: &Events, from: Option<Micros>) -> BTreeMap<CallId, Accepted<'_>> {
    let (mut began, mut reads, mut newest) = (BTreeMap::new(), BTreeMap::new(), OrderNumber(0));
    for (at, event) in events {
        match event {
            Event::Delivered { order, .. } => newest = newest.max(*order),
            Event::Called { client, number, what: Call::Began(kind, payload) }
                if Some(*at) > from =>
            {
                began.insert((*client, *number), (*kind, &payload[..]));
            }
            Event::Called { client, number, what: Call::Accepted(order, result) } => {
                let Some(&(kind, payload)) = began.get(&(*client, *number)) else { continue };
                let orders = *order..=newest;
                reads.insert((*client, *number), Accepted { kind, payload, result, orders });
            }
            _ => {}
        }
    }
    reads
}

/// The calls that were ordered, with the order numbers of their replies.
fn ordered_calls(events: &Events) -> BTreeMap<CallId, OrderNumber> {
    let (mut numbers, mut orders) = (BTreeMap::new(), BTreeMap::new());
    for (_, event) in events {
        match event {
            Event::Called { client, number, what: Call::Ordered(ticket) } => {
                numbers.insert((*client, *ticket), *number);
            }
            Event::Answered { client, ticket, order, .. } => {
                orders.extend(numbers.get(&(*client, *ticket)).map(|it| ((*client, *it), *order)));
            }
            _ => {}
        }
    }
    orders
}

/// Q8: checks what `f + 1` answers must not be enough for.
fn check_stale(read: &Accepted<'_>) -> Result<(), String> {
    let query = StaleQuery::decode(read.payload).expect("a correct client has encoded it");
    let result = QueryReply::decode(read.result).ok_or("is unreadable")?;
    if let Err(error) = result.reply.answer {
        return Err(format!("has the error \"{error}\" from f + 1 answers (Q8)"));
    }
    match query.read {
        StaleRead::Page { of, .. } if result.space != Some(of) => {
            Err(format!("is a page of {:?}, but continues {of:?} (Q8)", result.space))
        }
        _ => Ok(()),
    }
}

/// Gives the calls their states, in the order in which they began.
struct Linearization<'a> {
    replay: &'a Replay,
    ordered: BTreeMap<CallId, OrderNumber>,
    /// The latest state that a client has believed.
    believed: State,
    /// By client: the state of its process's last write or in-order read.
    own: BTreeMap<ClientId, State>,
    /// The states of the linearizable reads that were accepted.
    chosen: BTreeMap<CallId, State>,
    /// The broadcasts whose replies must survive, by client and ticket.
    lasting: BTreeSet<(ClientId, u64)>,
}

impl Linearization<'_> {
    fn begin(&mut self, call: CallId, kind: CallKind) -> Result<(), String> {
        let ordered = self.ordered.get(&call).map(|order| [State::after(*order)]);
        let states = match (self.replay.matches.get(&call), &ordered) {
            (Some(states), _) => &states[..],
            (None, Some(state)) => state,
            (None, None) => return Ok(()),
        };
        let latest = *states.last().ok_or("has a result that no lasting state gives")?;
        if kind == CallKind::Stale {
            return Ok(());
        }
        let own = (kind != CallKind::Current).then(|| self.own.entry(call.0).or_default());
        let least = own.as_deref().map_or(self.believed, |own| self.believed.max(*own));
        let Some(&state) = states.iter().find(|state| **state >= least) else {
            let why = match latest < self.believed {
                true => "a client had believed",
                false => "its caller's earlier call has",
            };
            return Err(format!("has the state {latest}, but {why} {least}"));
        };
        own.into_iter().for_each(|own| *own = state);
        self.chosen.insert(call, state);
        Ok(())
    }

    fn take(&mut self, event: &Event) -> Result<(), String> {
        let believed = match event {
            Event::Called { client, number, what: Call::Began(kind, _) } => {
                let named = |why| format!("call {number} of client {client} ({kind:?}) {why}");
                return self.begin((*client, *number), *kind).map_err(named);
            }
            Event::Called { client, number, what: Call::Accepted(..) } => {
                self.chosen.get(&(*client, *number)).copied()
            }
            Event::Broadcast { client, ticket, .. } => {
                self.lasting.insert((*client, *ticket));
                None
            }
            Event::Answered { client, ticket, order, .. } => {
                self.lasting.contains(&(*client, *ticket)).then(|| State::after(*order))
            }
            Event::ClientStarted { client, .. } => self.own.remove(client).and(None),
            _ => None,
        };
        self.believed = self.believed.max(believed.unwrap_or_default());
        Ok(())
    }
}

fn check_calls(
    events: &Events,
    facts: &Facts,
    from: Option<Micros>,
    reads: &BTreeMap<CallId, Accepted<'_>>,
) -> Result<(), String> {
    let survived = surviving::of(events);
    let replay = Replay::of(events, facts, reads)?;
    super::replay::compare(&survived, &replay.replies)?;
    for ((client, number), read) in reads.iter().filter(|(_, read)| read.kind == CallKind::Stale) {
        check_stale(read).map_err(|why| format!("call {number} of client {client} {why}"))?;
    }
    let (ordered, believed) = (ordered_calls(&survived), State::default());
    let (own, chosen, lasting) = Default::default();
    let mut all = Linearization { replay: &replay, ordered, believed, own, chosen, lasting };
    for (_, event) in survived.iter().filter(|(at, _)| Some(*at) > from) {
        all.take(event)?;
        // News from before a loss may still be believed after it.
        if let (Event::Observed { what, .. }, None) = (event, from)
            && let Observation::Believed(news) = &**what
        {
            all.believed = all.believed.max(State::after(news.upto));
        }
    }
    Ok(())
}

/// Returns the violations in a run with queries, and how often which things happened in it.
pub fn check(events: &Events, facts: &Facts) -> (Vec<String>, ServiceCounts) {
    let from = last_loss(events);
    let reads = accepted_reads(events, from);
    let failure = check_calls(events, facts, from, &reads).err().map(|why| format!("reads: {why}"));
    let count = |is: fn(&Accepted<'_>) -> bool| reads.values().filter(|it| is(it)).count() as u64;
    let is_read = |event: &Event| matches!(event, Event::Called { what: Call::Began(kind, _), .. } if *kind != CallKind::Write);
    let is_error = |read: &Accepted<'_>| {
        QueryReply::decode(read.result).is_some_and(|result| result.reply.answer.is_err())
    };
    let counts = [
        ("reads", events.iter().filter(|(_, event)| is_read(event)).count() as u64),
        ("queries checked: in order", count(|read| read.kind == CallKind::InOrder)),
        ("queries checked: current", count(|read| read.kind == CallKind::Current)),
        ("queries checked: of any age", count(|read| read.kind == CallKind::Stale)),
        ("queries checked: errors", count(is_error)),
        ("queries checked: long results", count(|read| read.result.len() > SHORT_RESULT_BYTES)),
    ];
    (Vec::from_iter(failure), counts.into())
}
