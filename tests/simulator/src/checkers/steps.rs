//! Takes a history, and returns what a replica does to its application in the final order. It reads
//! only the records, so it depends neither on the guests nor on their snapshots.

use std::sync::mpsc::{Sender, channel};

use protocol::application::{Application, Bytes, Delivered, Malformed};
use protocol::oracle::FullReading;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};

use super::{Events, Facts, oracle};
use crate::history::Event;

/// One call of the application.
pub(super) enum Step {
    Advance(u64),
    Execute(Execution),
    CloseLane(ClientId),
}

/// A request, with the recipient of its lane if it has one (M8).
pub(super) struct Execution {
    pub(super) lane: Option<ClientId>,
    pub(super) order: OrderNumber,
    id: OrderId,
    time: Micros,
    payload: Vec<u8>,
}

impl Execution {
    pub(super) fn message(&self) -> Delivered<'_> {
        Delivered { order: self.order, id: self.id, time: self.time, payload: &self.payload }
    }
}

impl Step {
    /// Makes the call. Returns the request and its reply, if it is one.
    pub(super) fn apply(&self, to: &mut impl Application) -> Option<(&Execution, Vec<u8>)> {
        match self {
            Step::Advance(micros) => to.advance(*micros),
            Step::CloseLane(lane) => to.on_lane_closed(*lane),
            Step::Execute(request) => {
                let reply = match request.lane {
                    Some(lane) => to.execute_in_lane(lane, &request.message()),
                    None => to.execute(&request.message()),
                };
                return Some((request, reply));
            }
        }
        None
    }
}

/// Reports each step.
struct Recorder(Sender<Step>);

impl Recorder {
    fn report(&self, step: Step) {
        self.0.send(step).expect("the receiver outlives the reading");
    }

    fn report_request(&self, lane: Option<ClientId>, message: &Delivered<'_>) -> Vec<u8> {
        let Delivered { order, id, time, payload } = *message;
        self.report(Step::Execute(Execution { lane, order, id, time, payload: payload.to_vec() }));
        Vec::new()
    }
}

impl Application for Recorder {
    fn advance(&mut self, micros: u64) {
        self.report(Step::Advance(micros));
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.report_request(None, message)
    }

    fn has_news_by_lane(&self) -> bool {
        true
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        self.report_request(Some(lane), message)
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        self.report(Step::CloseLane(lane));
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        Err(Malformed)
    }
}

pub(super) fn of(events: &Events, facts: &Facts) -> Vec<Step> {
    let (sender, steps) = channel();
    let application = || Box::new(Recorder(sender.clone())) as _;
    for (_, event) in events {
        if let Event::Streams(all) = event {
            FullReading::new(oracle::config(facts, all), &application, &all.streams, &mut |_| 0);
        }
    }
    steps.try_iter().collect()
}
