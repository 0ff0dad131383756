//! The application that simulated clusters replicate unless they run the coordination service: a
//! running digest of all deliveries.
//!
//! Each reply is the digest of the whole history up to its message. Two servers therefore give
//! equal replies only if they delivered the same messages in the same order with the same times. A
//! checker that replays the order through a fresh [`Tally`] must get the same replies.

use std::cell::RefCell;

use coordination::{Request, Service};
use protocol::application::{Application, Bytes, Delivered, Query};
use protocol::canary::{Canary, broken};
use shared_registers::codec::Malformed;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Micros, OrderId, OrderNumber};

/// A new coordination service, or else a new [`Tally`].
pub(crate) fn new(coordination: bool, cluster: &ClusterId) -> Box<dyn Application> {
    let service = || crate::service::first_state(cluster);
    match coordination {
        true if broken(Canary::Q4EndsLease) => Box::new(EndsLeases(RefCell::new(service()))),
        true => Box::new(service()),
        false => Box::new(Tally::default()),
    }
}

/// The digest of all that was delivered.
#[derive(Debug, Default)]
pub struct Tally(Digest);

impl Application for Tally {
    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let id = message.id;
        self.0 = Digest::of(&[
            &self.0.0,
            &message.order.0.to_le_bytes(),
            &id.client.0.to_le_bytes(),
            &id.session.to_le_bytes(),
            &id.count.to_le_bytes(),
            &message.time.0.to_le_bytes(),
            message.payload,
        ]);
        self.0.0[..16].to_vec()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        vec![Bytes::copy_from_slice(&self.0.0)]
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        let [chunk] = chunks else { return Err(Malformed) };
        self.0 = Digest(chunk[..].try_into().map_err(|_| Malformed)?);
        Ok(())
    }
}

/// Only for [`Canary::Q4EndsLease`]: a service whose queries end the leases that have run out.
struct EndsLeases(RefCell<Service>);

impl Application for EndsLeases {
    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.0.get_mut().execute(message)
    }

    fn query(&self, query: &Query<'_>) -> Option<Vec<u8>> {
        let (mut service, payload) = (self.0.borrow_mut(), &Request::Tick.encode());
        let id = OrderId { client: query.client, session: 0, count: 0 };
        service.execute(&Delivered { order: OrderNumber(0), id, time: Micros(0), payload });
        service.query(query)
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.0.get_mut().snapshot()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.0.get_mut().restore(chunks)
    }

    fn advance(&mut self, micros: u64) {
        self.0.get_mut().advance(micros);
    }

    fn waits_for_lease_clock(&self) -> bool {
        self.0.borrow().waits_for_lease_clock()
    }
}
