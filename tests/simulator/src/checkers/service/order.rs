//! Takes a history, and returns its final order with the lease clock and the true times.

use std::collections::BTreeMap;

use shared_registers::ids::{Micros, OrderId, OrderNumber};

use super::NEVER;
use super::news::ANNOUNCE_WITHIN;
use crate::checkers::steps::Step;
use crate::checkers::{Events, Facts};
use crate::history::Event;

/// A request in the final order.
#[derive(Clone)]
pub(super) struct Ordered {
    pub(super) id: OrderId,
    pub(super) time: Micros,
    pub(super) payload: Vec<u8>,
    /// The lease clock at its execution.
    pub(super) clock: u64,
    /// When its client first sent it, if that client is correct.
    pub(super) sent: Option<Micros>,
    /// When the first correct server executed it.
    pub(super) executed: Micros,
    /// From when on the faults were over and all correct servers had executed it.
    pub(super) everywhere: Micros,
}

/// The lease clock of each request.
fn lease_clocks(steps: &[Step]) -> BTreeMap<OrderNumber, u64> {
    let (mut clock, mut clocks) = (0, BTreeMap::new());
    for step in steps {
        match step {
            Step::Advance(micros) => clock += micros,
            Step::Execute(request) => drop(clocks.insert(request.order, clock)),
            Step::CloseLane(_) => {}
        }
    }
    clocks
}

/// Returns the order, and when the first request was executed that a power failure has undone.
pub(super) fn of(
    events: &Events,
    survived: &Events,
    steps: &[Step],
    facts: &Facts,
) -> Result<(BTreeMap<OrderNumber, Ordered>, Option<Micros>), String> {
    let (clocks, mut all) = (lease_clocks(steps), BTreeMap::new());
    for (_, event) in survived {
        if let Event::Delivered { order, id, time, payload, .. } = event {
            let missing = || format!("the records do not lead to order number {order}");
            let (id, time, clock) = (*id, *time, *clocks.get(order).ok_or_else(missing)?);
            all.entry(*order).or_insert_with(|| {
                let (payload, executed, everywhere) = (payload.clone(), NEVER, NEVER);
                Ordered { id, time, payload, clock, sent: None, executed, everywhere }
            });
        }
    }
    let blackout = events.iter().any(|(_, event)| *event == Event::Blackout);
    let (mut sent, mut undone) = (BTreeMap::new(), None);
    for (at, event) in events {
        match event {
            Event::Sent { id, .. } => drop(sent.entry(*id).or_insert(*at)),
            Event::Delivered { order, id, time, .. } => match all.get_mut(order) {
                Some(last) if (last.id, last.time) == (*id, *time) => {
                    (last.sent, last.executed) = (sent.get(id).copied(), last.executed.min(*at));
                }
                _ => undone = undone.or(blackout.then_some(*at)),
            },
            _ => {}
        }
    }
    note_spread(events, NEVER, facts, &mut all);
    // A new guest executes the requests again, which must not excuse news that was late before.
    if let Some(turns) = events.iter().position(|(_, event)| *event == Event::TurnsBegin) {
        note_spread(&events[..turns], events[turns].0.since(ANNOUNCE_WITHIN), facts, &mut all);
    }
    Ok((all, undone))
}

/// Sets [`Ordered::everywhere`], where that is not after `until`.
fn note_spread(
    events: &Events,
    until: Micros,
    facts: &Facts,
    all: &mut BTreeMap<OrderNumber, Ordered>,
) {
    let mut settled = Micros(0);
    let mut last = BTreeMap::new();
    for (at, event) in events {
        match event {
            Event::Healed { .. } => settled = at.plus(facts.held_up),
            // N1: a server owes no news before it has caught up.
            Event::HostRecovered { .. }
            | Event::GuestStarted { .. }
            | Event::GuestActive { .. }
            | Event::Restored { .. } => {
                settled = settled.max(*at);
            }
            Event::Delivered { order, .. } => drop(last.insert(*order, *at)),
            _ => {}
        }
    }
    for (order, request) in all {
        settled = settled.max(last.get(order).copied().unwrap_or(NEVER));
        if settled <= until {
            request.everywhere = settled;
        }
    }
}
