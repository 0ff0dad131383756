//! Connects the [`Asker`] to the sockets and to the queue of requests.
//!
//! The asker tries to answer a read with a *query*, which servers answer from their present state
//! without ordering it (Q1, Q3). If the answers do not prove a current result, the read joins the
//! queue as an ordinary request. So a query can only save time.
//!
//! A read of [`Client::read`] must keep its place among its client's calls: it sees every earlier
//! write, and no later one. For that, this module tells the asker what the client has in flight
//! (Q6).
//!
//! `docs/internals/protocol` has the rules that labels such as Q3 name, and a glossary.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::client_session::Ticket;
use protocol::messages::ToServer;
use protocol::queries::{Asker, Freshness, InFlight, Input, Output, VoucherKeys};
use shared_registers::crypto::Secret;
use shared_registers::ids::{Micros, OrderId, ServerId};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Command, Driver, Request};
use crate::{Client, ClientConfig, Reply};

/// Where the result of a read goes.
pub(crate) enum Reader {
    /// A read that is ordered as this request if its query fails. If the query succeeds, the reply
    /// has the default id.
    InOrder(Request),
    /// A read that is never ordered. If its query fails, the sender is dropped.
    Query(oneshot::Sender<Vec<u8>>),
}

pub(super) struct Reading {
    pub(super) asker: Asker,
    /// The callers of the reads that the asker works on, by the number of the read.
    readers: BTreeMap<u64, Reader>,
    /// The number of the newest read.
    last: u64,
    /// The newest request that did not begin as a read. All later tickets belong to ordered reads.
    pub(super) last_write: Ticket,
    outputs: Vec<Output>,
}

impl Reading {
    pub(super) fn new(config: &ClientConfig, patience: Micros) -> Reading {
        let mut asker = Asker::new(config.servers.len(), patience);
        asker.use_vouchers(voucher_keys(config));
        let readers = BTreeMap::new();
        Reading { asker, readers, last: 0, last_write: Ticket(0), outputs: Vec::new() }
    }

    /// Continues with the servers and the keys of the next generation (G8).
    pub(super) fn follow(&mut self, config: &ClientConfig) {
        self.asker.follow(config.servers.len());
        self.asker.use_vouchers(voucher_keys(config));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.readers.is_empty()
    }
}

/// The keys with which the asker checks vouchers. With those, a query can succeed although a server
/// is missing (Q10).
fn voucher_keys(config: &ClientConfig) -> VoucherKeys {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).expect("the kernel has random bytes, which connections need too");
    VoucherKeys::new(config.cluster, config.order_keys.clone(), &Secret::new(seed))
}

impl Client {
    /// Tells the client that an ordered request has taken this long. For some seconds, its queries
    /// then get as much more time, because their answers wait for the same slow syncs (Q15).
    pub fn note_slow_order(&self, taken: Duration) {
        let taken = Micros(taken.as_micros() as u64);
        let note = move |driver: &mut Driver, now| {
            let now = driver.micros_at(now);
            driver.reading.asker.on_slow_order(now, taken);
        };
        // A closed client has no queries.
        let _ = self.commands.send(Command::Run(Box::new(note)));
    }
}

impl Driver {
    pub(super) fn read(
        &mut self,
        (payload, freshness): (Vec<u8>, Freshness),
        reader: Reader,
        now: Instant,
    ) {
        self.reading.last += 1;
        let (number, sequencer) = (self.reading.last, self.session.sequencer());
        self.reading.readers.insert(number, reader);
        let in_flight = self.in_flight();
        self.step_asker(Input::Read { number, payload, freshness, in_flight, sequencer }, now);
    }

    /// What a new read would overtake. Behind a write the asker orders the read, and behind ordered
    /// reads it waits (Q6).
    fn in_flight(&self) -> InFlight {
        // The session keeps a request whose caller has given up, because it may still be ordered.
        let queued = self.queue.oldest();
        match queued.into_iter().chain(self.session.oldest_unanswered()).min() {
            None => InFlight::Nothing,
            Some(oldest) if oldest > self.reading.last_write => InFlight::Reads,
            Some(_) => InFlight::Writes,
        }
    }

    /// Sends the reads that have waited for ordered ones, and ends the queries that are overdue.
    pub(super) fn run_read_timers(&mut self, now: Instant) {
        if self.reading.asker.waits_for_requests() && self.in_flight() == InFlight::Nothing {
            self.step_asker(Input::Drained, now);
        }
        if self.reading.asker.next_deadline().is_some_and(|at| at <= self.micros_at(now)) {
            self.reading.asker.set_receiving(self.is_receiving(now));
            self.step_asker(Input::Tick, now);
        }
    }

    pub(super) fn step_asker(&mut self, input: Input<'_>, now: Instant) {
        let mut outputs = std::mem::take(&mut self.reading.outputs);
        self.reading.asker.step(self.micros_at(now), input, &mut outputs);
        for output in outputs.drain(..) {
            match output {
                Output::AskStatus(to) => self.connection(to).send(&ToServer::Status),
                Output::Send(to, query) => {
                    self.connection(to).send_query(&query.asking_for_state())
                }
                // The caller may have stopped waiting.
                Output::Done { number, order, bytes } => match self.reading.readers.remove(&number)
                {
                    Some(Reader::InOrder(request)) => {
                        let reply = Reply { order, id: OrderId::default(), bytes };
                        _ = request.finish().send(Ok(reply));
                    }
                    Some(Reader::Query(caller)) => _ = caller.send(bytes),
                    None => {}
                },
                Output::Order { number, payload } => {
                    // A `Reader::Query` is dropped here, which tells its caller that the query
                    // failed.
                    if let Some(Reader::InOrder(request)) = self.reading.readers.remove(&number) {
                        self.enqueue(Request { payload, ..request }, now);
                    }
                }
            }
        }
        self.reading.outputs = outputs;
    }

    fn connection(&mut self, server: ServerId) -> &mut super::Connection {
        &mut self.connections[server.index()]
    }
}
