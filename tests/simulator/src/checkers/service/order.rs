//! Takes a history, and returns its final order with the lease clock and the true times.

use std::collections::BTreeMap;
use std::sync::mpsc::{Sender, channel};

use protocol::application::{Application, Bytes, Delivered, Malformed};
use protocol::oracle::FullReading;
use shared_registers::ids::{Micros, OrderId, OrderNumber};

use super::NEVER;
use crate::checkers::{Events, Facts, oracle};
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

/// Reports the lease clock of each request.
struct ClockReader(u64, Sender<(OrderNumber, u64)>);

impl Application for ClockReader {
    fn advance(&mut self, micros: u64) {
        self.0 += micros;
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.1.send((message.order, self.0)).expect("the receiver outlives the reading");
        Vec::new()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        Err(Malformed)
    }
}

/// Reads the lease clock from the records, independently of the guests and their snapshots.
fn lease_clocks(events: &Events, facts: &Facts) -> BTreeMap<OrderNumber, u64> {
    let (sender, clocks) = channel();
    let application = || Box::new(ClockReader(0, sender.clone())) as _;
    for (_, event) in events {
        if let Event::Streams(all) = event {
            FullReading::new(oracle::config(facts, all), &application, &all.streams, &mut |_| 0);
        }
    }
    clocks.try_iter().collect()
}

/// Returns the order, and when the first request was executed that a power failure has undone.
pub(super) fn of(
    events: &Events,
    survived: &Events,
    facts: &Facts,
) -> Result<(BTreeMap<OrderNumber, Ordered>, Option<Micros>), String> {
    let (clocks, mut all) = (lease_clocks(events, facts), BTreeMap::new());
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
    note_spread(events, facts, &mut all);
    Ok((all, undone))
}

/// Sets [`Ordered::everywhere`].
fn note_spread(events: &Events, facts: &Facts, all: &mut BTreeMap<OrderNumber, Ordered>) {
    let mut settled = Micros(0);
    let mut last = BTreeMap::new();
    for (at, event) in events {
        match event {
            Event::Healed { .. } => settled = at.plus(facts.held_up),
            Event::HostRecovered { .. } | Event::GuestStarted { .. } | Event::Restored { .. } => {
                settled = settled.max(*at);
            }
            Event::Delivered { order, .. } => drop(last.insert(*order, *at)),
            _ => {}
        }
    }
    for (order, request) in all {
        settled = settled.max(last[order]);
        request.everywhere = settled;
    }
}
