//! Gets the payloads that their sender has not brought (P5, Z9). Agreed deliveries go in, and
//! `FETCH_DELIVERY` comes out.

use shared_registers::ids::{Micros, OrderNumber, ServerId};

use super::{Listener, Output, ResponseState, Slot};
use crate::client_session::slow_link::{LinkCanary, is_broken};
use crate::limits::{FETCH_AHEAD, HELD_BYTES_PER_SERVER, STAND_IN_BYTES};
use crate::messages::ToServer;

/// The time to the next request for the same payload doubles at most this many times.
const MAX_DOUBLINGS: u32 = 6;

/// A server that was asked for a payload, and has brought it before the usual sender.
#[derive(Clone, Copy)]
pub(super) struct StandIn {
    server: ServerId,
    /// For how many of the next payloads it is asked.
    ahead: u64,
}

impl StandIn {
    pub(super) fn of(slot: &Slot) -> Option<StandIn> {
        ServerId::all(slot.responses.len()).zip(&slot.responses).find_map(|(server, response)| {
            let bytes = response.payload.as_ref()?.len().max(1) as u64;
            let ahead = STAND_IN_BYTES.div_ceil(bytes).min(FETCH_AHEAD);
            (response.asked && response.vote == slot.agreed).then_some(StandIn { server, ahead })
        })
    }
}

impl Listener {
    /// Z9: asks the stand-in for the next payloads without waiting for the usual sender. That one
    /// has a round trip's lead, so it gets its job back as soon as it keeps up.
    pub(super) fn ask_stand_in(&mut self, now: Micros, out: &mut Vec<Output>) {
        let Some(StandIn { server, ahead }) = self.stand_in else { return };
        let source = &self.sources[server.index()];
        let is_able = source.connected && source.held <= HELD_BYTES_PER_SERVER / 2;
        if !is_able || is_broken(LinkCanary::Z9WaitsForSlow) {
            return;
        }
        let end = OrderNumber(self.next.0.saturating_add(ahead));
        for (&order, slot) in self.slots.range_mut(..end) {
            let is_missing = slot.agreed.is_some() && !slot.is_complete();
            let response = &mut slot.responses[server.index()];
            if !is_missing || response.asked || response.gone || response.vote != slot.agreed {
                continue;
            }
            response.asked = true;
            self.counters.fetches += 1;
            out.push(Output::Send(server, ToServer::FetchDelivery { order }));
            // If it withholds the payload, the server after it is next.
            slot.fetches = u32::from(server.0) + 1;
            self.fetches.remove(&(slot.fetch_at, order));
            slot.fetch_at = now.plus(self.config.fetch);
            self.fetches.insert((slot.fetch_at, order));
        }
    }

    /// Asks the next of the agreeing servers for a payload, if it is still missing.
    pub(super) fn fetch(&mut self, now: Micros, order: OrderNumber, out: &mut Vec<Output>) {
        let Some(slot) = self.slots.get_mut(&order).filter(|slot| !slot.is_complete()) else {
            return;
        };
        let Some(agreed) = slot.agreed else { return };
        let n = self.config.n;
        let interval = self.config.fetch.0 << (slot.fetches / n as u32).min(MAX_DOUBLINGS);
        slot.fetch_at = now.plus(Micros(interval));
        self.fetches.insert((slot.fetch_at, order));
        let first = slot.fetches as usize;
        let able = |i: &usize| {
            let (source, response) = (&self.sources[*i], &slot.responses[*i]);
            let room = order == self.next || source.held <= HELD_BYTES_PER_SERVER / 2;
            source.connected && response.vote == Some(agreed) && !response.gone && room
        };
        if order.0 - self.next.0 < FETCH_AHEAD
            && let Some(server) = (first..first + n).map(|i| i % n).find(able)
        {
            let skipped = (server + n - first % n) % n;
            slot.fetches = slot.fetches.saturating_add(skipped as u32);
            slot.responses[server].asked = true;
            self.counters.fetches += 1;
            out.push(Output::Send(ServerId(server as u16), ToServer::FetchDelivery { order }));
        }
        slot.fetches = slot.fetches.saturating_add(1);
        let gone = slot.responses.iter().filter(|a| a.gone && a.vote == Some(agreed)).count();
        if order == self.next && gone > self.config.f {
            // The delivery has expired. Resubscribe to learn each server's oldest delivery.
            let gone = |a: &mut ResponseState| std::mem::take(&mut a.gone);
            let gone: Vec<_> = slot.responses.iter_mut().map(gone).collect();
            for (server, gone) in ServerId::all(n).zip(gone) {
                if gone && self.sources[server.index()].connected {
                    self.subscribe_again(server, self.next, out);
                }
            }
        }
    }
}
