//! The client's side of leases, waits and watches, as a state machine without I/O.
//!
//! [`Session::step`] takes the time and an [`Input`], and produces [`Output`]s. Requests that need
//! no lease do not pass through here.
//!
//! The caller's clock must go on during a suspend, and must be read before the step's requests are
//! submitted. Requests must be ordered as they were submitted, or not at all; the client session of
//! the crate `protocol` guarantees that.

mod canary;
mod collect;
mod interface;
mod leases;
mod tickets;

use std::collections::{BTreeMap, BTreeSet};

use protocol::application::{Micros, OrderNumber};

use crate::limits::{WAITS_PER_CLIENT, WATCHES_PER_CLIENT};
use crate::{Answer, LeaseId, Position, Reply, Request, SpaceRequest};

pub use interface::{Call, Executed, Handle, Input, Loss, Output, Stop};

/// The pause before a failed request is sent again.
pub const RETRY_PAUSE: Micros = Micros::from_ms(100);
/// The least time between two ticks.
const TICK_PAUSE: Micros = Micros::from_ms(100);
/// Changes are acknowledged after this time, unless news causes a collect before.
const ACKNOWLEDGE_DELAY: Micros = Micros::from_ms(100);
/// Waits and watches, with those that are being started or cancelled.
const MAX_TICKETS: usize = 4 * (WAITS_PER_CLIENT + WATCHES_PER_CLIENT);

/// The shortest lease that faulty sequencers cannot make run out: `8 * f * change_cap_ms`, rounded
/// up to whole seconds.
pub fn shortest_lease(f: usize, change_cap_ms: u64) -> Micros {
    let seconds = change_cap_ms.saturating_mul(8).saturating_mul(f as u64).div_ceil(1000);
    Micros(seconds.max(1).saturating_mul(1_000_000))
}

/// What a request in flight is for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// Creates or renews a lease. Holds the time before it was handed over.
    Renew(Handle, Micros),
    /// A renewal whose copy has been answered in another lane.
    Overtaken(Handle),
    End(Handle),
    Start(Handle),
    Cancel(Handle),
    Collect,
    Tick,
}

/// The leases, waits and watches of one run of a client's program.
#[derive(Debug, Default)]
pub struct Session {
    run: u64,
    shortest_lease: Micros,
    /// Without it, the service chooses the numbers of leases.
    first_lease: Option<LeaseId>,
    now: Micros,
    /// The leases that the program has not ended, and those whose end is under way.
    leases: BTreeMap<Handle, leases::Lease>,
    /// At most one for each lease.
    timers: BTreeSet<(Micros, Handle)>,
    tickets: BTreeMap<Handle, tickets::Open>,
    collector: collect::Collector,
    /// At most three for each lease, two for each ticket, one collect, and one tick. Overtaken
    /// renewals stay until their deadline.
    calls: BTreeMap<Call, Purpose>,
    last_call: Call,
    /// The latest request that was answered.
    answered: (Call, OrderNumber),
    /// When a lease of any client can end, by the reply to that request.
    next_expiry: Micros,
    /// The earliest time for the next tick. `None` while one is in flight.
    tick_allowed: Option<Micros>,
    /// Empty after each step.
    outputs: Vec<Output>,
}

impl Session {
    /// A session with a random [`run`](crate::Ticket::run) and the cluster's [`shortest_lease`].
    pub fn new(run: u64, shortest_lease: Micros) -> Session {
        Session { run, shortest_lease, tick_allowed: Some(Micros(0)), ..Session::default() }
    }

    /// Gives each lease the number `first` plus its [`Handle`]. With `None`, the service chooses.
    #[must_use]
    pub fn number_leases_from(self, first: Option<LeaseId>) -> Session {
        Session { first_lease: first, ..self }
    }

    /// Handles one input, and appends what follows from it to `outputs`.
    ///
    /// # Panics
    ///
    /// If the input starts something under a [`Handle`] that is in use.
    pub fn step(&mut self, now: Micros, input: Input, outputs: &mut Vec<Output>) {
        self.now = self.now.max(now);
        // First, so that no input finds a lease valid whose time has passed.
        self.run_lease_timers();
        match input {
            Input::Lease { lease, space, ttl } => self.create_lease(lease, space, ttl),
            Input::End(lease) => self.end_lease(lease),
            Input::GiveUp(lease) if self.is_valid(lease) => {
                self.lose_lease(lease, Loss::NotRenewed)
            }
            Input::Wait { id, lease, tests, then } => {
                let wait = |ticket, lease| SpaceRequest::Wait { ticket, lease, tests, then };
                self.start((id, lease), None, wait);
            }
            Input::Watch { id, lease, range, from, old } => {
                let after = from.map(|from| from.revision.saturating_sub(1));
                let ask = |ticket, lease| SpaceRequest::Watch { ticket, lease, range, after, old };
                self.start((id, lease), Some(from.unwrap_or(Position::after(0))), ask);
            }
            Input::Cancel { id, give_back } => self.cancel(id, give_back),
            Input::Replied { call, order, reply } => self.on_reply(call, order, reply),
            Input::Failed { call, maybe_ordered } => self.on_failure(call, maybe_ordered),
            Input::RequestsLost => self.on_requests_lost(),
            Input::News(news) => self.on_news(&news),
            Input::GiveUp(_) | Input::Timer => {}
        }
        self.send_cancels();
        self.run_lease_timers();
        self.send_collect();
        if self.tick_due().is_some_and(|at| at <= self.now) {
            self.tick_allowed = None;
            self.send(Purpose::Tick, Request::Tick);
        }
        outputs.append(&mut self.outputs);
    }

    /// Z6: takes the reply to a copy of a renewal that went through another lane. That reply has no
    /// place among this session's, so it only extends the lease. `call` still needs its own result.
    /// The next [step](Self::step) returns the outputs.
    pub fn on_renewed_elsewhere(&mut self, now: Micros, call: Call, reply: &Reply) {
        self.now = self.now.max(now);
        self.run_lease_timers();
        if let Some(&Purpose::Renew(lease, sent)) = self.calls.get(&call)
            && self.confirms(lease, reply)
        {
            self.calls.insert(call, Purpose::Overtaken(lease));
            self.extend_lease(lease, sent);
        }
    }

    /// When the session needs [`Input::Timer`]. This is later than the last step.
    pub fn next_deadline(&self) -> Option<Micros> {
        let collecting = self.collector.in_flight;
        let cancels = self.tickets.values().filter_map(|open| open.cancel_due(collecting));
        let leases = self.timers.first().map(|(at, _)| *at);
        cancels.chain(leases).chain(self.collect_due()).chain(self.tick_due()).min()
    }

    /// Whether the program expects a grant or a change.
    fn is_listening(&self) -> bool {
        self.tickets.values().any(|open| open.started && !open.reported)
    }

    fn tick_due(&self) -> Option<Micros> {
        self.tick_allowed.filter(|_| self.is_listening()).map(|at| at.max(self.next_expiry))
    }

    fn send(&mut self, purpose: Purpose, request: Request) -> Call {
        self.last_call.0 += 1;
        self.calls.insert(self.last_call, purpose);
        self.outputs.push(Output::Send { call: self.last_call, request });
        self.last_call
    }

    fn on_reply(&mut self, call: Call, order: OrderNumber, reply: Reply) {
        let Some(purpose) = self.calls.remove(&call) else { return };
        if call > self.answered.0 {
            if order <= self.answered.1 {
                self.on_requests_lost();
            }
            self.answered = (call, order);
            // A lease that is created after this reply lasts at least the shortest time.
            let left = Micros(reply.next_expiry_us.unwrap_or(u64::MAX));
            self.next_expiry = self.now.plus(left.min(self.shortest_lease));
        }
        self.collector.hear(reply.news);
        match purpose {
            Purpose::Renew(lease, sent) => self.on_renewal(lease, call, sent, reply),
            Purpose::Overtaken(lease) if self.confirms(lease, &reply) => {
                self.on_lease_alive(lease, call, reply.news, reply.revision);
            }
            Purpose::Overtaken(_) => {}
            Purpose::End(lease) => self.on_end(lease, true),
            Purpose::Start(id) => self.on_started(id, reply),
            Purpose::Cancel(id) => self.on_cancelled(id, call, reply),
            Purpose::Collect => match reply.answer {
                Ok(Answer::Collected(collected)) => self.on_collected(call, collected),
                _ => self.on_collect_failed(false),
            },
            Purpose::Tick => self.tick_allowed = Some(self.now.plus(TICK_PAUSE)),
        }
    }

    fn on_failure(&mut self, call: Call, maybe_ordered: bool) {
        let Some(purpose) = self.calls.remove(&call) else { return };
        match purpose {
            Purpose::Renew(lease, sent) => self.on_renewal_failed(lease, sent),
            Purpose::Overtaken(_) => {}
            Purpose::End(lease) => self.on_end(lease, false),
            Purpose::Start(id) => self.on_start_failed(id, maybe_ordered),
            Purpose::Cancel(id) => self.on_cancel_failed(id),
            Purpose::Collect => self.on_collect_failed(maybe_ordered),
            Purpose::Tick => self.tick_allowed = Some(self.now.plus(TICK_PAUSE)),
        }
    }

    /// Without `durability = "disk"`, a power failure can undo renewals, waits and grants.
    fn on_requests_lost(&mut self) {
        self.collector.forget_numbers();
        let valid = self.leases.keys().copied().filter(|lease| self.is_valid(*lease));
        for lease in valid.collect::<Vec<_>>() {
            self.lose_lease(lease, Loss::Gone);
        }
    }
}

#[cfg(test)]
mod tests;
