//! Checks a world after each turn. The servers' deliveries and the processes' outcomes go in, and
//! the first violation comes out.

use std::collections::BTreeMap;

use protocol::application::Bytes;
use protocol::limits::{MAX_LANES, ORDERS_PER_CLIENT_TURN};
use protocol::messages::{Body, ToClient};
use protocol::replica::Lookup;
use shared_registers::ids::{OrderNumber, ServerId};
use shared_registers::record;
use testing::guests::Guests;

use super::KEYS;
use crate::stepped::process::{Outcome, Process, writer_of};

#[derive(Default)]
pub(super) struct Checks {
    /// The payloads in their order.
    order: Vec<Bytes>,
    /// By server: how many of its deliveries were compared, and of its records read.
    compared: BTreeMap<usize, (u64, u64)>,
    /// By process: its last write that was delivered.
    last_write: BTreeMap<usize, u64>,
}

impl Checks {
    pub(super) fn check(
        &mut self,
        guests: &Guests,
        processes: &mut [Process],
        liar: usize,
    ) -> Result<(), String> {
        guests.live().try_for_each(|server| self.check_server(guests, server))?;
        for process in processes {
            let number = process.number;
            for outcome in process.outcomes.drain(..) {
                match outcome {
                    Outcome::Answered(payload, order) => {
                        if self.order.get(order.0 as usize - 1).is_none_or(|it| *it != payload) {
                            return Err(format!("process {number} took {order} for its request"));
                        }
                    }
                    Outcome::Failed(_) if process.was_cut_off => {}
                    Outcome::Failed(why) => return Err(format!("process {number} got {why}")),
                }
            }
            for server in ServerId::all(guests.n()).filter(|server| server.index() != liar) {
                let ignored = process.session.ignored(server);
                if ignored.is_suspicious() {
                    return Err(format!("process {number} accuses server {server}: {ignored}"));
                }
            }
        }
        Ok(())
    }

    fn check_server(&mut self, guests: &Guests, server: usize) -> Result<(), String> {
        let Some(replica) = guests.guest(server).replica() else { return Ok(()) };
        let (mut delivered, read) = self.compared.get(&server).copied().unwrap_or_default();
        while let Lookup::Found(ToClient::Delivery(delivery)) =
            replica.delivery(OrderNumber(delivered + 1), true)
            && let Body::Here(payload) = delivery.payload
        {
            match self.order.get(delivered as usize) {
                Some(known) if *known == payload => {}
                Some(_) => return Err(format!("servers disagree on {}", delivery.order)),
                None => self.add(payload)?,
            }
            delivered += 1;
        }
        let written = guests.hosts.copied(server, server);
        self.compared.insert(server, (delivered, written));
        for body in (read + 1..=written).filter_map(|seq| guests.hosts.body(server, server, seq)) {
            if let Ok(record::Body::Propose(batch)) = record::Body::decode(&body, guests.n()) {
                let of_key = batch.orders.iter().filter(|order| order.id.client == KEYS[0]).count();
                // A key has a turn for its signed requests, and one for the others.
                if of_key > 2 * ORDERS_PER_CLIENT_TURN {
                    return Err(format!("one key has {of_key} requests in a batch"));
                }
            }
        }
        if written > read && guests.counter(server, "lanes_open") > (KEYS.len() * MAX_LANES) as u64
        {
            return Err(format!("server {server} has too many lanes"));
        }
        Ok(())
    }

    fn add(&mut self, payload: Bytes) -> Result<(), String> {
        if let Some((process, write)) = writer_of(&payload)
            && let Some(last) = self.last_write.insert(process, write).filter(|last| *last >= write)
        {
            return Err(format!(
                "write {write} of process {process} was delivered after its {last}"
            ));
        }
        self.order.push(payload);
        Ok(())
    }
}
