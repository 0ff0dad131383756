//! Takes in requests from clients, and from servers that forward them (P1, P3, P5).
//!
//! A new request is held in the *pool* until it is delivered. A follower suspects the sequencer if
//! a request that its client sent directly or signed waits too long. So the follower must forward
//! each such request, or it would blame a correct sequencer that never got it. An unsigned request
//! from another server is only held: guests cannot check its MACs, so that server may have made it
//! up.
//!
//! Clients and servers may lie, so every request is held within the limits of its source. A
//! delivered request is never held again. Its client gets the kept reply, or `STALE` with the id of
//! its last delivered request.
//!
//! `docs/internals/protocol` has the rules that labels such as P5 name, and a glossary.

use shared_registers::ids::{Micros, OrderId, ServerId};

use super::{Action, Replica};
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::ledger::Verdict;
use crate::limits::{
    EARLY_ORDERS, FORWARD_AGAIN_US, FORWARDED_AT_ONCE, FORWARDED_AT_ONCE_BYTES, REMIND_PART,
};
use crate::messages::{OrderMessage, ToClient, well_formed};
use crate::pool::{Held, Offered, Source};
use crate::signing::{CheckedOrder, Forged, Verifier};

impl Replica {
    /// Whether the request is undelivered, not too far ahead, and not already held as an identical
    /// signed copy.
    pub fn lacks(&self, order: &OrderMessage) -> bool {
        let verdict = self.verdict(order.id);
        let open = matches!(verdict, Verdict::Next | Verdict::Early) && !self.is_far(order.id);
        open && !self.pool.holds_signed(order)
    }

    /// Verifies a client's request. Signatures are expensive, so the check is skipped if the
    /// replica does not [lack](Self::lacks) the request: nothing then depends on the result.
    pub fn check(&self, verifier: &Verifier, order: OrderMessage) -> Result<CheckedOrder, Forged> {
        if order.is_signed() && !self.lacks(&order) {
            Ok(CheckedOrder::known(order))
        } else {
            verifier.check(order)
        }
    }

    /// Whether the request is too far ahead of its sender's last delivered one to be held.
    fn is_far(&self, id: OrderId) -> bool {
        let (session, count) = self.ledger.last_of(self.ledger.sender(id));
        let done = if id.session == session { count } else { 0 };
        id.count > done.saturating_add(EARLY_ORDERS)
    }

    /// Handles a request from its client. Returns whether the pool took it as a new one.
    pub(crate) fn on_order(
        &mut self,
        now: Micros,
        order: CheckedOrder,
        out: &mut Vec<Action>,
    ) -> bool {
        let order = order.into_inner();
        let (id, client) = (order.id, order.id.client);
        match self.verdict(id) {
            Verdict::Delivered => {
                // The client may have missed the reply, so it gets the kept one again (P1).
                self.counters.replies_repeated += u64::from(self.answer(id, false, out));
                if self.is_passed_open(id) {
                    self.send_stale(id, out);
                }
            }
            Verdict::Stale => self.send_stale(id, out),
            Verdict::Next | Verdict::Early => {
                // A client on probation has caused too many term changes with unsigned requests.
                // Followers no longer time those, so they ask the client to sign (section 7).
                let is_follower = !self.is_sequencer();
                if is_follower && !order.is_signed() && self.probation.holds(client) {
                    out.push(Action::ToClient(client, ToClient::Sign));
                }
                return self.hold_and_forward(now, order, out) == Offered::Taken;
            }
            Verdict::Unknown => {}
        }
        false
    }

    /// Holds and forwards a request that its client sent directly or signed.
    fn hold_and_forward(
        &mut self,
        now: Micros,
        order: OrderMessage,
        out: &mut Vec<Action>,
    ) -> Offered {
        let source = Source::own(&order);
        // A follower times this request, so the sequencer must get it at once (P3).
        let forwards = !self.is_sequencer() && !broken(Canary::P3Forward);
        let forward = forwards.then(|| order.clone());
        let offered = self.hold(now, source, order);
        let is_due = match offered {
            Offered::Taken => true,
            // The client has resent the request. The first forward may have been lost, or the
            // sequencer's host may have refused that copy.
            Offered::Known(last) => now.since(last) >= Micros(FORWARD_AGAIN_US),
            Offered::Full => false,
        };
        if let Some(order) = forward.filter(|_| is_due) {
            self.counters.orders_forwarded += 1;
            out.push(Action::Forward(self.term.sequencer(self.config.n), order));
        }
        offered
    }

    /// Handles a request that another server has forwarded.
    pub(super) fn on_forward(
        &mut self,
        now: Micros,
        server: ServerId,
        order: OrderMessage,
        out: &mut Vec<Action>,
    ) {
        match self.verdict(order.id) {
            // A signature proves that the client sent the request, so it counts as the client's own
            // (section 7). But if the client's limit is full at the sequencer, the request is held
            // under the forwarder's limit, because followers are timing it (M7).
            Verdict::Next | Verdict::Early if order.is_signed() && !self.is_crowded_out(&order) => {
                self.hold_and_forward(now, order, out);
            }
            Verdict::Next | Verdict::Early => {
                self.hold(now, Source::Server(server), order);
            }
            _ => {}
        }
    }

    /// Holds a request, within its source's limits.
    fn hold(&mut self, now: Micros, source: Source, order: OrderMessage) -> Offered {
        let id = order.id;
        let large = order.payload.len() > self.config.max_payload_bytes;
        if self.is_far(id) || large || !well_formed(&order, self.config.n) {
            self.counters.orders_over_limit += 1;
            return Offered::Full;
        }
        let ledger = &self.ledger;
        let offered = self.pool.offer(source, order, now, |id| ledger.verdict(id));
        match offered {
            Offered::Taken => {
                self.counters.orders_taken += 1;
                match source {
                    Source::Client(client) | Source::Signed(client) => {
                        self.sequencing.enqueue_client(client);
                    }
                    Source::Server(_) => self.sequencing.recheck_forwarded(),
                }
            }
            Offered::Known(_) => self.counters.orders_known += 1,
            Offered::Full => self.counters.orders_over_limit += 1,
        }
        offered
    }

    /// Forwards the clients' own requests to a new sequencer, which will be blamed if they wait
    /// (P3). The burst is bounded, and the clients resend the rest.
    pub(super) fn forward_held(&mut self, out: &mut Vec<Action>) {
        if self.is_sequencer() || broken(Canary::P3Forward) {
            return;
        }
        let sequencer = self.term.sequencer(self.config.n);
        let (mut orders, mut bytes) = (0, 0);
        // Round-robin, so that a busy client cannot displace the others.
        for nth in 0.. {
            let before = orders;
            for held in self.pool.direct_nth(nth) {
                if orders >= FORWARDED_AT_ONCE || bytes >= FORWARDED_AT_ONCE_BYTES {
                    return;
                }
                orders += 1;
                bytes += held.message.payload.len();
                self.counters.orders_forwarded += 1;
                out.push(Action::Forward(sequencer, held.message.clone()));
            }
            if orders == before {
                return;
            }
        }
    }

    /// The signed requests whose delay would make this replica suspect the sequencer.
    fn watched_signed(&self) -> impl Iterator<Item = &Held> {
        self.pool.signing().flat_map(|client| {
            let watched = self.watched_requests(client);
            watched.map_while(|(source, held)| matches!(source, Source::Signed(_)).then_some(held))
        })
    }

    /// When to forward waiting signed requests again.
    pub(super) fn forward_again_deadline(&self) -> Option<Micros> {
        let waits = !self.is_sequencer() && self.watched_signed().next().is_some();
        waits.then_some(self.probation.next_reminder())
    }

    /// Forwards waiting signed requests again before they cause suspicion. A lying client can fill
    /// the sequencer's pool so that the first copy is dropped, and then not resend it.
    pub(super) fn forward_signed_again(&mut self, now: Micros, out: &mut Vec<Action>) {
        let every = Micros(self.config.change.0 / REMIND_PART);
        if !self.probation.take_reminder(now, every) {
            return;
        }
        let sequencer = self.term.sequencer(self.config.n);
        let before = out.len();
        let due = self.watched_signed().filter(|held| now.since(held.refreshed) >= every);
        out.extend(due.map(|held| Action::Forward(sequencer, held.message.clone())));
        self.counters.orders_forwarded += (out.len() - before) as u64;
    }
}
